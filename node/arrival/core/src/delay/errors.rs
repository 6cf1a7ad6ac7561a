//! Mergeable histogram of release errors. A release error is the release time minus the target
//! time, so it is positive if the agent was late.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

/// Upper bucket edges for |error|, in microseconds, spaced roughly logarithmically.
///
/// 2, 5, 10, 50 and 250 ms are edges, so counts within those windows are exact. Larger errors go
/// into an overflow bucket.
pub const ERROR_EDGES_US: [i64; 32] = [
    50, 100, 200, 300, 500, 700, 1_000, 1_500, 2_000, 3_000, 4_000, 5_000, 6_000, 8_000, 10_000,
    12_000, 15_000, 20_000, 30_000, 40_000, 50_000, 70_000, 100_000, 150_000, 200_000, 250_000,
    500_000, 1_000_000, 2_000_000, 5_000_000, 10_000_000, 60_000_000,
];

/// Histogram of release errors. Positive bucket keys count late releases and negative keys count
/// early ones. No bucket has key zero.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct ErrorHistogram {
    counts: BTreeMap<i8, u32>,
}

impl ErrorHistogram {
    /// Creates an empty histogram.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records one error.
    pub fn record(&mut self, error_us: i64) {
        let slot = self.counts.entry(key(error_us)).or_default();
        *slot = slot.saturating_add(1);
    }

    /// Merges another histogram into this one. Ignores invalid bucket keys, which a peer could
    /// send.
    pub fn merge(&mut self, other: &Self) {
        for (key, count) in other.counts.iter().filter(|(key, _)| is_key(**key)) {
            let slot = self.counts.entry(*key).or_default();
            *slot = slot.saturating_add(*count);
        }
    }

    /// Returns the number of recorded errors.
    pub fn total(&self) -> u64 {
        self.counts.values().map(|c| u64::from(*c)).sum()
    }

    /// Returns the number of errors with a magnitude of at most `omega_us`. If `omega_us` is not a
    /// bucket edge, it is rounded down to one.
    pub fn within(&self, omega_us: i64) -> u64 {
        self.counts
            .iter()
            .filter(|(k, _)| upper_edge_us(**k).is_some_and(|e| e <= omega_us))
            .map(|(_, c)| u64::from(*c))
            .sum()
    }

    /// Returns the upper edge of the bucket that contains the median |error|, or `None` if the
    /// histogram is empty or the median is in the overflow bucket.
    pub fn median_abs_us(&self) -> Option<i64> {
        let half = self.total().div_ceil(2);
        if half == 0 {
            return None;
        }
        ERROR_EDGES_US
            .iter()
            .copied()
            .find(|edge| self.within(*edge) >= half)
    }

    /// Returns `(from, to, count)` for each non-empty bucket, from early to late. Edges are in
    /// microseconds relative to the target time. The overflow buckets have no outer edge.
    pub fn ranges(&self) -> impl Iterator<Item = (Option<i64>, Option<i64>, u32)> + '_ {
        self.counts.iter().map(|(key, count)| {
            let inner = upper_edge_us(key.saturating_sub(key.signum())).unwrap_or(0);
            let outer = upper_edge_us(*key);
            if *key < 0 {
                (
                    outer.map(i64::saturating_neg),
                    Some(inner.saturating_neg()),
                    *count,
                )
            } else {
                (Some(inner), outer, *count)
            }
        })
    }

    /// Returns the signed outer edge and the count of each bucket, from early to late. The overflow
    /// buckets have no edge.
    pub fn buckets(&self) -> impl Iterator<Item = (Option<i64>, u32)> + '_ {
        self.counts.iter().map(|(k, c)| {
            let edge = upper_edge_us(*k).map(|e| if *k < 0 { e.saturating_neg() } else { e });
            (edge, *c)
        })
    }
}

fn key(error_us: i64) -> i8 {
    let magnitude = error_us.saturating_abs();
    let position = ERROR_EDGES_US
        .iter()
        .position(|edge| magnitude <= *edge)
        .unwrap_or(ERROR_EDGES_US.len());
    let key = i8::try_from(position.saturating_add(1)).unwrap_or(i8::MAX);
    if error_us < 0 {
        key.saturating_neg()
    } else {
        key
    }
}

fn is_key(key: i8) -> bool {
    key != 0 && usize::from(key.unsigned_abs()) <= ERROR_EDGES_US.len().saturating_add(1)
}

fn upper_edge_us(key: i8) -> Option<i64> {
    ERROR_EDGES_US
        .get(usize::from(key.unsigned_abs()).checked_sub(1)?)
        .copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_lies_in_the_range_it_is_counted_in() {
        for error_us in [
            -70_000_000,
            -60_000_000,
            -10_001,
            -10_000,
            -51,
            -50,
            -1,
            0,
            1,
            50,
            51,
            9_999,
            70_000_000,
        ] {
            let mut errors = ErrorHistogram::new();
            errors.record(error_us);
            let ranges: Vec<_> = errors.ranges().collect();
            let [(from, to, 1)] = ranges[..] else {
                panic!("{ranges:?}")
            };
            assert!(
                from.is_none_or(|from| from <= error_us) && to.is_none_or(|to| error_us <= to),
                "{ranges:?}"
            );
            assert!(from.is_some() || to.is_some());
        }
        let mut errors = ErrorHistogram::new();
        for error_us in [40, -40, -9_000, 70_000_000] {
            errors.record(error_us);
        }
        let ranges: Vec<_> = errors.ranges().map(|(from, to, _)| (from, to)).collect();
        let edges = [(-10_000, -8_000), (-50, 0), (0, 50)].map(|(from, to)| (Some(from), Some(to)));
        assert_eq!(
            ranges,
            [edges.as_slice(), &[(Some(60_000_000), None)]].concat()
        );
    }
}
