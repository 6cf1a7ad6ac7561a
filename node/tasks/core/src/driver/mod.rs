//! The requester's state machine for one task: it orders runs, collects their results, pays for
//! them, and decides how the task ends. A node and the simulation drive the same code.
//!
//! The [`Dispatcher`] chooses where each part goes. The driver keeps a table with one *attempt* for
//! each part and candidate, and causes all I/O through [`Effects`]. It calls a trait instead of
//! returning actions, because each decision depends on the record as the previous one has left it.
//!
//! # The states of an attempt
//! ```text
//! Preparing --> Funding --> Syncing --> Following --> Copying --> Verifying --> Fetching --> Ended
//!                  ^                     |   ^                        |          ^   |
//!                  +--price limit hit----+   |                        v          |   v
//!                                            |                     Withheld -----+ BackingOff
//!                                            |                        |          |   |
//!                                            |      Recomputing <-- Prepaid -----+   |
//!                                            +---------------------------------------+
//! ```
//! An attempt skips the states that it does not need, and can end in any. A verified or recomputed
//! result needs no fetch. A result is then synced, its run is released, and its price is on a tab
//! until a payment takes it.
//!
//! # The states of a task
//! ```text
//! Working --(all parts have ended, a cancellation, the timeout, or a fatal failure)--> Ending
//! Ending --(no attempt is left, and the results are on disk)--> Ended --(paid up)--> settled
//! ```
//! After each input, call [`Driver::act`] and [`Driver::advance`].
//!
//! # Where to read on
//! A part passes through the files in this order:
//! 1. This file turns the dispatcher's choice into an attempt.
//! 2. `budget.rs` reserves a price limit, if the run is paid.
//! 3. `attempt.rs` sends the order, and follows the run.
//! 4. `collect.rs` checks the delivery, verifies it if it is sampled, and stores the output.
//! 5. `outcomes.rs` accepts the result, or has the part tried again.
//! 6. `syncs.rs` makes the result durable, so that its host may delete it.
//! 7. `payments.rs` pays the tabs, and `ending.rs` ends the task.

mod attempt;
mod budget;
mod call_times;
mod checkpoints;
mod collect;
mod effects;
mod ending;
mod group;
mod outcomes;
mod payments;
pub mod run_energy;
mod spec;
mod syncs;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mesh30k_ledger::types::{Hash, NetworkKind, NodeId, SpanMs};
use mesh30k_types::failure::Failure;

use self::attempt::{Attempt, RunIntent};
use self::collect::Obtained;
pub use self::effects::{Completion, Effects, FetchError, Funds, PaymentEffects, Stored};
pub use self::ending::{Losses, losses_in_restart};
use self::group::StartTime;
use self::payments::Payments;
pub use self::spec::{AttemptError, AttemptId, AttemptSpec, Target};
use self::syncs::{Syncs, Unsynced};
use crate::dispatch::{Action, Coverage, Dispatcher, Progress, first_of};
use crate::order::Work;
use crate::record::{Event, FreeOrder, Submission};
use crate::run::{Phase, RunCommand};
use crate::schedule::choice::Choice;
use crate::schedule::{CandidateId, Placement};
use crate::spec::group::Barrier;
use crate::spec::secrets::Secrets;
use crate::status::Stage;

/// A run's start is logged once it has run for this long. The start of a shorter run is derived
/// from its delivery.
const LONG_RUN_MS: u64 = 1_000;

/// Runs one task.
pub struct Driver<'a, E: Effects> {
    pub effects: E,
    pub dispatcher: Dispatcher<'a>,
    submission: &'a Submission,
    kind: NetworkKind,
    secrets: Secrets,
    state: State,
    /// `barrier` and `start_time` are used only by a task with `together`.
    barrier: Barrier,
    start_time: StartTime,
    targets: Vec<Target>,
    attempts: BTreeMap<AttemptId, Attempt<E>>,
    /// The outcomes of the attempts that have ended. They are handled in turn, because one may end
    /// further attempts.
    outcomes: VecDeque<(AttemptId, Outcome<E>)>,
    /// The failed results that wait for a second opinion.
    doubted: BTreeMap<u32, Obtained<E::Output>>,
    unsynced: Unsynced<E::Output>,
    journal_syncs: Syncs,
    result_syncs: Syncs,
    payments: Payments,
    logged_fingerprints: BTreeSet<(NodeId, Hash)>,
    /// The most fuel that a part has used so far.
    fuel_seen: u64,
}

type Outcome<E> = Result<Obtained<<E as Effects>::Output>, AttemptError>;

enum State {
    Working,
    /// The attempts were told to end.
    Ending(Cause),
    /// The record has the task's end. Only payments go on.
    Ended,
}

/// Why a task ends.
#[derive(Clone)]
enum Cause {
    /// Every part has ended.
    Complete,
    Cancelled,
    TimedOut(Failure),
    StdinCut(Failure),
    Failed(Failure),
}

impl<'a, E: Effects> Driver<'a, E> {
    /// Creates the driver of a task that is new, retried or resumed, and continues its payments.
    /// The task fails if its secrets could not be read.
    pub fn new(
        submission: &'a Submission,
        secrets: Result<Secrets, Failure>,
        kind: NetworkKind,
        effects: E,
    ) -> Self {
        let record = effects.record();
        let dispatcher = Dispatcher::new(submission, &record, kind, effects.now());
        let state = if record.ended().is_some() {
            State::Ended
        } else {
            State::Working
        };
        drop(record);
        let mut driver = Self {
            effects,
            dispatcher,
            submission,
            secrets: Secrets::default(),
            kind,
            state,
            barrier: Barrier::new(submission.spec.minimum()),
            targets: Vec::new(),
            attempts: BTreeMap::new(),
            start_time: StartTime::Unsynced,
            outcomes: VecDeque::new(),
            doubted: BTreeMap::new(),
            unsynced: Unsynced::new(),
            journal_syncs: Syncs::default(),
            result_syncs: Syncs::default(),
            payments: Payments::default(),
            logged_fingerprints: BTreeSet::new(),
            fuel_seen: 0,
        };
        driver.resume_payments();

        let has_secrets = secrets.map(|secrets| driver.secrets = secrets);
        driver.check_end();
        if let Err(failure) = has_secrets {
            driver.end(Cause::Failed(failure));
        }
        driver
    }

    /// Replaces the candidates.
    pub fn on_survey(&mut self, targets: Vec<Target>, coverage: Coverage) {
        self.dispatcher.on_survey(
            targets.iter().map(|target| target.candidate).collect(),
            coverage,
            self.effects.now(),
        );
        self.targets = targets;
        self.probe_if_due();
    }

    /// Handles the end of an effect.
    pub fn on_completion(&mut self, completion: Completion<E::Inputs, E::Output>) {
        match completion {
            Completion::Changed(id) => self.follow(id),
            Completion::Prepared(id, inputs) => self.on_prepared(id, inputs),
            Completion::CheckpointCopied(id, copied) => self.on_checkpoint_copied(id, copied),
            Completion::Verified(id, own) => self.on_verified(id, own),
            Completion::Fetched(id, stored) => self.on_fetched(id, stored),
            Completion::JournalSynced(synced) => self.on_journal_synced(&synced),
            Completion::ResultsSynced(synced) => self.on_results_synced(&synced),
            Completion::Summed(tab, sum) => self.on_summed(tab, sum),
            Completion::Submitted(tab, answer) => self.on_submitted(tab, answer),
        }
        self.handle_outcomes();
    }

    /// Applies the timeouts and a gang's barrier, and syncs the new results. Call it several times
    /// a second.
    pub fn on_tick(&mut self) {
        self.inform_dispatcher();

        let now = self.effects.now();
        for id in self.attempts_in(|_| true) {
            match self.state_of(id) {
                Some(attempt::State::Following) => self.copy_new_checkpoint(id),
                Some(attempt::State::Withheld { since }) => self.prepay(id, since),
                Some(attempt::State::Prepaid { paid, remind_at }) => {
                    self.await_prepaid(id, paid, remind_at);
                }
                Some(attempt::State::BackingOff(until)) if until <= now => self.renew(id),
                _ => {}
            }
        }

        if self.is_working() && self.is_gathering() {
            self.poll_barrier();
        }
        self.request_sync_of_results();
        self.pay_tabs();
        self.handle_outcomes();
    }

    /// Carries out all that follows from the inputs so far, apart from placing parts.
    pub fn advance(&mut self) {
        self.check_end();
        self.fund_attempts();
        self.handle_outcomes();
        self.check_end();

        self.sync_start_time();
        self.finish_ending();
        self.start_syncs();
    }

    /// Carries out all that the dispatcher wants now.
    pub fn act(&mut self) {
        self.check_end();
        while self.is_working() {
            let effects = &self.effects;
            let next = self.dispatcher.next_action(
                &effects.record(),
                &effects.recent_failures(),
                effects.now(),
            );
            let Some((part, action)) = next else {
                return self.check_end();
            };
            if let Err(failure) = self.carry_out(part, action) {
                self.end(Cause::Failed(failure));
            }
            self.handle_outcomes();
        }
    }

    /// Returns how the task is doing. Records a freeze or a thaw, and ends a task that is stuck.
    pub fn check_progress(&mut self) -> Progress {
        let progress = self
            .dispatcher
            .progress(&self.effects.record(), self.effects.now());
        let freeze = if let Progress::Frozen(freeze) = &progress {
            Some(freeze)
        } else {
            None
        };
        let change = self.effects.record().change_of_freeze(freeze);
        if let Some(change) = change.filter(|_| self.dispatcher.knows_freezes()) {
            self.effects.log(change);
        }
        if let Progress::Stuck(failure) = &progress {
            self.end(Cause::Failed(failure.clone()));
        }
        progress
    }

    /// Returns `false` once the task has begun to end.
    pub const fn is_working(&self) -> bool {
        matches!(self.state, State::Working)
    }

    /// Returns whether a part still needs a result.
    pub fn is_open(&self, part: u32) -> bool {
        self.effects.record().waiting().contains(&part)
    }

    /// Returns whether the record has the task's end.
    pub const fn has_ended(&self) -> bool {
        matches!(self.state, State::Ended)
    }

    /// Tells the dispatcher how each attempt is doing, and logs the start of a long run.
    fn inform_dispatcher(&mut self) {
        let now = self.effects.now();
        let mut freezes = BTreeMap::new();
        for (&(part, on), attempt) in &self.attempts {
            let agent = attempt.spec.target.agent;
            let freeze = freezes
                .entry(agent)
                .or_insert_with(|| self.effects.freeze_of(agent));
            self.dispatcher.on_freeze(part, on, freeze.as_ref(), now);
            self.dispatcher.on_phase(part, on, attempt.phase(), now);

            // A run that continues from a checkpoint is as valuable as one that has done that work
            // itself.
            let running_ms = attempt.running_ms(now);
            let run = self.effects.record().run_on(part, on).copied();
            let resumed_ms = run.map_or(0, |run| run.resumed_ms);
            self.dispatcher
                .on_running_time(part, on, resumed_ms.saturating_add(running_ms));

            let is_long = attempt.phase() == Phase::Running && running_ms >= LONG_RUN_MS;
            if is_long && run.is_some_and(|run| run.started.is_none()) {
                self.effects.log(Event::Running {
                    part,
                    on,
                    running_ms,
                });
            }
        }
    }

    /// Carries out one decision of the dispatcher. An error ends the whole task.
    fn carry_out(&mut self, part: u32, action: Action) -> Result<(), Failure> {
        match action {
            Action::Start(placement) => self.place(part, placement, "")?,
            Action::Hedge(placement) => {
                self.place(part, placement, "second attempt for a straggler; ")?
            }
            Action::Replace(placement) => {
                for on in self.candidates_of(part) {
                    self.effects.note(
                        part,
                        Stage::Retried,
                        format!("node {} has stopped answering", on.host),
                    );
                }
                self.place(part, placement, "")?;
            }
            Action::Resume(on, order) => self.resume(part, &Target::resumed(on, order))?,
            Action::Withdraw(on, reason) => {
                self.set_intent((part, on), RunIntent::Withdraw(reason))
            }
            Action::Stop(on) => {
                self.abort((part, on));
                let detail = format!(
                    "stopped the run on node {}, because another has run longer",
                    on.host
                );
                self.effects.note(part, Stage::Retried, detail);
            }
            Action::Abandon(on) => self.abandon(part, on),
            Action::Accept => {
                if let Some(doubted) = self.doubted.remove(&part) {
                    self.finish(part, doubted);
                }
            }
            Action::Fail(failure) => self.fail(part, failure),
        }
        Ok(())
    }

    /// Starts an attempt on the chosen candidate. `why` is the start of its timeline entry.
    fn place(&mut self, part: u32, placement: Placement, why: &str) -> Result<(), Failure> {
        let target = self
            .targets
            .iter()
            .find(|target| target.candidate.id == placement.candidate.id);
        let target = *target
            .ok_or_else(|| Failure::internal(format!("cannot order part {part} {placement}")))?;

        // An interrupted paid run stays in the record only until its part goes elsewhere.
        for run in self.unfollowed_runs(part) {
            if run.on != placement.candidate.id && !self.dispatcher.is_returning(part, run.on) {
                self.abandon(part, run.on);
            }
        }

        let choice = self.dispatcher.explain(
            part,
            &placement,
            &self.effects.recent_failures(),
            self.effects.now(),
        );
        self.start_attempt(part, &target, format!("{why}{placement}"), choice)
    }

    /// Gives up a run that has no attempt.
    fn abandon(&mut self, part: u32, on: CandidateId) {
        let run = self.effects.record().run_on(part, on).copied();
        if let Some(run) = run {
            self.effects.command(on.host, run.id, RunCommand::Release);
        }
        self.effects.log(Event::Abandoned { part, on });
    }

    /// Follows a run that was ordered before a restart.
    fn resume(&mut self, part: u32, target: &Target) -> Result<(), Failure> {
        self.start_attempt(
            part,
            target,
            format!(
                "on node {}, as before the restart",
                target.candidate.id.host
            ),
            None,
        )
    }

    /// Records a placement, and starts to load the inputs. [`Self::on_prepared`] continues.
    fn start_attempt(
        &mut self,
        part: u32,
        target: &Target,
        detail: String,
        choice: Option<Choice>,
    ) -> Result<(), Failure> {
        let Target {
            candidate,
            agent,
            name,
            fingerprint,
            ..
        } = *target;
        let on = candidate.id;
        let work = self.work(part, target);
        let work =
            work.ok_or_else(|| Failure::internal(format!("cannot order part {part} {detail}")))?;

        let mut id = self.effects.record().run_id(part, on, work.hash());
        let is_free = self.dispatcher.is_free(&candidate);
        let is_repeating = self.dispatcher.retries().is_repeating(part, on);
        let is_logged_late = is_repeating && self.submission.spec.options.at_most_once;
        if is_logged_late {
            // Each run needs a new id, but the record does not count runs that are not logged.
            id.attempt = self.effects.system_time().0 as u32;
        }

        // If the record has this run, the attempt follows it instead of starting a new one.
        let ordered_at = self
            .effects
            .record()
            .run_on(part, on)
            .filter(|run| run.id == id)
            .map(|run| run.at);
        let is_resumed = ordered_at.is_some();

        let is_shown = !is_repeating && !self.effects.record().is_timeline_full();
        let resume = self
            .effects
            .record()
            .confirmed_checkpoint(part)
            .filter(|_| !is_resumed);
        let detail = match resume {
            _ if !is_shown => String::new(),
            Some(checkpoint) => format!(
                "from its checkpoint after {}, {detail}",
                SpanMs(checkpoint.progress_ms)
            ),
            None => detail,
        };

        let free = is_free.then_some(FreeOrder {
            agent,
            name,
            fingerprint,
        });
        let placed = Event::Placed {
            part,
            on,
            work: id.work,
            attempt: id.attempt,
            free,
            detail,
            choice: choice.filter(|_| is_shown).map(Box::new),
        };

        // Record the placement before the order is prepared, so that a restart finds the run.
        let mut unlogged = None;
        if is_logged_late {
            unlogged = Some(placed);
        } else if !(is_repeating && is_resumed) {
            self.effects.log(placed);
        }

        let spec = AttemptSpec {
            id,
            work,
            resume,
            target: *target,
            is_last_host: self.dispatcher.is_last_host(part, on),
            is_free,
            ordered_at,
            is_repeating,
        };
        self.effects.prepare(&spec);
        self.attempts
            .insert((part, on), Attempt::new(spec, unlogged));

        // A run that is followed again after a restart may be frozen, and must not look thawed
        // until the next tick.
        self.dispatcher.on_freeze(
            part,
            on,
            self.effects.freeze_of(agent).as_ref(),
            self.effects.now(),
        );
        Ok(())
    }

    fn work(&self, part: u32, target: &Target) -> Option<Work> {
        let work = self.secrets.added_to(target.work(self.submission, part)?);

        // A run that a node without the variable has ordered must keep its id.
        let record = self.effects.record();
        let earlier = record.run_on(part, target.candidate.id);
        if earlier.is_some_and(|run| run.id.work == work.hash()) {
            return Some(work);
        }
        Some(spec::with_task_id(work, &self.submission.spec))
    }

    fn abort(&mut self, id: AttemptId) {
        self.end_attempt(id, Err(AttemptError::Aborted));
    }

    fn is_verifying(&self, id: AttemptId) -> bool {
        let attempt = self.attempts.get(&id);
        attempt.is_some_and(|attempt| attempt.phase() == Phase::Verifying)
    }

    /// Returns the candidates that attempt a part.
    fn candidates_of(&self, part: u32) -> Vec<CandidateId> {
        let attempts = self
            .attempts
            .range(first_of(part)..)
            .take_while(|((of, _), _)| *of == part);
        attempts.map(|((_, on), _)| *on).collect()
    }
}

#[cfg(test)]
mod tests;
