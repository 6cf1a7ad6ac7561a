//! The arrival thread's event loop: waits for the next input or timer.

use std::iter;
use std::time::Duration;

use bytes::Bytes;
use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::budget::BudgetPermit;
use mesh30k_runtime::supervise::Running;
use tokio::sync::oneshot;

use super::host::SubscriberInput;
use super::mailbox::{Receiver, RecvError};
use super::orchestrator::OrchestratorRequest;
use super::router::{REFRESH_US, Router};

/// Capacity of the input queue. When it is full, new frames are dropped and counted.
pub(super) const INPUTS_MAX: usize = 8_192;
/// Maximum number of inputs handled before the timers are checked again.
const BURST_MAX: usize = 64;

/// An input to the arrival thread.
pub(super) enum Input {
    /// A frame from another node.
    Frame {
        from: NodeId,
        arrived_us: i64,
        frame: Bytes,
        permit: BudgetPermit,
    },
    /// A request to plan or start an event.
    OrchestratorRequest(OrchestratorRequest),
    /// A request to cancel an event.
    Cancel {
        event: EventId,
        answer: oneshot::Sender<bool>,
    },
    Subscriber(SubscriberInput),
    /// External state has changed and should be reloaded.
    Nudge,
    Stop,
}

/// Runs the event loop until a stop is requested or the input channel closes.
pub(super) fn run(mut router: Router, inputs: &Receiver<Input>, running: &Running) {
    while !router.is_stopped() {
        running.panic_if_injected();
        router.work();

        // Sleep until the next timer, unless an input arrives first.
        let idle_us = router.idle_us().clamp(0, REFRESH_US);
        let idle = Duration::from_micros(u64::try_from(idle_us).unwrap_or(0));
        match inputs.receive(idle) {
            Ok(Input::Stop) | Err(RecvError::Closed) => return,
            Ok(input) => router.on_input(input),
            Err(RecvError::Empty) => continue,
        }

        // Drain a burst of inputs before the timers run again, but stop for a quiet period.
        for input in iter::from_fn(|| inputs.try_receive()).take(BURST_MAX) {
            if matches!(input, Input::Stop) {
                return;
            }
            router.on_input(input);
            if router.is_quiet_due() {
                break;
            }
        }
    }
}
