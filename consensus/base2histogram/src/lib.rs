//! Log-linear histograms of `u64` values, for openraft.
//!
//! This crate replaces the published `base2histogram`, which keeps 25 MiB of tables in every
//! process. It implements only the API that openraft calls. See README.md.
//!
//! Each range between two consecutive powers of two is split into eight buckets of equal width. A
//! bucket's width is therefore at most 1/8 of any value in it, and its midpoint has a relative
//! error of at most 1/16. Memory use grows with the largest recorded value, up to 4 KB.

mod chart;

use std::fmt;
use std::marker::PhantomData;

pub use chart::AsciiChart;

/// Base-2 logarithm of the number of buckets per power of two.
const BUCKET_BITS: u32 = 3;
const BUCKETS: u64 = 1 << BUCKET_BITS;

/// A histogram of `u64` values. The type parameter `T` is unused and exists only for compatibility
/// with openraft.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    /// Number of values in each bucket. Trailing empty buckets are not stored.
    counts: Vec<u64>,
    total: u64,
    label: PhantomData<T>,
}

impl<T> Histogram<T> {
    /// Creates an empty histogram. It does not allocate until the first value is recorded.
    pub fn new() -> Self {
        Self {
            counts: Vec::new(),
            total: 0,
            label: PhantomData,
        }
    }

    /// Records a value once.
    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Records a value `times` times.
    pub fn record_n(&mut self, value: u64, times: u64) {
        if times == 0 {
            return;
        }
        let bucket = bucket_of(value);
        if self.counts.len() <= bucket {
            self.counts.resize(bucket + 1, 0);
        }
        if let Some(count) = self.counts.get_mut(bucket) {
            *count = count.saturating_add(times);
        }
        self.total = self.total.saturating_add(times);
    }

    /// Returns the number of recorded values.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns the standard percentiles. All are 0 if the histogram is empty.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats {
            samples: self.total,
            p0_1: self.at_permille(1),
            p1: self.at_permille(10),
            p5: self.at_permille(50),
            p10: self.at_permille(100),
            p50: self.at_permille(500),
            p90: self.at_permille(900),
            p99: self.at_permille(990),
            p99_9: self.at_permille(999),
        }
    }

    /// Returns the `permille / 1000` quantile (nearest rank), with a relative error of at most
    /// 1/16.
    fn at_permille(&self, permille: u64) -> u64 {
        let rank = (u128::from(self.total) * u128::from(permille)).div_ceil(1000);
        let mut seen = 0;
        for (bucket, count) in (0..).zip(&self.counts) {
            seen += u128::from(*count);
            if *count > 0 && seen >= rank {
                return middle_of(bucket);
            }
        }
        0
    }
}

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Self::new()
    }
}

/// Returns the bucket index of a value. Each value below 16 has its own bucket. For larger values,
/// the index is derived from the four leading bits (1000 to 1111) and the number of remaining bits.
fn bucket_of(value: u64) -> usize {
    let digits_after = value
        .checked_ilog2()
        .unwrap_or(0)
        .saturating_sub(BUCKET_BITS);
    // The result is at most 60 * 8 + 15, so the cast cannot truncate.
    (u64::from(digits_after) * BUCKETS + (value >> digits_after)) as usize
}

/// Returns the midpoint of a bucket, rounded down.
fn middle_of(bucket: u64) -> u64 {
    if bucket < 2 * BUCKETS {
        return bucket;
    }
    let digits_after = bucket / BUCKETS - 1;
    let first_digits = bucket % BUCKETS + BUCKETS;
    (first_digits << digits_after) + ((1 << digits_after) - 1) / 2
}

/// Percentiles of a histogram. For example, 5 % of the values are at most `p5`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PercentileStats {
    /// Number of recorded values.
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            samples,
            p0_1,
            p1,
            p5,
            p10,
            p50,
            p90,
            p99,
            p99_9,
        } = self;
        write!(
            f,
            "[samples: {samples}, P0.1: {p0_1}, P1: {p1}, P5: {p5}, P10: {p10}, "
        )?;
        write!(f, "P50: {p50}, P90: {p90}, P99: {p99}, P99.9: {p99_9}]")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Computes the exact percentile of a sorted slice.
    fn exact(sorted: &[u64], permille: usize) -> u64 {
        sorted[(sorted.len() * permille).div_ceil(1000) - 1]
    }

    proptest! {
        /// The generated values have uniformly distributed bit lengths, from 1 to 64.
        #[test]
        fn percentile_error_is_at_most_one_sixteenth(
            mut values in prop::collection::vec((any::<u64>(), 0..64_u32).prop_map(|(value, shift)| value >> shift), 1..3000),
        ) {
            let mut histogram = Histogram::<()>::new();
            for value in &values {
                histogram.record(*value);
            }
            values.sort_unstable();
            let stats = histogram.percentile_stats();
            prop_assert_eq!(stats.samples, values.len() as u64);
            let reported = [
                (1, stats.p0_1), (10, stats.p1), (50, stats.p5), (100, stats.p10),
                (500, stats.p50), (900, stats.p90), (990, stats.p99), (999, stats.p99_9),
            ];
            for (permille, reported) in reported {
                let exact = exact(&values, permille);
                prop_assert!(reported.abs_diff(exact) <= exact / 16, "{} permille: {} for {}", permille, reported, exact);
            }
        }
    }

    #[test]
    fn buckets_are_contiguous() {
        let firsts =
            (0..8).chain((0..=60).flat_map(|shift| (8..16_u64).map(move |digits| digits << shift)));
        for (bucket, first) in firsts.enumerate() {
            assert_eq!(bucket_of(first), bucket);
            assert!(first == 0 || bucket_of(first - 1) == bucket - 1);
        }
        assert_eq!(bucket_of(u64::MAX), 495);
        assert!((0..16).all(|value| middle_of(bucket_of(value) as u64) == value));
    }

    #[test]
    fn record_n_equals_repeated_record() {
        let mut at_once = Histogram::<()>::new();
        let mut one_by_one = Histogram::new();
        at_once.record_n(u64::MAX, 0);
        assert_eq!(at_once, one_by_one);
        assert_eq!(at_once.percentile_stats().p50, 0);
        at_once.record_n(300, 5);
        for _ in 0..5 {
            one_by_one.record(300);
        }
        assert_eq!(at_once, one_by_one);
    }

    #[test]
    fn counts_saturate() {
        let mut histogram = Histogram::<()>::new();
        histogram.record_n(7, u64::MAX);
        histogram.record_n(9, u64::MAX);
        assert_eq!(histogram.total(), u64::MAX);
        assert_eq!(histogram.percentile_stats().p99_9, 7);
    }
}
