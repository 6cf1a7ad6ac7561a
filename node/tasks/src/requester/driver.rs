//! The loop that runs a task: it carries out the [`Dispatcher`]'s actions, and ends and settles the task.

mod group;
mod progress;
mod surveys;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{AbortHandle, Abortable, BoxFuture, FutureExt as _};
use futures::stream::{FuturesUnordered, StreamExt as _};
use mesh30k_ledger::types::{AgentId, Hash, NodeId, TimeMs};
use mesh30k_membership_core::registry::Breadth;
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::dispatch::{Action, Dispatcher, Verdict};
use mesh30k_tasks_core::group::Barrier;
use mesh30k_tasks_core::record::{Event, FreeOrder, PartState};
use mesh30k_tasks_core::retention::is_recent_failure;
use mesh30k_tasks_core::retries::Penalty;
use mesh30k_tasks_core::run::{CallError, Phase};
use mesh30k_tasks_core::schedule::{CandidateId, Placement};
use mesh30k_tasks_core::secrets::Secrets;
use mesh30k_tasks_core::status::{Stage, TaskState};
use mesh30k_types::failure::{Failure, FailureCode};
use tokio::time::{MissedTickBehavior, interval};

use super::attempt::{Attempt, FreeResult, Obtained, Payable};
use super::attempt_state::{AttemptError, AttemptState};
use super::backlog::{Admission, HeldTurn};
use super::deferral::wait_for_clean_power;
use super::funding::Funding;
use super::payment::Payment;
use super::resume::take_cached_results;
use super::retention::keep_inputs_for_retry;
use super::stored_task::StoredTask;
use super::submission::read_listings;
use super::survey::{Survey, Target};
use super::unsynced::UnsyncedResults;
use crate::services::{blocking, now};

/// Interval at which pauses, stragglers and timeouts are checked, and results are synced.
const TICK: Duration = Duration::from_millis(100);
/// A tick that is this late means that the process was suspended.
const SUSPENSION_MIN: Duration = Duration::from_secs(10);

/// Something that the driver was waiting for.
enum Step {
    Surveyed(Survey),
    /// An attempt ended. The result is `None` if the driver stopped it.
    Attempted(u32, CandidateId, Option<Result<Obtained, AttemptError>>),
    /// A part's payment ended. The candidate is unknown after a restart. The error is the reason why the task fails.
    Paid(u32, Option<CandidateId>, Result<(), Failure>),
    Synced,
}

struct Running {
    abort: AbortHandle,
    state: Arc<AttemptState>,
    agent: Option<AgentId>,
    fingerprint: Option<Hash>,
    is_free: bool,
    /// The placement of a repeated at-most-once call, until it starts. Such a call cannot queue, so its
    /// refusals would grow the journal. It is never resumed, so it is the only run that may start before it is logged.
    unlogged: Option<Event>,
}

struct Driver<'a> {
    funding: &'a Funding,
    task: &'a StoredTask,
    dispatcher: Dispatcher<'a>,
    /// Only a task with `together` uses it.
    barrier: Barrier,
    secrets: Secrets,
    steps: FuturesUnordered<BoxFuture<'static, Step>>,
    /// `None` until the first survey.
    targets: Option<Vec<Target>>,
    /// When the next survey is due. `None` during a survey.
    next_survey: Option<(TimeMs, Breadth)>,
    /// `None` if the backlog has not started the task.
    turn: Option<&'a mut HeldTurn>,
    attempts: BTreeMap<(u32, CandidateId), Running>,
    /// The failed results that wait for a second opinion.
    held: BTreeMap<u32, FreeResult>,
    unsynced: UnsyncedResults,
    is_syncing: bool,
    logged_fingerprints: BTreeSet<(NodeId, Hash)>,
    /// The most fuel that a part has used so far.
    fuel_seen: u64,
}

/// Runs a task until it has ended and is settled.
pub(super) async fn drive(funding: Funding, mut admission: Admission, mut turn: Option<HeldTurn>) {
    if funding.task.record().state() == TaskState::Running {
        let cached = funding.clone();
        blocking(move || take_cached_results(&cached)).await;
        let mut driver = Driver::new(&funding, turn.as_mut());
        let (state, failure) = match driver.work().await {
            Ok(state) => (state, None),
            Err(failure) => (TaskState::Failed, Some(failure)),
        };
        driver.wind_down().await;
        turn = turn.and_then(HeldTurn::keep_if_paid);
        tracing::info!(%state, reason = failure.as_ref().map(tracing::field::display), "task ended");
        funding.task.log(Event::Ended { state, failure });
    }
    if is_recent_failure(&funding.task.record(), now()) {
        let Funding { context, task } = funding.clone();
        let keep = move || keep_inputs_for_retry(&context.services.blobs, [&*task]);
        let submission = &funding.task.submission;
        read_listings(&funding.context, &submission.spec, submission.token.is_some(), keep).await;
    }
    admission.inputs.clear();
    funding.settle().await;
    drop(turn);
}

impl<'a> Driver<'a> {
    fn new(funding: &'a Funding, turn: Option<&'a mut HeldTurn>) -> Self {
        let task = &*funding.task;
        let kind = funding.context.services.kind();
        Self {
            funding,
            task,
            dispatcher: Dispatcher::new(&task.submission, &task.record(), kind, monotonic()),
            barrier: Barrier::new(task.submission.spec.minimum()),
            secrets: Secrets::default(),
            steps: FuturesUnordered::new(),
            targets: None,
            next_survey: None,
            turn,
            attempts: BTreeMap::new(),
            held: BTreeMap::new(),
            unsynced: UnsyncedResults::default(),
            is_syncing: false,
            logged_fingerprints: BTreeSet::new(),
            fuel_seen: 0,
        }
    }

    async fn work(&mut self) -> Result<TaskState, Failure> {
        let task = self.task;
        for (part, state) in (0..).zip(task.record().parts()) {
            if matches!(state, PartState::Accepted { .. } | PartState::Paid { .. }) {
                self.pay(part, None);
            }
        }
        tokio::select! {
            biased;
            () = task.cancelled() => return Ok(TaskState::Cancelled),
            () = wait_for_clean_power(self.funding) => self.dispatcher.on_wake(monotonic()),
        }
        self.secrets = task.secrets().await?;
        self.begin()?;
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !task.record().waiting().is_empty()
            || !self.dispatcher.paying().is_empty()
            || self.attempts.values().any(|running| running.state.phase() == Phase::Verifying)
        {
            self.check_progress()?;
            tokio::select! {
                biased;
                () = task.cancelled() => return Ok(TaskState::Cancelled),
                due = ticks.tick() => {
                    self.on_tick(due.elapsed());
                    self.advance_group()?;
                    self.act()?;
                    // Otherwise, ticks that take longer than their interval would starve the steps.
                    ticks.reset();
                }
                Some(step) = self.steps.next() => {
                    self.on_step(step)?;
                    self.act()?;
                }
            }
        }
        task.record().failure_of_parts().map_or(Ok(TaskState::Done), Err)
    }

    /// Stops all runs. A native program that has started delivers its files so far. An accepted execution is paid even
    /// if the task is cancelled, because its host has delivered.
    async fn wind_down(mut self) {
        let is_native = self.task.submission.is_native();
        for running in self.attempts.values() {
            if is_native { running.state.stop.cancel() } else { running.abort.abort() }
        }
        let waiting = self.task.record().waiting().clone();
        for part in waiting {
            self.release_unfollowed_runs(part);
        }
        while !self.dispatcher.paying().is_empty() || !self.attempts.is_empty() || self.is_syncing {
            match self.steps.next().await {
                Some(Step::Paid(part, ..)) => self.dispatcher.on_payment_ended(part),
                Some(Step::Attempted(part, on, Some(Ok(Obtained::Free(free))))) if self.is_open(part) => {
                    self.attempts.remove(&(part, on));
                    self.finish(part, free);
                }
                Some(Step::Attempted(part, on, _)) => {
                    self.count_lost_attempt(part, on);
                    self.attempts.remove(&(part, on));
                }
                Some(Step::Synced) => self.is_syncing = false,
                Some(Step::Surveyed(_)) => {}
                None => break,
            }
        }
        for held in std::mem::take(&mut self.held).into_values() {
            self.funding.count_discarded(Some(held));
        }
        self.unsynced.commit(self.funding.clone()).await;
    }

    fn on_tick(&mut self, delay: Duration) {
        let at = monotonic();
        if delay > SUSPENSION_MIN {
            self.dispatcher.on_wake(at);
        }
        let kill_switch = &self.funding.context.executor.kill_switch;
        let mut freezes = BTreeMap::new();
        for ((part, on), running) in &mut self.attempts {
            let freeze = freezes.entry(running.agent).or_insert_with(|| kill_switch.freeze_of(running.agent));
            self.dispatcher.on_freeze(*part, *on, freeze.as_ref(), at);
            let phase = running.state.phase();
            self.dispatcher.on_phase(*part, *on, phase, at);
            self.dispatcher.on_running_time(*part, *on, running.state.running_ms(at));
            if let Some(placed) = running.unlogged.take_if(|_| phase.has_started()) {
                self.task.log(placed);
            }
        }
        self.report_start(false);
        self.survey_if_due();
        if !self.is_syncing && !self.unsynced.is_empty() {
            self.is_syncing = true;
            let commit = std::mem::take(&mut self.unsynced).commit(self.funding.clone());
            self.steps.push(commit.map(|()| Step::Synced).boxed());
        }
    }

    fn act(&mut self) -> Result<(), Failure> {
        if self.disk_obstacle().is_some() {
            return Ok(());
        }
        loop {
            let context = &self.funding.context;
            let next = self.dispatcher.next_action(&self.task.record(), &context.recent_failures(), monotonic());
            let Some((part, action)) = next else { return Ok(()) };
            match action {
                Action::Start(placement) => self.place(part, placement, "")?,
                Action::Hedge(placement) => self.place(part, placement, "second attempt for a straggler; ")?,
                Action::Replace(placement) => {
                    self.note_silent_hosts(part);
                    self.place(part, placement, "")?;
                }
                Action::Resume(candidate, FreeOrder { agent, name, fingerprint }) => {
                    let target = Target { candidate, agent, name, quote: None, fingerprint };
                    self.start_attempt(part, &target, format!("on node {}, as before the restart", candidate.id.host))?;
                }
                Action::Withdraw(on) => {
                    if let Some(running) = self.attempts.get(&(part, on)) {
                        running.state.withdrawal.notify_one();
                    }
                }
                Action::Stop(on) => {
                    if let Some(running) = self.attempts.get(&(part, on)) {
                        running.abort.abort();
                    }
                    let detail = format!("stopped the run on node {}, because another has run longer", on.host);
                    self.task.note(part, Stage::Retried, detail);
                }
                Action::Abandon(on) => {
                    let run = self.task.record().run_on(part, on).copied();
                    if let Some(run) = run {
                        context.release(on.host, run.id);
                    }
                    self.task.log(Event::Abandoned { part, on });
                }
                Action::Accept => {
                    if let Some(held) = self.held.remove(&part) {
                        self.finish(part, held);
                    }
                }
                Action::Fail(failure) => self.fail(part, failure),
            }
        }
    }

    fn on_step(&mut self, step: Step) -> Result<(), Failure> {
        match step {
            Step::Surveyed(survey) => self.on_survey(survey),
            Step::Synced => self.is_syncing = false,
            Step::Attempted(part, on, outcome) => {
                let total_ms = self.dispatcher.on_attempt_ended(part, on, monotonic());
                if !matches!(outcome, Some(Ok(_))) || !self.is_open(part) {
                    self.count_lost_attempt(part, on);
                }
                let Some(mut running) = self.attempts.remove(&(part, on)).filter(|_| self.is_open(part)) else {
                    return Ok(());
                };
                if let Some(placed) = running.unlogged.take_if(|_| matches!(outcome, Some(Ok(_)))) {
                    self.task.log(placed);
                }
                // A paid run that is ordered again after a silence keeps its id, so that its work is not lost.
                let is_interrupted = matches!(
                    outcome,
                    Some(Err(AttemptError::Call(CallError::Unreachable(_)) | AttemptError::Funding(_)))
                );
                let keeps_id = is_interrupted && !running.is_free && !self.is_group();
                match outcome {
                    Some(Ok(obtained)) if self.is_premature(&obtained) => {
                        self.fail(part, Failure::failed("the host delivered a result before it had a start time"));
                    }
                    Some(Ok(obtained)) => self.on_obtained((part, on), obtained, running.fingerprint, total_ms),
                    Some(Err(error)) => self.on_failed((part, on), error, total_ms, running.state.has_started())?,
                    None => {}
                }
                if !keeps_id && running.unlogged.is_none() && self.is_open(part) {
                    self.task.log(Event::Abandoned { part, on });
                }
            }
            Step::Paid(part, on, outcome) => {
                self.dispatcher.on_payment_ended(part);
                outcome?;
                if let Some(on) = on.filter(|_| self.is_open(part)) {
                    let failure = Failure::failed("delivered a result that could not be used");
                    self.on_failed((part, on), failure.into(), 0, true)?;
                }
            }
        }
        Ok(())
    }

    fn on_obtained(
        &mut self,
        (part, on): (u32, CandidateId),
        obtained: Obtained,
        fingerprint: Option<Hash>,
        total_ms: u64,
    ) {
        self.report_start(true);
        let context = &self.funding.context;
        let (fuel, wall_us) = obtained.fuel_and_wall_us();
        self.fuel_seen = self.fuel_seen.max(fuel);
        let times_ms = (wall_us / 1_000, total_ms);
        let verdict = self.dispatcher.on_result(
            (part, on),
            obtained.exit(),
            times_ms,
            &mut context.recent_failures(),
            monotonic(),
        );
        if let Some(fingerprint) = fingerprint
            && verdict == Verdict::Final
            && self.logged_fingerprints.insert((on.host, fingerprint))
        {
            self.task.log(Event::Fingerprint { member: context.name_of(on.host), fingerprint });
        }
        match obtained {
            Obtained::Free(free) if verdict == Verdict::Doubted && self.held.contains_key(&part) => {
                self.funding.count_discarded(Some(free));
            }
            Obtained::Free(free) if verdict == Verdict::Doubted => _ = self.held.insert(part, free),
            Obtained::Free(free) => self.finish(part, free),
            Obtained::Payable(payable) => {
                self.stop_attempts(part);
                self.pay(part, Some((on, payable)));
            }
        }
    }

    /// Handles an attempt without a result. The error is the reason why the whole task fails.
    fn on_failed(
        &mut self,
        (part, on): (u32, CandidateId),
        error: AttemptError,
        total_ms: u64,
        has_run: bool,
    ) -> Result<(), Failure> {
        if self.is_group() {
            self.on_group_failure((part, on), error, has_run);
            return Ok(());
        }
        let has_not_started = error.has_not_started();
        let is_own = on.host == self.task.submission.requester;
        let (penalty, failure) = match error {
            AttemptError::Withdrawn => return Ok(()),
            AttemptError::Fatal(failure) => return Err(failure),
            AttemptError::Funding(failure) => (Penalty::of_funding(failure.code), failure),
            AttemptError::Lie => {
                (Penalty::Declined, Failure::failed(format!("node {} signed a false receipt", on.host)))
            }
            AttemptError::Call(CallError::Refused(failure))
                if is_own && matches!(failure.code, FailureCode::Invalid | FailureCode::Blocked) =>
            {
                (Penalty::BadInput, failure)
            }
            AttemptError::Call(error) => {
                let failure = error.into_failure(on.host);
                (self.dispatcher.penalty(on, failure.code, monotonic()), failure)
            }
        };
        let is_repeated = penalty == Penalty::Transient && self.dispatcher.retries().last() == Some(&failure);
        match self.task.is_at_most_once() {
            true if has_not_started => self.task.mark_refused(part, &failure),
            true => return Err(failure),
            false if is_repeated && !has_run || penalty == Penalty::BadInput => {}
            false => self.task.note(part, Stage::Retried, failure.to_string()),
        }
        if let Err(failure) = self.dispatcher.on_failure((part, on), (penalty, failure), total_ms, monotonic()) {
            self.fail(part, failure);
        }
        Ok(())
    }

    fn finish(&mut self, part: u32, FreeResult { result, output, run }: FreeResult) {
        self.stop_attempts(part);
        self.funding.finish(part, *result, output.clone());
        self.unsynced.add(output, run);
    }

    fn fail(&mut self, part: u32, failure: Failure) {
        if let Some(held) = self.held.remove(&part) {
            return self.finish(part, held);
        }
        self.stop_attempts(part);
        self.task.log(Event::PartFailed { part, failure });
    }

    fn stop_attempts(&mut self, part: u32) {
        self.funding.count_discarded(self.held.remove(&part));
        for (_, running) in self.attempts_of(part).filter(|(_, it)| it.state.phase() != Phase::Verifying) {
            running.abort.abort();
        }
    }

    fn attempts_of(&self, part: u32) -> impl Iterator<Item = (CandidateId, &Running)> {
        let first = (part, CandidateId { host: NodeId(0), agent: None });
        let attempts = self.attempts.range(first..).take_while(move |((of, _), _)| *of == part);
        attempts.map(|((_, on), running)| (*on, running))
    }

    fn note_silent_hosts(&self, part: u32) {
        for (on, _) in self.attempts_of(part) {
            self.task.note(part, Stage::Retried, format!("node {} has stopped answering", on.host));
        }
    }

    fn count_lost_attempt(&self, part: u32, on: CandidateId) {
        if let Some(running) = self.attempts.get(&(part, on)) {
            self.funding.count_lost_attempt(on.host, &running.state);
        }
    }

    /// Releases the runs of a part that were placed before a restart, and have no attempt.
    fn release_unfollowed_runs(&self, part: u32) {
        let runs = self.task.record().runs_of(part).to_vec();
        for run in runs.iter().filter(|run| !self.attempts.contains_key(&(part, run.on))) {
            self.funding.context.release(run.on.host, run.id);
        }
    }

    fn place(&mut self, part: u32, placement: Placement, why: &str) -> Result<(), Failure> {
        let target = self.targets.iter().flatten().find(|target| target.candidate.id == placement.candidate.id);
        let target = *target.ok_or_else(|| Failure::internal(format!("cannot order part {part} {placement}")))?;
        self.start_attempt(part, &target, format!("{why}{placement}"))
    }

    fn start_attempt(&mut self, part: u32, target: &Target, detail: String) -> Result<(), Failure> {
        let on = target.candidate.id;
        let work = target.work(&self.task.submission, part).map(|work| self.secrets.added_to(work));
        let work = work.ok_or_else(|| Failure::internal(format!("cannot order part {part} {detail}")))?;
        let mut id = self.task.record().run_id(part, on, work.hash());
        let is_free = self.dispatcher.is_free(&target.candidate);
        let is_repeating = self.dispatcher.retries().is_repeating(part, on);
        let is_logged_late = is_repeating && self.task.is_at_most_once();
        if is_logged_late {
            // Each run needs a new id, but the record does not count runs that are not logged.
            id.attempt = now().0 as u32;
        }
        let ordered_at = self.task.record().run_on(part, on).filter(|run| run.id == id).map(|run| run.at);
        let is_resumed = ordered_at.is_some();
        let is_shown = !is_repeating && !self.task.record().is_timeline_full();
        let detail = if is_shown { detail } else { String::new() };
        let free =
            is_free.then_some(FreeOrder { agent: target.agent, name: target.name, fingerprint: target.fingerprint });
        let placed = Event::Placed { part, on, work: id.work, attempt: id.attempt, free, detail };
        let unlogged = if is_logged_late {
            Some(placed)
        } else if is_repeating && is_resumed {
            None
        } else {
            self.task.log(placed);
            None
        };
        let state = Arc::<AttemptState>::default();
        if is_resumed && self.is_group() {
            // It may have started before the restart.
            state.mark_started();
        }
        let attempt = Attempt {
            funding: self.funding.clone(),
            id,
            work,
            target: *target,
            fuel_seen: self.fuel_seen,
            is_last_host: self.dispatcher.is_last_host(part, on),
            is_free,
            ordered_at,
            is_repeating,
            grant: self.turn.as_mut().and_then(|turn| turn.grant.take()).filter(|grant| grant.on == on),
            state: Arc::clone(&state),
        };
        let (abort, registration) = AbortHandle::new_pair();
        let attempt = Abortable::new(attempt.run(), registration);
        self.steps.push(attempt.map(move |outcome| Step::Attempted(part, on, outcome.ok())).boxed());
        let Target { agent, fingerprint, .. } = *target;
        self.attempts.insert((part, on), Running { abort, state, agent, fingerprint, is_free, unlogged });
        // A run that is followed again after a restart may be frozen, and must not look thawed until the next tick.
        let freeze = self.funding.context.executor.kill_switch.freeze_of(agent);
        self.dispatcher.on_freeze(part, on, freeze.as_ref(), monotonic());
        Ok(())
    }

    fn pay(&mut self, part: u32, payable: Option<(CandidateId, Payable)>) {
        let (on, payable) = payable.unzip();
        let payment = Payment { funding: self.funding.clone(), part };
        self.dispatcher.on_paying(part);
        self.steps.push(async move { Step::Paid(part, on, payment.complete(payable).await) }.boxed());
    }

    /// Returns whether a part still needs a result.
    fn is_open(&self, part: u32) -> bool {
        !self.dispatcher.paying().contains(&part) && self.task.record().waiting().contains(&part)
    }
}
