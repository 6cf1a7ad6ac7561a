//! Fuzz target for task requests and their results.

#[allow(dead_code, unreachable_pub, clippy::all)]
#[path = "../../../../node/tasks/src/refusal.rs"]
mod refusal;
#[allow(dead_code, unreachable_pub, clippy::all)]
#[path = "../../../../node/tasks/src/wire.rs"]
mod wire;

pub use wire::{REQUEST_BYTES_MAX, TaskAnswer, TaskCall, TaskModule, TaskRequest};

use crate::strict::{choose, strict};

/// Decodes a request or a response of the task lane.
pub fn task_wire(bytes: &[u8]) {
    let Some((kind, bytes)) = choose(bytes, 2) else { return };
    if kind == 0 {
        drop(strict::<TaskCall>(bytes, REQUEST_BYTES_MAX));
    } else {
        drop(strict::<TaskAnswer>(bytes, REQUEST_BYTES_MAX));
    }
}
