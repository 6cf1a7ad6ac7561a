//! An event's contribution to the SLIs.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_arrival_core::delay::ErrorHistogram;
use mesh30k_arrival_core::event::{Event, EventId, Reach, Strategy, Tally, Verb, is_decided};
use mesh30k_arrival_core::quorum::{QuorumDecision, QuorumRates, decide};
use mesh30k_ledger::types::ProposalId;
use mesh30k_types::time::TimeUs;
use serde::{Deserialize, Serialize};

use super::counts::{Counts, Share, millis};

/// Lead time above which a cascade event counts as scheduled. Its duration is then not recorded as latency, because the
/// sender chose to wait.
const SCHEDULED_ABOVE_US: i64 = 5_000_000;

/// A coordinator's tracking state for one event, kept until the event's summary arrives.
#[derive(Clone, Copy, Debug)]
pub struct DispatchedEvent {
    id: EventId,
    sent_at: TimeUs,
    /// The target time. `None` unless the strategy is hold, because no other strategy promises an arrival window.
    target: Option<TimeUs>,
    is_cascade: bool,
    /// Time at which a progress report first showed that the quorum was decided.
    decided_at: Option<TimeUs>,
    canary: Option<ProposalId>,
}

/// The SLI counts that one event produced in a sector.
#[derive(Clone, Debug)]
pub struct EventOutcome {
    pub(super) counts: Counts,
    pub(super) around_target: Option<LastEvent>,
    /// The proposal whose canary was being measured when the event was dispatched.
    pub(super) canary: Option<ProposalId>,
}

/// Arrival errors of the most recent event that used the hold strategy.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct LastEvent {
    pub id: EventId,
    pub target: TimeUs,
    pub enrolled: u64,
    pub errors: ErrorHistogram,
}

impl DispatchedEvent {
    /// Starts tracking an event. `sent_at` is the time at which the orchestrator sent it. Returns `None` if the event
    /// is not delivered to individual agents.
    #[must_use]
    pub fn new(event: &Event, sent_at: TimeUs) -> Option<Self> {
        let target = (event.strategy == Strategy::Hold).then_some(event.target);
        let is_cascade = event.kind == Verb::Act && event.target.since_us(sent_at) <= SCHEDULED_ABOVE_US;
        let dispatched = Self { id: event.id, sent_at, target, is_cascade, decided_at: None, canary: None };
        (event.reach == Reach::Agents).then_some(dispatched)
    }

    /// Makes the event also count towards the measurement of a proposal's canary.
    #[must_use]
    pub const fn during(self, canary: Option<ProposalId>) -> Self {
        Self { canary, ..self }
    }

    /// Records the time of the quorum decision, which is the end point of the cascade latency. All other SLIs are
    /// computed from the summary.
    pub fn on_progress(&mut self, now: TimeUs, tally: &Tally) {
        if self.decided_at.is_none() && is_decided(&tally.trinary()) {
            self.decided_at = Some(now);
        }
    }

    /// Computes the outcome from the event's first summary, so responses after the deadline count as misses. Returns
    /// `None` if no agent was enrolled.
    #[must_use]
    pub fn outcome(self, now: TimeUs, tally: &Tally) -> Option<EventOutcome> {
        let states = tally.trinary();
        let enrolled = states.enrolled();
        let decision = decide(&states, &QuorumRates::default(), 0).ok()?;
        let mut counts = Counts {
            quorum: Share::new(matches!(decision, QuorumDecision::Proceed { .. }), 1_u64),
            arrival: self.target.map(|_| Share::new(tally.estimated, enrolled)).unwrap_or_default(),
            predicted: Share::new(tally.predicted, tally.timed),
            conflicts: Share::new(states.conflict, enrolled),
            ..Counts::default()
        };
        if self.is_cascade {
            counts.cascade_ms.add(millis(self.decided_at.unwrap_or(now).since_us(self.sent_at)));
        }
        let around = |target| LastEvent { id: self.id, target, enrolled, errors: tally.errors.clone() };
        Some(EventOutcome { counts, around_target: self.target.map(around), canary: self.canary })
    }
}
