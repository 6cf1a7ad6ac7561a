//! Requests from the rest of the node to the orchestrator.

use mesh30k_api::events::PlanAnswer;
use mesh30k_arrival_core::event::{DEFAULT_CONFIDENCE_PPM, EventId, SignedEvent, Strategy};
use mesh30k_types::time::TimeUs;
use tokio::sync::oneshot;

use super::super::refusal::EventError;
use super::super::topology::Selection;

/// Parameters for planning an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlanParams {
    pub strategy: Strategy,
    /// Fraction of agents that should release on time, in parts per million.
    pub confidence_ppm: u32,
    /// Requested target time, or `None` for the earliest feasible one.
    pub target: Option<TimeUs>,
    /// Whether to fall back to the earliest feasible time if `target` is too soon.
    pub at_best: bool,
    pub selection: Selection,
    /// Restricts the event to a random sample of the selection: sample size and seed.
    pub sample: Option<(u32, u64)>,
}

impl PlanParams {
    /// Creates parameters that select all non-human agents and the earliest feasible time.
    #[must_use]
    pub fn all_machines(strategy: Strategy) -> Self {
        Self {
            strategy,
            confidence_ppm: DEFAULT_CONFIDENCE_PPM,
            target: None,
            at_best: false,
            selection: Selection::default(),
            sample: None,
        }
    }
}

/// What to do if an event's lead time is insufficient.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Refuse the event and report the earliest feasible target time.
    InTime,
    /// Start the event anyway. Agents that are not reached in time count as late or in TRANSIT.
    Anyway,
}

/// A request to the orchestrator, with its reply channel.
pub(in super::super) enum OrchestratorRequest {
    /// Plans an event without starting it.
    Plan(PlanParams, oneshot::Sender<Result<PlanAnswer, EventError>>),
    /// Starts an event.
    Start(Box<SignedEvent>, Admission, oneshot::Sender<Result<EventId, EventError>>),
}

impl OrchestratorRequest {
    pub(super) fn refuse(self, error: EventError) {
        match self {
            Self::Plan(_, answer) => drop(answer.send(Err(error))),
            Self::Start(_, _, answer) => drop(answer.send(Err(error))),
        }
    }
}
