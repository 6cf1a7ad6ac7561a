//! Mergeable quantile sketch for durations.
//!
//! It keeps exact counts in logarithmic buckets, so merging sketches gives the same quantiles as
//! one sketch of all values.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Base-2 logarithm of the number of buckets per octave (a doubling of the value).
const SUB_BITS: u32 = 5;
const SUBS: u64 = 1 << SUB_BITS;
const PPM: u64 = 1_000_000;

/// Maximum relative error of a quantile, in ppm. The error is at most half a bucket width, and a
/// bucket width is at most 1/32 of the value.
pub const SKETCH_RELATIVE_ERROR_PPM: u32 = 15_625;

/// A histogram of durations (or any non-negative integers) with at most 1,920 logarithmic buckets.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize,
)]
pub struct LogSketch {
    buckets: BTreeMap<u16, u32>,
}

impl LogSketch {
    pub const fn new() -> Self {
        Self {
            buckets: BTreeMap::new(),
        }
    }

    /// Records one value.
    pub fn add(&mut self, value: u64) {
        let count = self.buckets.entry(bucket_of(value)).or_insert(0);
        *count = count.saturating_add(1);
    }

    /// Adds the counts of `other`. Associative and commutative.
    pub fn merge(&mut self, other: &Self) {
        for (bucket, n) in &other.buckets {
            let count = self.buckets.entry(*bucket).or_insert(0);
            *count = count.saturating_add(*n);
        }
    }

    /// Returns the number of recorded values.
    pub fn count(&self) -> u64 {
        self.buckets
            .values()
            .fold(0, |sum, n| sum.saturating_add(u64::from(*n)))
    }

    /// Returns the value at quantile `q_ppm` (nearest rank; 950,000 is p95), accurate to
    /// [`SKETCH_RELATIVE_ERROR_PPM`]. Returns `None` if the sketch is empty.
    pub fn quantile(&self, q_ppm: u32) -> Option<u64> {
        let wanted = u128::from(self.count())
            .saturating_mul(u128::from(q_ppm))
            .div_ceil(u128::from(PPM))
            .max(1);
        let mut seen = 0_u128;
        for (bucket, n) in &self.buckets {
            seen = seen.saturating_add(u128::from(*n));
            if seen >= wanted {
                return Some(middle_of(*bucket));
            }
        }
        self.buckets
            .last_key_value()
            .map(|(bucket, _)| middle_of(*bucket))
    }

    /// Returns `true` if all bucket indexes are in range and all counts are non-zero. Use this to
    /// validate sketches from peers.
    pub fn is_well_formed(&self) -> bool {
        self.buckets
            .last_key_value()
            .is_none_or(|(bucket, _)| *bucket <= bucket_of(u64::MAX))
            && self.buckets.values().all(|n| *n > 0)
    }
}

/// Returns the bucket index of a value. Values below 32 each have their own bucket. Above that,
/// each range between consecutive powers of two has 32 buckets.
pub(super) fn bucket_of(value: u64) -> u16 {
    let Some(shift) = value
        .checked_ilog2()
        .and_then(|log| log.checked_sub(SUB_BITS))
    else {
        return u16::try_from(value).unwrap_or(u16::MAX);
    };
    let octave = u64::from(shift).saturating_add(1).saturating_mul(SUBS);
    u16::try_from(octave.saturating_add((value >> shift) & (SUBS.saturating_sub(1))))
        .unwrap_or(u16::MAX)
}

/// Returns the midpoint of a bucket. This is the approximate inverse of [`bucket_of`].
pub(super) fn middle_of(bucket: u16) -> u64 {
    let bucket = u64::from(bucket);
    let Some(shift) = (bucket / SUBS)
        .checked_sub(1)
        .and_then(|octave| u32::try_from(octave).ok())
    else {
        return bucket;
    };
    let low = (SUBS | (bucket & SUBS.saturating_sub(1)))
        .checked_shl(shift)
        .unwrap_or(u64::MAX);
    let width = 1_u64.checked_shl(shift).unwrap_or(u64::MAX);
    low.saturating_add(width / 2)
}
