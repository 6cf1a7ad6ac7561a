//! Speed tests, which tell a slow snapshot source from a slow link.
//!
//! A minimum rate alone would restart every long download on a slow link. A node whose download
//! lags therefore times one chunk of another offer, and changes its source only if that is much
//! faster.

use mesh30k_consensus::finality::snapshot::MAX_CHUNK_BYTES;
use mesh30k_ledger::types::TimeMs;

use super::offers::STALL_MS;

/// Minimum time between two tests, in ms. Each costs up to one chunk of traffic.
const INTERVAL_MS: u64 = 120_000;
/// A new download must finish this many times sooner than the rest of the current one.
const SPEEDUP_MIN: u128 = 2;
/// Time that a download with an untrusted chunk list gets for each MiB of decoded entries, in ms.
const UNTRUSTED_MS_PER_MIB: u64 = 1_000;

/// Schedules and judges the speed tests of one download. All times are monotonic.
#[derive(Clone, Debug)]
pub struct SpeedTests {
    started: TimeMs,
    chunks: usize,
    count: usize,
    next_at: TimeMs,
    is_outpaced: bool,
}

impl SpeedTests {
    /// Creates the state of a download of `chunks` chunks that starts `now`.
    pub const fn new(now: TimeMs, chunks: usize) -> Self {
        Self {
            started: now,
            chunks,
            count: 0,
            next_at: now,
            is_outpaced: false,
        }
    }

    /// Returns the number of the test to start now, if any. The download lacks `missing` chunks,
    /// and is `lag_ms` behind its minimum rate.
    pub fn due(&mut self, now: TimeMs, missing: usize, lag_ms: u64) -> Option<usize> {
        if lag_ms < STALL_MS || missing == self.chunks || now < self.next_at {
            return None;
        }
        self.next_at = now.plus_ms(INTERVAL_MS);
        self.count = self.count.saturating_add(1);
        Some(self.count)
    }

    /// Records that a test has fetched `bytes` in `took_ms`. Their content does not matter, because
    /// they only show what this node's link can carry.
    pub fn on_result(&mut self, now: TimeMs, missing: usize, bytes: usize, took_ms: u64) {
        let kept = self.chunks.saturating_sub(missing).max(1) as u128;
        let rest_ms = u128::from(now.since_ms(self.started)) * missing as u128 / kept;
        let total_bytes = self.chunks as u128 * MAX_CHUNK_BYTES as u128;
        let restart_ms = (total_bytes * u128::from(took_ms.max(1))).checked_div(bytes as u128);
        self.is_outpaced |= restart_ms.is_some_and(|restart_ms| restart_ms * SPEEDUP_MIN < rest_ms);
    }

    /// Returns for how long the download counts as stalled, in ms. It has kept no chunk for
    /// `idle_ms`.
    pub fn stalled_ms(&self, idle_ms: u64, lag_ms: u64) -> u64 {
        if self.is_outpaced {
            idle_ms.max(lag_ms)
        } else if self.count > 0 {
            // A test takes half of a slow link.
            idle_ms / 2
        } else {
            idle_ms
        }
    }
}

/// Returns how far a download in a private mesh is behind a rate of 1 MiB of decoded entries per
/// second, in ms. Without a minimum rate, a forged chunk list could hold the node for hours with
/// one chunk before each stall timeout.
pub const fn untrusted_lag_ms(elapsed_ms: u64, memory_bytes: usize) -> u64 {
    let mib = (memory_bytes >> 20) as u64;
    elapsed_ms.saturating_sub(mib.saturating_mul(UNTRUSTED_MS_PER_MIB))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::chunk_plan::{ChunkOutcome, ChunkPlan};

    const CHUNKS: usize = 200;

    /// Returns the time at which a download stalls, in ms. A chunk takes `source_ms`, and a test
    /// delays it by `rival_ms`.
    fn stalls_at(source_ms: u64, rival_ms: u64, rival_bytes: usize) -> Option<u64> {
        let mut now = TimeMs(0);
        let mut plan = ChunkPlan::new(CHUNKS);
        let mut tests = SpeedTests::new(now, CHUNKS);
        plan.add_source('a');
        for chunk in 0..CHUNKS {
            plan.due(now);
            if tests.due(now, plan.missing(), plan.lag_ms(now)).is_some() {
                now = now.plus_ms(rival_ms);
                tests.on_result(now, plan.missing(), rival_bytes, rival_ms);
            }
            now = now.plus_ms(source_ms);
            if tests.stalled_ms(plan.idle_ms(now), plan.lag_ms(now)) >= STALL_MS {
                return Some(now.0);
            }
            plan.on_outcome('a', chunk, ChunkOutcome::Kept);
        }
        None
    }

    #[test]
    fn slow_link_finishes_without_a_restart() {
        // From 1.9 down to 0.3 Mbit/s.
        for chunk_ms in [4_400, 8_400, 17_000, 29_000] {
            assert_eq!(
                stalls_at(chunk_ms, chunk_ms, MAX_CHUNK_BYTES),
                None,
                "{chunk_ms} ms per chunk"
            );
        }
        for bytes in [0, 100] {
            assert_eq!(
                stalls_at(8_400, 1, bytes),
                None,
                "a quick answer of {bytes} bytes proves nothing"
            );
        }
    }

    #[test]
    fn trickling_source_is_left_on_a_fast_and_on_a_slow_link() {
        for link_ms in [100, 8_400] {
            assert!(
                stalls_at(29_000, link_ms, MAX_CHUNK_BYTES).is_some_and(|ms| ms < 100_000),
                "{link_ms} ms"
            );
        }
        assert_eq!(
            stalls_at(STALL_MS, 100, MAX_CHUNK_BYTES),
            Some(STALL_MS),
            "a silent source needs no test"
        );
    }

    #[test]
    fn trickled_chunks_of_any_size_count_as_lag() {
        for chunk_bytes in [100, 1 << 20] {
            assert!(
                untrusted_lag_ms(2 * 29_000, 2 * chunk_bytes) > 30_000,
                "{chunk_bytes} bytes"
            );
        }
        assert_eq!(untrusted_lag_ms(200_000, 200 << 20), 0, "a steady download");
    }
}
