//! Requests from the rest of the node to the orchestrator.

use mesh30k_api::events::{PlanAnswer, PlanRequest};
use mesh30k_arrival_core::event::{EventId, SignedEvent};
use tokio::sync::oneshot;

use super::super::directory::Directory;
use super::super::refusal::EventError;

/// Parameters for planning an event.
pub(crate) struct PlanParams {
    pub(crate) request: PlanRequest,
    pub(crate) directory: Directory,
    /// The seed of a random sample.
    pub(crate) seed: u64,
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
    Plan(
        Box<PlanParams>,
        oneshot::Sender<Result<PlanAnswer, EventError>>,
    ),
    /// Starts an event.
    Start(
        Box<SignedEvent>,
        Admission,
        oneshot::Sender<Result<EventId, EventError>>,
    ),
}

impl OrchestratorRequest {
    pub(super) fn refuse(self, error: EventError) {
        match self {
            Self::Plan(_, answer) => drop(answer.send(Err(error))),
            Self::Start(_, _, answer) => drop(answer.send(Err(error))),
        }
    }
}
