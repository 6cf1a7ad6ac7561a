//! Counts of jobs and model calls, as heartbeats carry them.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_types::time::MeshTimeUs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The jobs or the model calls of some period.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct WorkCounts {
    /// Number that started on a host.
    pub started: u64,
    /// Number that ended with an error or a non-zero exit code.
    pub failed: u64,
    /// The sum of their waits on their hosts before they started, in milliseconds.
    pub waited_ms: u64,
}

/// An agent's running totals, which begin again when its node restarts.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct WorkTotals {
    /// The time at which counting started.
    pub since: MeshTimeUs,
    pub counts: WorkCounts,
}

impl WorkCounts {
    /// Adds `other`. Saturates on overflow.
    pub const fn merge(&mut self, other: Self) {
        self.started = self.started.saturating_add(other.started);
        self.failed = self.failed.saturating_add(other.failed);
        self.waited_ms = self.waited_ms.saturating_add(other.waited_ms);
    }

    /// Returns the mean wait in milliseconds, or `None` if nothing has started.
    pub const fn mean_wait_ms(&self) -> Option<u64> {
        self.waited_ms.checked_div(self.started)
    }

    pub(crate) const fn increase_since(self, before: Self) -> Self {
        Self {
            started: self.started.saturating_sub(before.started),
            failed: self.failed.saturating_sub(before.failed),
            waited_ms: self.waited_ms.saturating_sub(before.waited_ms),
        }
    }
}
