//! An action's contribution to the SLIs. Questions do not count, because nodes answer them without
//! any program.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_arrival_core::delay::ErrorHistogram;
use mesh30k_arrival_core::event::{
    Event, EventId, Milestone, MissReason, Reach, Tally, Verb, is_decided,
};
use mesh30k_arrival_core::quorum::{QuorumDecision, QuorumRates, TrinaryCounts, decide};
use mesh30k_ledger::types::ProposalId;
use mesh30k_types::time::TimeUs;
use serde::{Deserialize, Serialize};

use super::counts::{Counts, Share, millis};

/// Lead time above which a cascade event counts as scheduled. Its duration is then not recorded as
/// latency, because the sender chose to wait.
pub const SCHEDULED_ABOVE_US: i64 = 5_000_000;

/// A coordinator's tracking state for one event, kept until the event's summary arrives.
#[derive(Clone, Copy, Debug)]
pub struct DispatchedEvent {
    id: EventId,
    sent_at: TimeUs,
    target: TimeUs,
    deadline: TimeUs,
    /// Number of selected agents in the sector that are emulated.
    emulated: u64,
    /// Whether the event is a cascade that has no reason to wait: it is not scheduled, and has no
    /// minimum and no context. Only such events measure cascade latency.
    is_prompt_cascade: bool,
    /// Whether the event selects programs in some sector.
    has_programs: bool,
    /// Time at which a progress report first showed that 95 % of the agents were ready.
    ready_at: Option<TimeUs>,
    /// Time at which a progress report first showed that the quorum was decided.
    decided_at: Option<TimeUs>,
    canary: Option<ProposalId>,
}

/// The SLI counts that one event produced in a sector.
#[derive(Clone, Debug)]
pub struct EventOutcome {
    pub(super) counts: Counts,
    pub(super) around_target: LastEvent,
    /// The proposal whose canary was being measured when the event was dispatched.
    pub(super) canary: Option<ProposalId>,
}

/// Arrival errors of the most recent action.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct LastEvent {
    pub id: EventId,
    pub target: TimeUs,
    pub enrolled: u64,
    /// Number of enrolled agents that are emulated.
    pub emulated: u64,
    pub errors: ErrorHistogram,
}

impl DispatchedEvent {
    /// Starts tracking an event. `sent_at` is the time at which the orchestrator sent it. Returns
    /// `None` if the event asks no agent to act.
    pub fn new(event: &Event, sent_at: TimeUs) -> Option<Self> {
        let is_scheduled = event.target.since_us(sent_at) > SCHEDULED_ABOVE_US;
        let must_wait = is_scheduled || event.minimum > 0 || event.context.is_some();

        let dispatched = Self {
            id: event.id,
            sent_at,
            target: event.target,
            deadline: event.deadline,
            emulated: 0,
            is_prompt_cascade: event.kind == Verb::Act && !must_wait,
            // Only an event that selects programs names its orchestrator.
            has_programs: event.orchestrator.is_some(),
            ready_at: None,
            decided_at: None,
            canary: None,
        };
        (event.is_action() && event.reach == Reach::Agents).then_some(dispatched)
    }

    /// Sets how many of the selected agents are emulated.
    #[must_use]
    pub const fn with_emulated(self, emulated: u64) -> Self {
        Self { emulated, ..self }
    }

    /// Makes the event also count towards the measurement of a proposal's canary.
    #[must_use]
    pub const fn during(self, canary: Option<ProposalId>) -> Self {
        Self { canary, ..self }
    }

    /// Records the end points of the cascade latency. All other SLIs are computed from the summary.
    pub fn on_progress(&mut self, now: TimeUs, tally: &Tally) {
        let states = tally.trinary();
        if Milestone::is_reached_by(tally.ready.into(), states.enrolled()) {
            self.ready_at.get_or_insert(now);
        }
        if is_decided(&states) {
            self.decided_at.get_or_insert(now);
        }
    }

    /// Computes the outcome from the event's first summary, so responses after the deadline count
    /// as misses. Returns `None` if no agent was enrolled.
    pub fn outcome(self, now: TimeUs, tally: &Tally) -> Option<EventOutcome> {
        let states = without_failures(tally);
        let enrolled = states.enrolled();
        let decision = decide(&states, &QuorumRates::default(), 0).ok()?;
        let has_quorum = matches!(decision, QuorumDecision::Proceed { .. });
        let emulated = self.emulated.min(enrolled);

        let mut counts = Counts {
            quorum: Share::new(has_quorum, 1_u64),
            arrival: Share::new(tally.estimated, enrolled),
            emulated: Share::new(emulated, enrolled),
            predicted: Share::new(tally.predicted, tally.timed),
            conflicts: Share::new(
                states.conflict.saturating_add(conflicts_after_start(tally)),
                enrolled,
            ),
            ..Counts::default()
        };

        if self.is_prompt_cascade {
            // Programs prepare at once, and then wait out a safety margin, which is no latency.
            // Emulated agents time their work to end at T.
            let known_at = if self.has_programs || emulated < enrolled {
                self.ready_at.or(self.decided_at)
            } else {
                self.decided_at
            };
            // If all agents refuse, the summary comes at once. That must not count as a fast
            // cascade.
            let ended_at = if has_quorum {
                known_at.unwrap_or(now)
            } else {
                now.max(self.deadline)
            };
            counts
                .cascade_ms
                .add(millis(ended_at.since_us(self.sent_at)));
        }

        let errors = tally.errors.clone();
        let around_target = LastEvent {
            id: self.id,
            target: self.target,
            enrolled,
            emulated,
            errors,
        };
        Some(EventOutcome {
            counts,
            around_target,
            canary: self.canary,
        })
    }
}

/// Counts the agents that started and then reported a conflict, which the tally counts as starts. A
/// plain program can report a conflict only with its exit code.
fn conflicts_after_start(tally: &Tally) -> u64 {
    let started = tally
        .outcomes
        .iter()
        .filter(|outcome| outcome.has_started());
    let misses = started.filter_map(|outcome| outcome.miss.as_ref());
    misses
        .filter(|miss| miss.reason == MissReason::Conflict)
        .count() as u64
}

/// Returns the counts for the quorum. As in the event's report, an agent that started and then
/// failed is not ready.
fn without_failures(tally: &Tally) -> TrinaryCounts {
    let states = tally.trinary();
    let failed = tally
        .outcomes
        .iter()
        .filter(|outcome| outcome.has_started() && outcome.miss.is_some())
        .count() as u64;
    TrinaryCounts {
        ready: states.ready.saturating_sub(failed),
        transit: states.transit.saturating_add(failed),
        ..states
    }
}
