//! An action's contribution to the SLIs. Questions do not count, because nodes answer them without
//! any program.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_arrival_core::delay::ErrorHistogram;
use mesh30k_arrival_core::event::{Event, EventId, MissReason, Reach, Tally, Verb, is_decided};
use mesh30k_arrival_core::quorum::{QuorumDecision, QuorumRates, TrinaryCounts, decide};
use mesh30k_ledger::types::ProposalId;
use mesh30k_types::time::TimeUs;
use serde::{Deserialize, Serialize};

use super::counts::{Counts, Share, millis};

/// Lead time above which a cascade event counts as scheduled. Its duration is then not recorded as
/// latency, because the sender chose to wait.
const SCHEDULED_ABOVE_US: i64 = 5_000_000;

/// A coordinator's tracking state for one event, kept until the event's summary arrives.
#[derive(Clone, Copy, Debug)]
pub struct DispatchedEvent {
    id: EventId,
    sent_at: TimeUs,
    target: TimeUs,
    deadline: TimeUs,
    /// Number of selected agents in the sector that are emulated.
    emulated: u64,
    /// Whether the event is a cascade that has no reason to wait: it is not scheduled, has no
    /// minimum and selects no programs. Only such events measure cascade latency.
    is_prompt_cascade: bool,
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
        // Only an event that selects programs names its orchestrator. They may all be in other
        // sectors.
        let waits_for_agents = event.minimum > 0 || event.orchestrator.is_some();

        let dispatched = Self {
            id: event.id,
            sent_at,
            target: event.target,
            deadline: event.deadline,
            emulated: 0,
            is_prompt_cascade: event.kind == Verb::Act && !is_scheduled && !waits_for_agents,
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

    /// Records the time of the quorum decision, which is the end point of the cascade latency. All
    /// other SLIs are computed from the summary.
    pub fn on_progress(&mut self, now: TimeUs, tally: &Tally) {
        if self.decided_at.is_none() && is_decided(&tally.trinary()) {
            self.decided_at = Some(now);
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

        // The time that programs get to prepare is not the mesh's latency.
        if self.is_prompt_cascade && emulated == enrolled {
            // If all agents refuse, the summary comes at once. That must not count as a fast
            // cascade.
            let ended_at = if has_quorum {
                self.decided_at.unwrap_or(now)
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
