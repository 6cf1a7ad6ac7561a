//! The work time of a call: the third term of an attached agent's impedance, beside the round trip
//! and the queue.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Calls that differ by less than this are equally fast, however short they are.
const NOISE_MS: u64 = 100;

/// How long one copy of an agent is expected to work on a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkTime {
    pub ms: u64,
    pub source: WorkSource,
    /// True if the copy may be clearly faster than `ms`, which only a call would show.
    pub is_uncertain: bool,
}

/// Where an expected work time comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WorkSource {
    /// The requester's own latest calls.
    Measured,
    /// The heartbeat of the agent's host.
    Reported,
    /// Nothing is known, so the copy counts as equal to the fastest.
    Assumed,
    /// Most of the requester's latest calls have failed, so the copy counts as the slowest.
    Failing,
}

impl WorkTime {
    /// Returns the time in an agent's heartbeat.
    pub const fn reported(ms: u64) -> Self {
        Self {
            ms,
            source: WorkSource::Reported,
            is_uncertain: false,
        }
    }
}

/// Returns by how much a call may take longer than one with `work_ms`, and still count as equally
/// fast. Work times vary more than round trips, and must not override price and carbon by chance.
pub(crate) const fn tolerance_ms(work_ms: u64) -> u64 {
    (work_ms / 2).saturating_add(NOISE_MS)
}

/// Returns whether `work_ms` exceeds `other_ms` by more than its [tolerance](tolerance_ms).
pub(crate) const fn is_clearly_slower(work_ms: u64, other_ms: u64) -> bool {
    work_ms > other_ms.saturating_add(tolerance_ms(other_ms))
}
