//! Projects the node's recent traffic and disk growth to a month. Sans-IO.

use std::collections::VecDeque;

use mesh30k_api::status::MonthlyUsage;
use mesh30k_ledger::types::TimeMs;

const MONTH_MS: u128 = 30 * 24 * 3_600_000;
/// Number of intervals that are kept. At one reading every 20 s, they span an hour.
const INTERVALS_MAX: usize = 180;
/// Minimum measured time for a projection, in ms.
const MEASURED_MIN_MS: u64 = 60_000;
/// The node was catching up if block time gained more than this on the clock in one interval, in
/// ms.
const CATCH_UP_MS: u64 = 10_000;

/// The node's counters at one time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UsageReading {
    pub(crate) monotonic: TimeMs,
    /// Time of the last final block.
    pub(super) block_time: TimeMs,
    pub(super) is_ready: bool,
    pub(super) traffic_bytes: u64,
    pub(super) growth_bytes: i64,
}

#[derive(Clone, Copy, Debug)]
struct Interval {
    elapsed_ms: u64,
    traffic_bytes: u64,
    growth_bytes: i64,
}

/// A sliding window of the intervals in which the node was in sync. Catching up is left out,
/// because it would inflate the projection.
#[derive(Debug, Default)]
pub(crate) struct UsageWindow {
    last: Option<UsageReading>,
    intervals: VecDeque<Interval>,
}

impl UsageWindow {
    pub(crate) fn record(&mut self, now: UsageReading) {
        let Some(before) = self.last.replace(now) else {
            return;
        };

        // Blocks that a node fetches to catch up are not its usual traffic.
        let elapsed_ms = now.monotonic.since_ms(before.monotonic);
        let was_catching_up =
            now.block_time.since_ms(before.block_time) > elapsed_ms.saturating_add(CATCH_UP_MS);
        if !before.is_ready || !now.is_ready || was_catching_up {
            return;
        }

        if self.intervals.len() >= INTERVALS_MAX {
            self.intervals.pop_front();
        }
        self.intervals.push_back(Interval {
            elapsed_ms,
            traffic_bytes: now.traffic_bytes.saturating_sub(before.traffic_bytes),
            growth_bytes: now.growth_bytes.saturating_sub(before.growth_bytes),
        });
    }

    /// Returns the projection, or `None` if the window is too short.
    pub(super) fn monthly(&self) -> Option<MonthlyUsage> {
        let elapsed_ms: u64 = self
            .intervals
            .iter()
            .map(|interval| interval.elapsed_ms)
            .sum();
        let traffic_bytes: u64 = self
            .intervals
            .iter()
            .map(|interval| interval.traffic_bytes)
            .sum();
        let growth_bytes: i64 = self
            .intervals
            .iter()
            .map(|interval| interval.growth_bytes)
            .sum();

        let per_month = |bytes: u64| {
            u64::try_from(u128::from(bytes) * MONTH_MS / u128::from(elapsed_ms)).unwrap_or(u64::MAX)
        };
        if elapsed_ms < MEASURED_MIN_MS {
            return None;
        }
        Some(MonthlyUsage {
            traffic_bytes: per_month(traffic_bytes),
            disk_growth_bytes: per_month(u64::try_from(growth_bytes).unwrap_or(0)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records `count` intervals of 20 s. In each, block time advances by `block_ms` and both
    /// counters by `bytes`.
    fn advance(window: &mut UsageWindow, count: usize, is_ready: bool, block_ms: u64, bytes: u32) {
        for _ in 0..count {
            let last = window.last.unwrap();
            window.record(UsageReading {
                monotonic: last.monotonic.plus_ms(20_000),
                block_time: last.block_time.plus_ms(block_ms),
                is_ready,
                traffic_bytes: last.traffic_bytes + u64::from(bytes),
                growth_bytes: last.growth_bytes + i64::from(bytes),
            });
        }
    }

    #[test]
    fn projection_ignores_catching_up_and_forgets_old_load() {
        let mut window = UsageWindow::default();
        let zero = TimeMs(0);
        let at = |bytes| {
            Some(MonthlyUsage {
                traffic_bytes: bytes,
                disk_growth_bytes: bytes,
            })
        };
        window.record(UsageReading {
            monotonic: zero,
            block_time: zero,
            is_ready: false,
            traffic_bytes: 0,
            growth_bytes: 0,
        });
        advance(&mut window, 5, false, 20_000, 9_000_000);
        advance(&mut window, 1, true, 20_000, 9_000_000);
        assert_eq!(window.monthly(), None);
        advance(&mut window, 3, true, 20_000, 20_000);
        // The machine wakes from an hour of sleep and catches up between two readings.
        advance(&mut window, 1, true, 3_600_000, 9_000_000);
        assert_eq!(window.monthly(), at(2_592_000_000), "1,000 bytes a second");
        advance(&mut window, INTERVALS_MAX, true, 20_000, 20);
        assert_eq!(window.monthly(), at(2_592_000));
    }
}
