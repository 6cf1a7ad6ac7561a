//! What the rest of the node may want of the orchestrator.

use mesh30k_core::event::{DEFAULT_SURE_PPM, EventId, SignedEvent, Strategy};
use mesh30k_core::time::TimeUs;
use tokio::sync::oneshot;

use super::super::refusal::EventError;
use super::super::topology::Selection;
use mesh30k_api::events::PlanAnswer;

/// What is to be planned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlanAsk {
    pub strategy: Strategy,
    /// The share that is to arrive, parts per million.
    pub sure_ppm: u32,
    /// The wanted T; none for the earliest that can be kept.
    pub target: Option<TimeUs>,
    /// When that is too near, the earliest.
    pub at_best: bool,
    pub selection: Selection,
    /// Only so many of them, drawn with this seed.
    pub sample: Option<(u32, u64)>,
}

impl PlanAsk {
    /// The earliest instant for everybody but people.
    #[must_use]
    pub fn everybody(strategy: Strategy) -> Self {
        Self {
            strategy,
            sure_ppm: DEFAULT_SURE_PPM,
            target: None,
            at_best: false,
            selection: Selection::default(),
            sample: None,
        }
    }
}

/// What happens to an event that comes too late for a good hit rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// It is refused, with the earliest T that can be kept.
    InTime,
    /// It is started all the same; who is not reached in time is late or in TRANSIT.
    Anyway,
}

/// A question or an event, with whom to answer.
pub(in super::super) enum Ask {
    /// What could be done?
    Plan(PlanAsk, oneshot::Sender<Result<PlanAnswer, EventError>>),
    /// Do it.
    Start(Box<SignedEvent>, Admission, oneshot::Sender<Result<EventId, EventError>>),
}

impl Ask {
    pub(super) fn refuse(self, error: EventError) {
        match self {
            Self::Plan(_, answer) => drop(answer.send(Err(error))),
            Self::Start(_, _, answer) => drop(answer.send(Err(error))),
        }
    }
}
