//! Shared benchmark helpers: timing, CPU and memory use, and latency statistics.
#![expect(clippy::disallowed_methods, reason = "benchmarks need the real clock")]

use std::time::{Duration, Instant};

use anyhow::Result;
use mesh30k_platform::process::{self, Memory};
use serde::Serialize;

/// Reads the monotonic clock.
pub fn now() -> Instant {
    Instant::now()
}

/// Busy-waits until `at`. Sleeping is too imprecise: the wake-up delay would exceed the measured
/// latencies.
pub fn spin_until(at: Instant) {
    while now() < at {
        std::hint::spin_loop();
    }
}

/// Returns the user and system CPU time of a process's running threads.
pub fn cpu_of(pid: u32) -> Result<Duration> {
    Ok(process::cpu_time_of_threads(pid)?)
}

/// Returns the resident set size of a process, in bytes.
pub fn rss_of(pid: u32) -> Result<u64> {
    Ok(process::memory_kib(pid, Memory::Resident)? << 10)
}

/// Returns the resident memory of a process that no file backs, in bytes.
pub fn anonymous_of(pid: u32) -> Result<u64> {
    Ok(process::memory_kib(pid, Memory::Anonymous)? << 10)
}

/// Summary statistics of a set of durations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct LatencyStats {
    /// Number of samples.
    pub count: u64,
    /// Median, in microseconds.
    pub p50_us: f64,
    /// 99th percentile (nearest rank), in microseconds.
    pub p99_us: f64,
    /// Maximum, in microseconds.
    pub max_us: f64,
}

impl LatencyStats {
    /// Computes the statistics. All fields are zero for empty input.
    pub fn of(mut taken: Vec<Duration>) -> Self {
        taken.sort_unstable();
        let rank = |percent: usize| {
            let at = (taken.len() * percent).div_ceil(100).saturating_sub(1);
            taken
                .get(at)
                .map_or(0.0, |duration| duration.as_nanos() as f64 / 1e3)
        };
        Self {
            count: taken.len() as u64,
            p50_us: rank(50),
            p99_us: rank(99),
            max_us: rank(100),
        }
    }
}

/// Returns the median: the upper middle value for an even count, and 0 for empty input.
pub fn median(mut samples: Vec<f64>) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples.get(samples.len() / 2).copied().unwrap_or(0.0)
}

/// A seeded random number generator (SplitMix64). It makes the benchmark data reproducible.
#[derive(Clone, Debug)]
pub struct SplitMix64(u64);

impl SplitMix64 {
    /// Creates a generator from a seed.
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns a random number below `bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (z ^ (z >> 31)).checked_rem(bound).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_percentiles_and_resource_usage() {
        let spread = LatencyStats::of((1..=200).rev().map(Duration::from_micros).collect());
        assert_eq!(
            (spread.count, spread.p50_us, spread.p99_us, spread.max_us),
            (200, 100.0, 198.0, 200.0)
        );
        assert_eq!(LatencyStats::of(Vec::new()), LatencyStats::default());
        assert_eq!(median(vec![3.0, 1.0, 2.0]), 2.0);
        let block = std::hint::black_box(vec![1_u8; 8 << 20]);
        assert!(rss_of(std::process::id()).unwrap() > block.len() as u64);
        // The loop waits for CPU time, because a busy machine may give this thread very little in a
        // fixed period.
        let target = process::cpu_time_of_this_thread() + Duration::from_millis(20);
        while process::cpu_time_of_this_thread() < target {}
        assert!(cpu_of(std::process::id()).unwrap() >= target);
        let mut numbers = SplitMix64::new(1);
        assert!((0..1_000).all(|_| numbers.below(7) < 7) && numbers.below(0) == 0);
    }
}
