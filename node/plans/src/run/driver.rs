//! The loop that runs a plan: it journals what workers and clients report, and decides the run's
//! state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use mesh30k_blobs::BlobLease;
use mesh30k_ledger::features::freeze::FreezeRecord;
use mesh30k_ledger::types::{Hash, Uftns, visible};
use mesh30k_plans_core::api::{AnswerRequest, RunState};
use mesh30k_plans_core::interpreter::{Call, Decision, Interpreter, Request};
use mesh30k_plans_core::record::{Batch, Demand, Event, Intent, RunRecord, Status, Topic};
use mesh30k_plans_core::redact::redact;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use tokio::sync::{OwnedMutexGuard, mpsc, oneshot, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::debug_log::{log_event, run_span};
use super::journal::RunJournal;
use super::message::{Admission, Bill, Command, Lane, Message};
use super::view::{Live, View};
use super::worker::Worker;
use crate::error::PlanError;
use crate::prepared::Prepared;
use crate::services::{blocking, now};

/// Capacity of the driver's inbox, and maximum number of messages that it handles per commit.
pub(super) const MESSAGES_MAX: usize = 256;
/// Interval at which a frozen run checks for the freeze's expiry, and a failed write to the journal
/// is repeated.
const TICK: Duration = Duration::from_millis(500);

/// Runs one plan. Everything except [`Self::run`] blocks. The module `dispatch` has the methods
/// that handle calls.
pub(super) struct Driver {
    pub(super) id: Hash,
    pub(super) worker: Worker,
    pub(super) record: RunRecord,
    pub(super) interpreter: Interpreter,
    pub(super) leases: Vec<BlobLease>,
    /// The latest content of each file that a trial holds back.
    held: BTreeMap<String, BlobLease>,
    pub(super) open: PendingWork,
    pub(super) view: watch::Sender<View>,
    /// Cancelled by the owner.
    pub(super) cancel: CancellationToken,
    journal: RunJournal,
    last_step: String,
    /// True if the buffered events must survive a power loss.
    pub(super) needs_sync: bool,
    /// Callbacks that run once the buffered events are stored, such as replies to workers.
    pub(super) after_commit: Vec<Box<dyn FnOnce() + Send>>,
    /// Why the last commit failed.
    disk_problem: Option<String>,
    /// The freeze that pauses the run, with a snapshot of all freezes at that time. The run tries
    /// again when the freezes change.
    pub(super) freeze: Option<(Failure, Vec<FreezeRecord>)>,
    /// True if the journal may lack its last records, and the run has not been paused for that yet.
    pub(super) is_outdated: bool,
}

/// The unfinished work of a run. A replay rebuilds it, so it is not stored.
#[derive(Default)]
pub(super) struct PendingWork {
    /// True while an unreadable file holds up the replay after a restart.
    pub(super) is_replaying: bool,
    /// The calls that have not been assigned to a lane.
    pub(super) ready: Vec<Call>,
    /// For each lane, the groups of calls that wait for a worker, and the number of workers.
    pub(super) lanes: BTreeMap<Lane, (VecDeque<Vec<Call>>, usize)>,
    /// The batches that wait for a reservation.
    admissions: Vec<Admission>,
    /// What the running tasks have cost so far.
    pub(super) bills: BTreeMap<Hash, Bill>,
    /// The requests that wait for an answer, by id.
    pub(super) asked: BTreeMap<String, Request>,
    /// The failures that wait for `resume`, by id.
    pub(super) failures: BTreeMap<String, Failure>,
    /// The steps whose calls a trial does not make, each with its action.
    pub(super) withheld: BTreeSet<String>,
}

impl Driver {
    pub(super) fn new(
        id: Hash,
        plan: Prepared,
        worker: Worker,
        (journal, record): (RunJournal, RunRecord),
    ) -> Self {
        let context = &worker.context;
        let cancel = worker.stop.clone();
        let view = watch::Sender::new(View::new(
            id,
            (plan.definition.hash, &plan.definition.name),
            &record,
            now(),
        ));
        if record.status.state == RunState::Cancelled {
            cancel.cancel();
        }

        Self {
            last_step: plan
                .program
                .steps
                .last()
                .map(|step| step.name.clone())
                .unwrap_or_default(),
            interpreter: Interpreter::new(
                plan.program,
                Arc::clone(&context.services) as _,
                plan.definition.arguments.clone(),
            ),
            worker: Worker {
                stop: cancel.child_token(),
                ..worker
            },
            id,
            record,
            leases: plan.leases,
            held: BTreeMap::new(),
            open: PendingWork::default(),
            view,
            cancel,
            journal,
            needs_sync: false,
            after_commit: Vec::new(),
            disk_problem: None,
            freeze: None,
            is_outdated: false,
        }
    }

    /// Runs the plan until it has ended. After a restart, the shared `writing` guard keeps all runs
    /// from writing files until each has checked its interrupted write.
    pub(super) async fn run(
        mut self,
        mut inbox: mpsc::Receiver<Message>,
        writing: Option<Arc<OwnedMutexGuard<()>>>,
    ) {
        let mut freezes = self.worker.context.services.mesh.freezes().watch();
        let mut messages = Vec::new();

        if let Some(writing) = writing {
            self.after_commit.push(Box::new(move || drop(writing)));
            self = self.off_thread(Self::restore).await;
        }

        loop {
            let received = std::mem::take(&mut messages);
            self = self
                .off_thread(|driver| driver.process_messages(received))
                .await;
            if self.has_ended() && self.open.workers() == 0 && self.disk_problem.is_none() {
                break;
            }

            tokio::select! {
                _ = inbox.recv_many(&mut messages, MESSAGES_MAX) => {}
                Ok(()) = freezes.changed() => {}
                () = self.cancel.cancelled(), if !self.record.is_final() => {}
                () = sleep(TICK), if self.freeze.is_some() || self.disk_problem.is_some() => {}
            }
        }

        let view = self.view.borrow().clone();
        let stored = self.worker.context.stored(self.id);
        match blocking(move || view.save(&stored)).await {
            Ok(view) => _ = self.view.send_replace(view),
            Err(error) => {
                tracing::warn!(run = %self.id.short(), %error, "cannot store the summary of a run")
            }
        }
    }

    /// Adds an event to the journal's buffer and applies it.
    pub(super) fn log(&mut self, text: &str, event: Event) {
        // A result without a batch needs no sync, because losing it only repeats a free
        // computation.
        self.needs_sync |= match &event {
            Event::Finished { call, .. } => self.record.batch_of(call).is_some(),
            _ => true,
        };
        log_event(self.id, &event);
        let at = now();
        self.journal
            .push(at, visible(&self.redact(text)).into_owned(), &event);
        self.record.apply(at, event);
    }

    /// Pauses a run whose journal may lack its last records, because it would repeat their effects.
    pub(super) fn pause_as_outdated(&mut self) {
        self.is_outdated = false;
        self.log(
            "paused, because the journal was restored or truncated; later steps may already have \
             run",
            Event::Paused,
        );
        self.journal.adopt_epoch();
    }

    /// Keeps the content of a file in the blob store, if the run is a trial.
    pub(super) fn hold(&mut self, path: &str, content: BlobRef) {
        // Ignore a missing blob here. The append or the apply that needs it will fail.
        if self.record.is_trial
            && let Ok(lease) = self.worker.context.services.lease(content)
        {
            self.held.insert(path.to_owned(), lease);
        }
    }

    /// Hides secrets, and the answers that a person has typed in this run.
    pub(super) fn redact(&self, text: &str) -> String {
        redact(text, &self.record.answers)
    }

    /// Returns whether new calls may start.
    pub(super) fn may_start_calls(&self) -> bool {
        let is_held = self.record.is_paused || self.freeze.is_some() || self.disk_problem.is_some();
        !is_held
            && self.interpreter.unreadable().is_none()
            && !self.has_ended()
            && !self.worker.stop.is_cancelled()
    }

    /// Writes the buffered events, and then replies to the workers.
    pub(super) fn commit(&mut self) {
        let was_writable = self.disk_problem.is_none();
        self.disk_problem = self
            .journal
            .commit(self.needs_sync)
            .err()
            .map(|error| format!("{error}; the run continues once the disk works again"));
        if was_writable && let Some(reason) = &self.disk_problem {
            tracing::debug!(parent: &run_span(self.id), reason, "cannot write the journal");
        }
        self.publish();
        if self.disk_problem.is_none() {
            self.needs_sync = false;
            for action in self.after_commit.drain(..) {
                action();
            }
        }
    }

    pub(super) fn disk_problem(&self) -> Result<(), PlanError> {
        match &self.disk_problem {
            Some(problem) => Err(PlanError::Unavailable(problem.clone())),
            None => Ok(()),
        }
    }

    async fn off_thread(mut self, work: impl FnOnce(&mut Self) + Send + 'static) -> Self {
        blocking(move || {
            work(&mut self);
            self
        })
        .await
    }

    /// Handles a batch of messages, starts what can start, and commits the journal once.
    fn process_messages(&mut self, messages: Vec<Message>) {
        let context = Arc::clone(&self.worker.context);
        let mut replies = Vec::<(oneshot::Sender<_>, _)>::new();

        // Journal a cancellation first. A cancelled call gets no verdict, so if its batch were
        // closed first, a crash in between would repeat the call.
        if self.cancel.is_cancelled() {
            self.update_state();
        }

        for message in messages {
            match message {
                Message::Open(admission) => self.open.admissions.push(admission),
                Message::Report(report, reply) => {
                    self.on_report(report);
                    self.after_commit
                        .push(Box::new(move || reply.send(()).unwrap_or_default()));
                }
                Message::Left(lane) => self.open.lanes.entry(lane).or_default().1 -= 1,
                Message::Command(command, reply) => replies.push((reply, self.on_command(command))),
            }
        }

        let freezes = context.freezes();
        self.freeze = self
            .freeze
            .take()
            .filter(|(_, before)| *before == freezes && !freezes.is_empty());
        if self.freeze.is_none() && !freezes.is_empty() {
            self.freeze = context.freeze().map(|failure| (failure, freezes));
        }

        self.advance();
        self.start_workers();
        self.admit();
        self.update_state();
        self.commit();

        // Clients get their replies only after the commit, so that they learn of a disk problem.
        for (reply, outcome) in replies {
            drop(reply.send(outcome.and_then(|()| self.disk_problem())));
        }
    }

    fn on_command(&mut self, command: Command) -> Result<(), PlanError> {
        match command {
            Command::Flush => {}
            _ if self.has_ended() => {
                return Err(PlanError::Conflict(format!(
                    "the run is {}",
                    self.record.status.state
                )));
            }
            Command::Pause if self.record.is_paused => {}
            Command::Pause => self.log("the owner paused the run", Event::Paused),
            Command::Resume(_) if self.is_outdated => {
                self.pause_as_outdated();
                return Err(PlanError::Conflict(
                    "the run is now paused, because its journal was restored or truncated, and \
                     later steps may already have run; check their effects, and resume it again"
                        .to_owned(),
                ));
            }
            Command::Resume(budget) => self.resume(budget.unwrap_or(self.record.budget.total))?,
            Command::Answer(AnswerRequest { question, answer }) => {
                let (question, inquiry) = self.record.check_answer(&question, &answer)?;
                // Log only the size of a free-text answer, because it may be a password.
                let shown = if inquiry.topic == Topic::Text {
                    format!("{} bytes", answer.len())
                } else {
                    answer.clone()
                };

                let request = self.open.asked.remove(&inquiry.subject);
                let text = format!("answer {question}: {shown}");
                self.log(&text, Event::Answered { question, answer });
                if let Some(request) = request {
                    self.on_request(request);
                }
            }
        }
        Ok(())
    }

    fn resume(&mut self, budget: Uftns) -> Result<(), PlanError> {
        let old = self.record.budget;
        let open = &mut self.open;
        let used = old.spent.saturating_add(old.reserved);
        if budget < used.min(old.total) {
            return Err(PlanError::Invalid(format!(
                "the budget is {budget}, but {used} is already spent or reserved"
            )));
        }

        let is_stopped = self.record.is_paused
            || !open.failures.is_empty()
            || self.interpreter.unreadable().is_some();
        let changes_nothing = budget == old.total && !is_stopped;
        if changes_nothing && let Some(reason) = &self.record.status.reason {
            return Err(PlanError::Conflict(format!(
                "the run cannot continue yet: {reason}"
            )));
        }

        // Drop the waiting admissions, so that their workers start again with current prices.
        open.admissions.clear();
        self.interpreter.read_again();
        let retried: Vec<_> = std::mem::take(&mut open.failures).into_keys().collect();
        for failure in &retried {
            self.interpreter.decide(failure, Decision::Retry);
        }

        let text = format!(
            "the owner resumed the run with a budget of {budget}; retried steps: {}",
            retried.len()
        );
        self.log(&text, Event::Resumed { budget, retried });
        Ok(())
    }

    /// Opens the waiting batches that the budget allows.
    fn admit(&mut self) {
        if !self.may_start_calls() {
            return self.open.admissions.clear();
        }

        let tasks = self
            .record
            .batches()
            .values()
            .filter(|batch| batch.intent == Intent::Task)
            .count();
        let mut unfunded = self
            .open
            .lanes
            .get(&Lane::Task)
            .map_or(0, |(_, workers)| workers.saturating_sub(tasks));

        for admission in std::mem::take(&mut self.open.admissions) {
            let Some(limit) = self
                .record
                .budget
                .grant(admission.demand, unfunded.saturating_sub(1) as u64)
            else {
                self.open.admissions.push(admission);
                continue;
            };

            let mut text = admission.describe(&self.record.answers);
            let Admission {
                calls,
                intent,
                reply,
                ..
            } = admission;
            let calls = calls.into_iter().map(|call| call.id).collect();
            let id = Hash::derive("mesh30k plan batch v1", &[&self.journal.last_hash().0]);
            if intent == Intent::Task {
                unfunded = unfunded.saturating_sub(1);
                text = format!("task {} for {text}", id.short());
            }

            if let Intent::Write { files, .. } = &intent {
                for file in files {
                    self.hold(&file.path, file.after);
                }
            }

            let reserved = if limit.is_zero() {
                String::new()
            } else {
                format!("; reserved {limit}")
            };
            self.log(
                &format!("starting {text}{reserved}"),
                Event::Opened {
                    id,
                    batch: Batch {
                        calls,
                        limit,
                        intent,
                    },
                },
            );
            self.after_commit.push(Box::new(move || {
                reply.send((id, limit)).unwrap_or_default()
            }));
        }
    }

    fn has_ended(&self) -> bool {
        self.record.is_final() || matches!(self.interpreter.end(), Some(Err(_)))
    }

    fn update_state(&mut self) {
        let mut status = self.status();
        let detail = status.failure.as_mut().map(|failure| &mut failure.detail);
        for text in status.reason.iter_mut().chain(detail) {
            *text = visible(&format!("{:.2000}", self.redact(text))).into_owned();
        }

        if self.has_ended() {
            self.worker.stop.cancel();
        }
        if !self.record.is_final() && status != self.record.status {
            let Status { state, reason, .. } = &status;
            let text = match reason {
                Some(reason) => format!("{state}: {reason}"),
                None => state.to_string(),
            };
            self.log(&text, Event::Changed(status));
        }
    }

    fn status(&self) -> Status {
        match self.interpreter.end() {
            _ if self.cancel.is_cancelled() => Status::of(RunState::Cancelled),
            Some(Ok(())) if self.record.batches().is_empty() => Status::of(RunState::Done),
            Some(Err(failure)) => {
                let reason = format!("{failure}; this run cannot be resumed");
                Status::stopped(RunState::Failed, failure).because(reason)
            }
            _ => self
                .paused()
                .or_else(|| self.stalled())
                .unwrap_or(Status::of(RunState::Running)),
        }
    }

    /// Returns the status if no new call may start.
    fn paused(&self) -> Option<Status> {
        if self.record.is_paused {
            return Some(
                Status::of(RunState::Paused)
                    .because("the owner paused the run, or its journal was restored or truncated"),
            );
        }
        if let Some(failure) = self.interpreter.unreadable() {
            let reason = format!("{failure}; `mesh30k plan resume` reads it again");
            return Some(Status::stopped(RunState::Paused, failure).because(reason));
        }
        let (failure, _) = self.freeze.as_ref()?;
        Some(Status::stopped(RunState::Paused, failure.clone()))
    }

    /// Returns the status if all remaining work waits for the owner, or is not part of a trial.
    fn stalled(&self) -> Option<Status> {
        let open = &self.open;
        if open.workers() > open.admissions.len() || !open.ready.is_empty() {
            return None;
        }
        if let Some(admission) = open.admissions.first() {
            return Some(Status::stopped(
                RunState::Paused,
                Failure::limit_reached(self.shortage(admission)),
            ));
        }
        if let Some(inquiry) = self.record.questions().values().next() {
            let reason = format!("step {} asks: {}", inquiry.step, inquiry.text);
            return Some(Status::of(RunState::Waiting).because(reason));
        }
        if let Some((id, failure)) = open.failures.first_key_value() {
            let reason = format!("step {id}: {failure}");
            return Some(Status::stopped(RunState::Failed, failure.clone()).because(reason));
        }
        if open.withheld.is_empty() {
            return None;
        }

        let steps: Vec<_> = open.withheld.iter().map(String::as_str).collect();
        Some(Status::of(RunState::Done).because(format!(
            "the trial stopped before these steps, which only a real run performs: {}",
            steps.join(", ")
        )))
    }

    fn shortage(&self, admission: &Admission) -> String {
        let budget = self.record.budget;
        let call = admission.calls.first().map_or("", |call| &call.id);
        let need = if let Demand::Exactly(price) = admission.demand {
            format!("up to {price}")
        } else {
            "more".into()
        };
        format!(
            "the budget has run out: {} of {} is left, and step {call} needs {need}; continue with \
             `mesh30k plan resume {} --max-cost AMOUNT`",
            budget.free(),
            budget.total,
            self.id.short()
        )
    }

    fn publish(&self) {
        let definition = &self.worker.definition;
        let mut unconfirmed = BTreeMap::new();
        let mut view = View::new(
            self.id,
            (definition.hash, &definition.name),
            &self.record,
            now(),
        );
        let run = &mut view.detail.run;

        for bill in self.open.bills.values() {
            run.cost_uftns = run.cost_uftns.saturating_add(bill.cost);
            run.carbon_ug = run.carbon_ug.saturating_add(bill.carbon_ug);
            for (step, count) in bill.unconfirmed.iter().flatten() {
                *unconfirmed.entry(step.clone()).or_default() += count;
            }
        }

        if let Some(problem) = &self.disk_problem {
            run.state = RunState::Paused;
            run.reason = Some(problem.clone());
            run.failure = Some(Failure::internal(problem));
            run.ended = None;
        }

        run.version = run.version.max(self.view.borrow().detail.run.version + 1);
        view.live = Some(Live {
            observer: self.interpreter.observer(),
            last_step: self.last_step.clone(),
            unconfirmed,
        });
        self.view.send_replace(view);
    }
}

impl PendingWork {
    fn workers(&self) -> usize {
        self.lanes.values().map(|(_, workers)| workers).sum()
    }
}
