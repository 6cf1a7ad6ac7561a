//! Raw SLI counts for one period.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::registry::LogSketch;
use crate::work::WorkCounts;

/// A ratio, stored as numerator and denominator so that it can be summed exactly.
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
)]
pub struct Share {
    pub part: u64,
    pub whole: u64,
}

impl Share {
    /// Creates the ratio `part` / `whole`.
    pub fn new(part: impl Into<u64>, whole: impl Into<u64>) -> Self {
        Self {
            part: part.into(),
            whole: whole.into(),
        }
    }

    fn merge(&mut self, other: Self) {
        self.part = self.part.saturating_add(other.part.min(other.whole));
        self.whole = self.whole.saturating_add(other.whole);
    }
}

/// The raw counts behind each [`super::Sli`], and those of the sector's work.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct Counts {
    pub quorum: Share,
    pub arrival: Share,
    /// The emulated agents among those that actions selected.
    pub emulated: Share,
    pub predicted: Share,
    pub conflicts: Share,
    /// Measured in agent-milliseconds.
    pub availability: Share,
    pub cascade_ms: LogSketch,
    pub host_recovery_ms: LogSketch,
    pub sector_recovery_ms: LogSketch,
    #[serde(default)]
    pub jobs: WorkCounts,
    #[serde(default)]
    pub model_calls: WorkCounts,
}

impl Counts {
    /// Merges `other`, which may come from a peer. Caps impossible ratios and ignores malformed
    /// sketches.
    pub fn merge(&mut self, other: &Self) {
        self.quorum.merge(other.quorum);
        self.arrival.merge(other.arrival);
        self.emulated.merge(other.emulated);
        self.predicted.merge(other.predicted);
        self.conflicts.merge(other.conflicts);
        self.availability.merge(other.availability);
        self.jobs.merge(other.jobs);
        self.model_calls.merge(other.model_calls);

        for (own, theirs) in [
            (&mut self.cascade_ms, &other.cascade_ms),
            (&mut self.host_recovery_ms, &other.host_recovery_ms),
            (&mut self.sector_recovery_ms, &other.sector_recovery_ms),
        ] {
            if theirs.is_well_formed() {
                own.merge(theirs);
            }
        }
    }
}

/// Converts a duration to whole milliseconds. A negative duration gives zero.
pub(super) const fn millis(span_us: i64) -> u64 {
    if span_us < 0 {
        0
    } else {
        span_us.unsigned_abs() / 1_000
    }
}
