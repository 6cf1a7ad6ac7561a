//! Dispatch: decides what a running task does next.
//!
//! The task's driver tells the [`Dispatcher`] what it observes, and carries out the [`Action`]s
//! that it gets back. The dispatcher asks the task's [`Scheduler`] where a part should go, within
//! the limits of [`Retries`] and of the hosts' probation. Nothing here is stored: after a restart,
//! the dispatcher starts again from the [`TaskRecord`].
//!
//! A host gets more parts than it has slots, so that it never waits for the network. A part that
//! has not started is withdrawn when another host has a free slot (late binding). An idempotent
//! straggler gets a second attempt, and so does any part whose host is silent. When that host
//! answers again, the run that has run longer survives. A part goes where it displaces a job only if
//! no host has a free slot.

mod absence;
mod actions;
mod copies;
mod displacement;
mod freeze;
mod group;
mod limits;
mod outcomes;
mod progress;
mod silence;
mod turn;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use mesh30k_ledger::types::{NetworkKind, NodeId, TimeMs};
use mesh30k_types::failure::{Failure, FailureCode};

pub use self::absence::ABSENCE_MAX_MS;
use self::absence::Absences;
pub use self::outcomes::Verdict;
pub use self::progress::Progress;
use crate::record::{FreeOrder, Submission, TaskRecord};
use crate::run::Phase;
use crate::schedule::preemption::Avoidance;
use crate::schedule::probation::ProbationHandle;
use crate::schedule::retries::Retries;
use crate::schedule::stall::Stalls;
use crate::schedule::{Candidate, CandidateId, Placement, Scheduler};
use crate::spec::Program;

/// What the driver must do for a part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Start an attempt.
    Start(Placement),
    /// Follow the free run that was placed before a restart.
    Resume(CandidateId, FreeOrder),
    /// Start a second attempt for a straggler.
    Hedge(Placement),
    /// Start another attempt, because the hosts of the others are silent. Those continue.
    Replace(Placement),
    /// End an attempt unless its program has started.
    Withdraw(CandidateId, Withdrawal),
    /// End an attempt, because another one of the same part has run longer.
    Stop(CandidateId),
    /// Cancel the run that was placed before a restart, because its host has not come back.
    Abandon(CandidateId),
    /// End the part with the result that was held back, because no other host can review it.
    Accept,
    /// End the part without a result.
    Fail(Failure),
}

/// Why a part that has not started leaves its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Withdrawal {
    /// Its host has no free slot, and another has.
    Full,
    /// Its host no longer makes offers.
    NoOffer,
    /// Its host has not started it despite a free slot, and another has delivered results.
    SlowStart,
    Frozen,
    /// Its host has no free slot, and another would displace a job for it.
    Displacement,
    /// The task has reached `max_fails`.
    MaxFails,
}

impl fmt::Display for Withdrawal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Full => "it is full and another host has a free slot",
            Self::NoOffer => "it no longer offers to run the task",
            Self::SlowStart => "it has not started the part and another host is ready",
            Self::Frozen => "it is frozen",
            Self::Displacement => "it is full and another host makes room",
            Self::MaxFails => "the task has reached --max-fails",
        })
    }
}

/// What a survey has found out besides its candidates.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    /// Why a node was left out.
    pub obstacle: Option<Failure>,
    /// Why each host made no offer.
    pub refusals: Vec<(NodeId, Failure)>,
    /// The hosts that were connected, but have not answered.
    pub silent: Vec<CandidateId>,
    /// True if the obstacle is a decision, so that waiting will not help.
    pub is_forbidden: bool,
    /// True if some hosts had not answered when the survey ended.
    pub is_partial: bool,
    /// True if a wider search may find further hosts.
    pub can_widen: bool,
    /// True if a host that may be suitable is offline or busy.
    pub has_absent_host: bool,
    /// A freeze that covers a host that may be suitable.
    pub freeze: Option<Failure>,
}

impl Coverage {
    /// Returns the hosts that are online, but run another minor release.
    fn incompatible_hosts(&self) -> impl Iterator<Item = NodeId> {
        self.refusals
            .iter()
            .filter(|(_, refusal)| refusal.code == FailureCode::Incompatible)
            .map(|(host, _)| *host)
    }
}

/// Makes the decisions for one task.
#[derive(Debug)]
pub struct Dispatcher<'a> {
    submission: &'a Submission,
    kind: NetworkKind,
    scheduler: Scheduler,
    retries: Retries,
    stalls: Stalls,
    avoidance: Avoidance,
    absences: Absences,
    /// True once a host was draining or has preempted a part. It stays true, because that host may
    /// be about to restart.
    awaits_owner: bool,
    probation: ProbationHandle,
    /// `None` until the first survey.
    coverage: Option<Coverage>,
    is_first_survey: bool,
    /// True while a gang backs off so that other tasks can use the hosts.
    is_yielding: bool,
    /// The host that holds resources for the first part, until that is placed.
    grant: Option<CandidateId>,
    /// The copy of an agent that gets the first part as a probe, until that is placed.
    probe: Option<CandidateId>,
    attempts: BTreeMap<(u32, CandidateId), Assignment>,
    /// The freeze that was last seen to cover an attempt.
    attempt_freeze: Option<Failure>,
    /// The most parts that each candidate has had since the last survey.
    peaks: BTreeMap<CandidateId, u32>,
    /// The parts whose failed result is held back for a second opinion, with its host and time.
    doubted: BTreeMap<u32, (CandidateId, TimeMs)>,
    /// The runs that were placed before a restart, and are not followed yet.
    returning: BTreeSet<(u32, CandidateId)>,
    /// The parts that are being moved, and the candidates that are reserved for them.
    moving: BTreeMap<u32, CandidateId>,
    started: TimeMs,
    /// When a candidate last worked on a part or was merely busy.
    progressed: TimeMs,
    /// When hosts began to answer only "busy". Such an answer resets `progressed`, but the user
    /// should still see that the task waits.
    busy_since: Option<TimeMs>,
}

/// What scheduling must know about one of the driver's attempts.
#[derive(Clone, Copy, Debug)]
struct Assignment {
    started: TimeMs,
    phase: Phase,
    phase_since: TimeMs,
    frozen_since: Option<TimeMs>,
    /// The run's running time, up to the last report from its host.
    running_ms: u64,
    role: Role,
    /// False for a paid call, which its host does not queue.
    can_move: bool,
    was_moved: bool,
    slot: Slot,
}

/// What an attempt could expect of its host when it was ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Slot {
    /// It gets a slot that seemed free, or else waits for one.
    Unreserved,
    /// The host has granted its reservation.
    Granted,
    /// The host will preempt another job for the attempt.
    Displacing,
}

/// How an attempt relates to the other attempts of its part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// It is meant to be the only one that runs.
    Sole,
    /// It races against a straggler.
    Hedge,
    /// The driver was told to end it.
    Stopped,
}

impl<'a> Dispatcher<'a> {
    /// Creates the dispatcher of a task that is new, retried or resumed.
    pub fn new(
        submission: &'a Submission,
        record: &TaskRecord,
        kind: NetworkKind,
        now: TimeMs,
    ) -> Self {
        let options = &submission.spec.options;
        let placed = record.placed_runs().map(|run| (run.id.part, run.on));
        let has_batches = !matches!(submission.spec.program, Program::Agent(_));
        Self {
            submission,
            kind,
            scheduler: Scheduler::new(options.prefer)
                .with_deadline(options.within_ms.is_some())
                .with_batches(has_batches),
            retries: Retries::default(),
            stalls: Stalls::default(),
            avoidance: Avoidance::default(),
            absences: Absences::default(),
            awaits_owner: false,
            probation: ProbationHandle::default(),
            coverage: None,
            is_first_survey: true,
            is_yielding: false,
            grant: None,
            probe: None,
            attempts: BTreeMap::new(),
            attempt_freeze: None,
            peaks: BTreeMap::new(),
            doubted: BTreeMap::new(),
            returning: placed
                .filter(|(_, on)| on.host != submission.requester)
                .collect(),
            moving: BTreeMap::new(),
            started: now,
            progressed: now,
            busy_since: None,
        }
    }

    /// Replaces the candidates.
    pub fn on_survey(&mut self, mut candidates: Vec<Candidate>, coverage: Coverage, now: TimeMs) {
        self.absences.on_survey(&candidates, &coverage, now);
        let peaks = std::mem::take(&mut self.peaks);
        for candidate in &mut candidates {
            // An offer may count parts of this task that have ended since. They must not make an
            // idle host look busy.
            let placed = self.scheduler.placed(candidate.id);
            let ended = peaks
                .get(&candidate.id)
                .map_or(0, |peak| peak.saturating_sub(placed));
            candidate.queued = candidate.queued.saturating_sub(ended);
            self.peaks.insert(candidate.id, placed);
        }

        self.scheduler.set_candidates(candidates);
        self.awaits_owner |= coverage
            .obstacle
            .as_ref()
            .is_some_and(|it| it.code == FailureCode::Draining);
        self.is_first_survey = self.coverage.replace(coverage).is_none();
    }

    /// Records the current phase of an attempt. The driver repeats this regularly.
    pub fn on_phase(&mut self, part: u32, on: CandidateId, phase: Phase, now: TimeMs) {
        let Some(attempt) = self.attempts.get_mut(&(part, on)) else {
            return;
        };
        if attempt.phase != phase {
            attempt.phase = phase;
            attempt.phase_since = now;
            if phase != Phase::Queued {
                self.moving.remove(&part);
            }
        }
        if phase == Phase::Running && !attempt.is_frozen() {
            self.probation
                .on_running(on, now.since_ms(attempt.phase_since));
        }
    }

    /// Records an attempt's running time, up to the last report from its host. The driver repeats
    /// this regularly.
    pub fn on_running_time(&mut self, part: u32, on: CandidateId, running_ms: u64) {
        if let Some(attempt) = self.attempts.get_mut(&(part, on)) {
            attempt.running_ms = running_ms;
        }
    }

    /// Returns whether a run on this candidate needs no payment.
    pub fn is_free(&self, candidate: &Candidate) -> bool {
        self.submission.is_free_on(candidate, self.kind)
    }

    /// Returns whether no other candidate can run a part.
    pub fn is_last_host(&self, part: u32, on: CandidateId) -> bool {
        self.submission.spec.options.is_group() || self.usable(part).all(|other| other == on)
    }

    /// Returns the task's failed attempts.
    pub const fn retries(&self) -> &Retries {
        &self.retries
    }

    /// Returns the candidates that a part may still try.
    fn usable(&self, part: u32) -> impl Iterator<Item = CandidateId> {
        let candidates = self
            .scheduler
            .candidates()
            .iter()
            .map(|candidate| candidate.id);
        candidates.filter(move |on| self.may_try(part, *on))
    }

    /// Returns the hosts that a part may still try, and that are only briefly missing. Only the
    /// patient tasks of a private mesh wait for them.
    fn awaited(&self, part: u32) -> impl Iterator<Item = CandidateId> {
        let is_patient = self.submission.is_patient(self.kind);
        let awaited = self.absences.awaited();
        awaited.filter(move |on| is_patient && self.may_try(part, *on))
    }

    fn may_try(&self, part: u32, on: CandidateId) -> bool {
        self.retries.allows(part, on) && !self.probation.is_broken(on)
    }

    fn unplaced(&self, record: &TaskRecord) -> impl Iterator<Item = u32> {
        record
            .waiting()
            .iter()
            .copied()
            .filter(|part| self.attempt_count(*part) == 0)
    }

    fn attempt_count(&self, part: u32) -> usize {
        self.attempts_of(part).count()
    }

    fn attempts_of(&self, part: u32) -> impl Iterator<Item = (CandidateId, &Assignment)> {
        let attempts = self
            .attempts
            .range(first_of(part)..)
            .take_while(move |((of, _), _)| *of == part);
        attempts.map(|((_, on), attempt)| (*on, attempt))
    }

    /// Returns whether a run from before a restart waits to be followed again.
    pub(crate) fn is_returning(&self, part: u32, on: CandidateId) -> bool {
        self.returning.contains(&(part, on))
    }

    /// Returns the candidate of a run from before a restart that is not followed yet.
    fn returning_to(&self, part: u32) -> Option<CandidateId> {
        self.returning
            .range(first_of(part)..)
            .next()
            .filter(|(of, _)| *of == part)
            .map(|(_, on)| *on)
    }

    /// Returns whether hosts are on probation for this task. That is pointless for a WASI program,
    /// which fails in the same way on every host, and for a single part, unless it shares its
    /// class's probation.
    const fn has_probation(&self) -> bool {
        let spec = &self.submission.spec;
        let has_peers = spec.parts.len() > 1 || self.probation.is_shared();
        let may_repeat = !spec.options.at_most_once && !spec.options.is_group();
        has_peers && may_repeat && !matches!(spec.program, Program::Wasm(_))
    }

    fn is_survey_partial(&self) -> bool {
        self.coverage
            .as_ref()
            .is_none_or(|coverage| coverage.is_partial)
    }

    /// Returns whether a part has tried all the hosts that there are.
    fn is_exhausted(&self, part: u32) -> bool {
        let is_complete = self
            .coverage
            .as_ref()
            .is_some_and(|coverage| !coverage.is_partial && !coverage.can_widen);
        is_complete && !self.scheduler.candidates().is_empty() && self.usable(part).next().is_none()
    }
}

/// Returns the lowest key that an attempt of a part can have.
pub(crate) const fn first_of(part: u32) -> (u32, CandidateId) {
    (
        part,
        CandidateId {
            host: NodeId(0),
            agent: None,
        },
    )
}

#[cfg(test)]
mod tests;
