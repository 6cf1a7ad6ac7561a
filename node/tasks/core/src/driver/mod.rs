//! The driver of a running task: it starts and stops attempts, writes the task's record, and
//! decides how the task ends.
//!
//! The [`Dispatcher`] chooses what to do next, and the driver carries that out through [`Effects`].
//! It calls a trait instead of returning actions, because each decision depends on the record as
//! the previous one has left it.
//!
//! ```text
//! Working --(all parts have ended, a cancellation, the timeout, or a fatal failure)--> Ending
//! Ending --(no attempt and no payment is left)--> Driver::conclude returns the last event
//! ```
//! After each input, call [`Driver::check_end`] and [`Driver::act`].

mod attempt;
mod effects;
mod ending;
mod group;
mod outcomes;

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{AgentId, Hash, NetworkKind, NodeId, SpanMs};
use mesh30k_types::failure::Failure;

pub use self::attempt::{
    AttemptError, AttemptId, AttemptSpec, Interruption, Observation, Obtained, Target,
};
pub use self::effects::Effects;
pub use self::ending::{Losses, losses_in_restart};
use crate::dispatch::{Action, Coverage, Dispatcher, Progress, first_of};
use crate::group::Barrier;
use crate::order::Work;
use crate::record::{Event, FreeOrder, PartState, Submission};
use crate::run::Phase;
use crate::schedule::{CandidateId, Placement};
use crate::secrets::Secrets;
use crate::status::{PartResult, Stage};

/// The start of a run is stored once it has run for this long. That of a shorter one follows from
/// its delivery.
const LONG_RUN_MS: u64 = 1_000;

/// Runs one task.
pub struct Driver<'a, E: Effects> {
    pub effects: E,
    pub dispatcher: Dispatcher<'a>,
    submission: &'a Submission,
    secrets: Secrets,
    state: State,
    /// Only a task with `together` uses it.
    barrier: Barrier,
    targets: Vec<Target>,
    attempts: BTreeMap<AttemptId, Attempt>,
    /// The failed results that wait for a second opinion.
    doubted: BTreeMap<u32, (Box<PartResult>, E::FreeRun)>,
    logged_fingerprints: BTreeSet<(NodeId, Hash)>,
    /// The most fuel that a part has used so far.
    fuel_seen: u64,
}

enum State {
    Working,
    /// The attempts were told to end. The task ends once they and the payments have.
    Ending(Cause),
}

/// Why a task ends.
#[derive(Clone)]
enum Cause {
    /// Every part has ended.
    Complete,
    Cancelled,
    TimedOut(Failure),
    Failed(Failure),
}

struct Attempt {
    agent: Option<AgentId>,
    fingerprint: Option<Hash>,
    is_free: bool,
    is_resumed: bool,
    is_aborted: bool,
    /// The placement of a repeated at-most-once call, until it starts. Such a call cannot queue, so
    /// its refusals would grow the journal. It is never resumed, so it is the only run that may
    /// start before it is logged.
    unlogged: Option<Event>,
}

impl<'a, E: Effects> Driver<'a, E> {
    /// Creates the driver of a task that is new, retried or resumed, and continues its payments.
    /// The task fails if its secrets could not be read.
    pub fn new(
        submission: &'a Submission,
        secrets: Result<Secrets, Failure>,
        kind: NetworkKind,
        mut effects: E,
    ) -> Self {
        let mut dispatcher = Dispatcher::new(submission, &effects.record(), kind, effects.now());
        for (part, state) in (0..).zip(effects.record().parts()) {
            if matches!(state, PartState::Accepted { .. } | PartState::Paid { .. }) {
                dispatcher.on_paying(part);
            }
        }
        for part in dispatcher.paying() {
            effects.pay(*part, None);
        }
        let mut driver = Self {
            effects,
            dispatcher,
            submission,
            secrets: Secrets::default(),
            state: State::Working,
            barrier: Barrier::new(submission.spec.minimum()),
            targets: Vec::new(),
            attempts: BTreeMap::new(),
            doubted: BTreeMap::new(),
            logged_fingerprints: BTreeSet::new(),
            fuel_seen: 0,
        };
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
        );
        self.targets = targets;
    }

    /// Observes the attempts, and applies a gang's barrier. Call it several times a second.
    pub fn on_tick(&mut self) {
        let now = self.effects.now();
        let mut freezes = BTreeMap::new();
        for (&(part, on), attempt) in &mut self.attempts {
            let freeze = freezes
                .entry(attempt.agent)
                .or_insert_with(|| self.effects.freeze_of(attempt.agent));
            self.dispatcher.on_freeze(part, on, freeze.as_ref(), now);
            let Observation {
                phase, running_ms, ..
            } = self.effects.observe((part, on));
            self.dispatcher.on_phase(part, on, phase, now);
            // A run that continues from a checkpoint is as valuable as one that has done that work
            // itself.
            let run = self.effects.record().run_on(part, on).copied();
            let resumed_ms = run.map_or(0, |run| run.resumed_ms);
            self.dispatcher
                .on_running_time(part, on, resumed_ms.saturating_add(running_ms));
            if let Some(placed) = attempt.unlogged.take_if(|_| phase.has_started()) {
                self.effects.log(placed);
            }
            let is_long = phase == Phase::Running && running_ms >= LONG_RUN_MS;
            if is_long && run.is_some_and(|run| run.started.is_none()) {
                self.effects.log(Event::Running {
                    part,
                    on,
                    running_ms,
                });
            }
        }
        if self.is_working() && self.is_gathering() {
            self.poll_barrier();
        }
    }

    /// Carries out all that the dispatcher wants now.
    pub fn act(&mut self) {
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
        !self.dispatcher.paying().contains(&part) && self.effects.record().waiting().contains(&part)
    }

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
            Action::Withdraw(on) => self.effects.interrupt((part, on), Interruption::Withdraw),
            Action::Stop(on) => {
                self.abort((part, on));
                let detail = format!(
                    "stopped the run on node {}, because another has run longer",
                    on.host
                );
                self.effects.note(part, Stage::Retried, detail);
            }
            Action::Abandon(on) => {
                let run = self.effects.record().run_on(part, on).copied();
                if let Some(run) = run {
                    self.effects.release(on.host, run.id);
                }
                self.effects.log(Event::Abandoned { part, on });
            }
            Action::Accept => {
                if let Some((result, run)) = self.doubted.remove(&part) {
                    self.finish(part, *result, run);
                }
            }
            Action::Fail(failure) => self.fail(part, failure),
        }
        Ok(())
    }

    fn place(&mut self, part: u32, placement: Placement, why: &str) -> Result<(), Failure> {
        let target = self
            .targets
            .iter()
            .find(|target| target.candidate.id == placement.candidate.id);
        let target = *target
            .ok_or_else(|| Failure::internal(format!("cannot order part {part} {placement}")))?;
        self.start_attempt(part, &target, format!("{why}{placement}"))
    }

    fn resume(&mut self, part: u32, target: &Target) -> Result<(), Failure> {
        self.start_attempt(
            part,
            target,
            format!(
                "on node {}, as before the restart",
                target.candidate.id.host
            ),
        )
    }

    fn start_attempt(&mut self, part: u32, target: &Target, detail: String) -> Result<(), Failure> {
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
            .checkpoint(part)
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
        };
        let mut attempt = Attempt {
            agent,
            fingerprint,
            is_free,
            is_resumed,
            is_aborted: false,
            unlogged: None,
        };
        if is_logged_late {
            attempt.unlogged = Some(placed);
        } else if !(is_repeating && is_resumed) {
            self.effects.log(placed);
        }

        self.attempts.insert((part, on), attempt);
        self.effects.start(AttemptSpec {
            id,
            work,
            resume,
            target: *target,
            fuel_seen: self.fuel_seen,
            is_last_host: self.dispatcher.is_last_host(part, on),
            is_free,
            ordered_at,
            is_repeating,
        });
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
        target
            .work(self.submission, part)
            .map(|work| self.secrets.added_to(work))
    }

    fn abort(&mut self, id: AttemptId) {
        if let Some(attempt) = self.attempts.get_mut(&id) {
            attempt.is_aborted = true;
            self.effects.interrupt(id, Interruption::Abort);
        }
    }

    fn is_verifying(&self, id: AttemptId) -> bool {
        self.effects.observe(id).phase == Phase::Verifying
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
