//! What an event adds to the figures.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use super::counts::{Counts, Share, millis};
use crate::delay::ErrorHistogram;
use crate::event::{Event, EventId, Reach, Strategy, Tally, Verb};
use crate::quorum::{QuorumDecision, QuorumRates, decide};
use crate::time::TimeUs;

/// A delay was foretold when it was so near to the median that its lead expected.
pub const FORETOLD_WITHIN_US: f64 = 50_000.0;
/// A cascade with a longer lead was scheduled: how long it took is its origin's wish.
const SCHEDULED_ABOVE_US: i64 = 5_000_000;

/// What a coordinator remembers of an event until its summary.
#[derive(Clone, Copy, Debug)]
pub struct DispatchedEvent {
    id: EventId,
    sent_at: TimeUs,
    /// None unless it is held: no other strategy promises the window.
    target: Option<TimeUs>,
    is_cascade: bool,
}

/// What came of an event in a sector.
#[derive(Clone, Debug)]
pub struct EventOutcome {
    pub(super) counts: Counts,
    pub(super) around_target: Option<LastEvent>,
}

/// How a held event arrived.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct LastEvent {
    pub id: EventId,
    pub target: TimeUs,
    pub enrolled: u64,
    pub errors: ErrorHistogram,
}

impl DispatchedEvent {
    /// An event that its orchestrator sent at `sent_at`; none of one that ends above the agents.
    #[must_use]
    pub fn new(event: &Event, sent_at: TimeUs) -> Option<Self> {
        let target = (event.strategy == Strategy::Hold).then_some(event.target);
        let is_cascade = event.kind == Verb::Act && event.target.since_us(sent_at) <= SCHEDULED_ABOVE_US;
        (event.reach == Reach::Agents).then_some(Self { id: event.id, sent_at, target, is_cascade })
    }

    /// By its first summary: who answers after the deadline has missed it. None where nobody was meant.
    #[must_use]
    pub fn outcome(self, now: TimeUs, tally: &Tally) -> Option<EventOutcome> {
        let states = tally.trinary();
        let (enrolled, decision) = (states.enrolled(), decide(&states, &QuorumRates::default(), 0).ok()?);
        let mut counts = Counts {
            quorum: Share::new(matches!(decision, QuorumDecision::Proceed { .. }), 1_u64),
            arrival: self.target.map(|_| Share::new(tally.estimated, enrolled)).unwrap_or_default(),
            foretold: Share::new(tally.foretold, tally.timed),
            conflicts: Share::new(states.conflict, enrolled),
            ..Counts::default()
        };
        if self.is_cascade {
            counts.cascade_ms.add(millis(now.since_us(self.sent_at)));
        }
        let around = |target| LastEvent { id: self.id, target, enrolled, errors: tally.errors.clone() };
        Some(EventOutcome { counts, around_target: self.target.map(around) })
    }
}
