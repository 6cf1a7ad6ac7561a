//! A bounded time series with a fixed step, like an RRDtool archive.

use std::collections::BTreeMap;

use mesh30k_api::trends::TrendRange;
use mesh30k_ledger::types::TimeMs;
use serde::{Deserialize, Serialize};

const MINUTE_MS: u64 = 60_000;

/// The length and number of a range's steps. Steps are aligned to the Unix epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Steps {
    pub(super) step_ms: u64,
    count: u64,
}

impl Steps {
    pub(super) const fn of(range: TrendRange) -> Self {
        match range {
            TrendRange::Hour => Self {
                step_ms: MINUTE_MS,
                count: 60,
            },
            TrendRange::Day => Self {
                step_ms: 15 * MINUTE_MS,
                count: 96,
            },
            TrendRange::Week => Self {
                step_ms: 120 * MINUTE_MS,
                count: 84,
            },
        }
    }

    /// Returns the start of the range whose last step contains `now`.
    pub(super) const fn start(self, now: TimeMs) -> TimeMs {
        TimeMs((now.0 / self.step_ms).saturating_sub(self.count - 1) * self.step_ms)
    }
}

/// The sum and number of the samples in each step, by step number. A step without samples has no
/// entry.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Ring(BTreeMap<u64, (f64, u32)>);

impl Ring {
    /// Adds a sample. If the ring is full, it drops the step that is farthest from `now`. After the
    /// clock was set back, that step lies in the future.
    pub(super) fn record(&mut self, steps: Steps, now: TimeMs, value: f64) {
        let current = now.0 / steps.step_ms;
        let (sum, samples) = self.0.entry(current).or_default();
        *sum += value;
        *samples = samples.saturating_add(1);
        while self.0.len() as u64 > steps.count
            && let Some(farthest) = self
                .0
                .keys()
                .copied()
                .max_by_key(|step| step.abs_diff(current))
        {
            self.0.remove(&farthest);
        }
    }

    /// Returns the mean of each step of the range that ends at `now`, oldest first.
    pub(super) fn means(&self, steps: Steps, now: TimeMs) -> Vec<Option<f64>> {
        let first = steps.start(now).0 / steps.step_ms;
        let mean = |step: u64| {
            self.0
                .get(&step)
                .map(|(sum, samples)| sum / f64::from(*samples))
        };
        (first..first + steps.count).map(mean).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const STEPS: Steps = Steps {
        step_ms: 10,
        count: 5,
    };

    proptest! {
        #[test]
        fn means_match_a_full_log_and_gaps_are_empty(samples in vec((0..40_u64, 0..100_u32), 0..60), off_ms in 0..80_u64) {
            let mut ring = Ring::default();
            let mut now = TimeMs(1_000);
            let mut log = Vec::new();
            for (after_ms, value) in samples {
                now = now.plus_ms(after_ms);
                ring.record(STEPS, now, value.into());
                log.push((now.0, value));
            }
            let restarted: Ring = serde_json::from_str(&serde_json::to_string(&ring).unwrap()).unwrap();
            now = now.plus_ms(off_ms);
            let wanted = (0..5).map(|step| {
                let from = now.0 / 10 * 10 - 40 + step * 10;
                let within: Vec<u32> = log.iter().filter(|(at, _)| (from..from + 10).contains(at)).map(|it| it.1).collect();
                (!within.is_empty()).then(|| f64::from(within.iter().sum::<u32>()) / within.len() as f64)
            });
            prop_assert_eq!(restarted.means(STEPS, now), wanted.collect::<Vec<_>>());
        }

        #[test]
        fn clock_jumps_neither_grow_the_ring_nor_hide_new_samples(times in vec(prop_oneof![0..200_u64, any::<u64>()], 1..60)) {
            let mut ring = Ring::default();
            for now in times.into_iter().map(TimeMs) {
                ring.record(STEPS, now, 1.0);
                prop_assert!(ring.0.len() <= 5 && ring.means(STEPS, now).contains(&Some(1.0)));
            }
        }
    }
}
