//! The thread: waits for what comes or for the next instant, whichever is first.

use std::iter;
use std::time::Duration;

use bytes::Bytes;
use mesh30k_core::council::SeatId;
use mesh30k_core::event::EventId;
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::supervise::Running;
use tokio::sync::oneshot;

use super::convener::CouncilAsk;
use super::mailbox::{Nothing, Receiver};
use super::orchestrator::Ask;
use super::programs::Cue;
use super::router::{REFRESH_US, Router};

/// What may wait for the thread; beyond, new frames are dropped and counted.
pub(super) const INPUTS_MAX: usize = 8_192;
/// Inputs taken before timers are looked at again.
const BURST_MAX: usize = 64;

/// What comes from outside.
pub(super) enum Input {
    /// A frame of another node.
    Frame {
        from: NodeId,
        arrived_us: i64,
        frame: Bytes,
    },
    /// Something to be planned or started.
    Ask(Ask),
    /// An event to be called off.
    Cancel {
        event: EventId,
        answer: oneshot::Sender<bool>,
    },
    Council(CouncilAsk),
    /// What an attached program prepared; none when it failed.
    Answer {
        seat: SeatId,
        answer: Option<String>,
    },
    /// It wants to act at T.
    Cue {
        seat: SeatId,
        answer: oneshot::Sender<Option<Cue>>,
    },
    /// Something outside changed: look.
    Nudge,
    Stop,
}

/// Runs until told to stop or until nobody is left who could tell it anything.
pub(super) fn run(mut router: Router, inputs: &Receiver<Input>, running: &Running) {
    while !router.is_stopped() {
        running.panic_if_planted();
        router.work();
        let idle_us = router.idle_us().clamp(0, REFRESH_US);
        let idle = Duration::from_micros(u64::try_from(idle_us).unwrap_or(0));
        match inputs.receive(idle) {
            Ok(Input::Stop) | Err(Nothing::Closed) => return,
            Ok(input) => router.on_input(input),
            Err(Nothing::Yet) => continue,
        }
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
