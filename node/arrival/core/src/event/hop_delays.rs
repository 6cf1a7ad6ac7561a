//! Hop delay estimation: a sliding window of recent message delays between two adjacent levels of
//! the event tree.

use std::collections::VecDeque;

use mesh30k_types::time::{MeshTimeUs, round_us};

use crate::delay::{QuantileRing, quantile};

/// Maximum age of a sample. Delays can reach seconds while a mesh starts up. Without expiry, an
/// idle mesh would keep those samples for a long time, because it produces few new ones.
const WINDOW_US: i64 = 120_000_000;
/// Minimum number of samples kept, regardless of age.
const MIN_SAMPLES: usize = 8;
/// Delay assumed before the first sample. `TICK_US` is added to the high quantile to cover a late
/// timer.
const UNMEASURED_US: f64 = 10_000.0;
const TICK_US: f64 = 1_000.0;

/// The estimated network delay to a node one level down the event tree.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hop {
    /// Median delay. Forecasts use the median because an event is unlikely to see the worst delay
    /// on every hop.
    pub(super) usual_us: i64,
    /// A high quantile, used for deadlines.
    pub(super) long_us: i64,
}

/// Recent delay samples for one hop.
#[derive(Clone, Debug, Default)]
pub(super) struct HopDelays {
    ring: QuantileRing,
    at: VecDeque<MeshTimeUs>,
}

impl HopDelays {
    /// Records the delay of one message, in microseconds.
    pub(super) fn push(&mut self, now: MeshTimeUs, delay_us: f64) {
        if !self.ring.push(delay_us) {
            return;
        }
        self.at.push_back(now);
        while self.at.len() > self.ring.len() {
            self.at.pop_front();
        }
        while self.at.len() > MIN_SAMPLES
            && self
                .at
                .front()
                .is_some_and(|at| now.since_us(*at) > WINDOW_US)
        {
            self.ring.drop_oldest();
            self.at.pop_front();
        }
    }

    pub(super) fn hop(&self) -> Hop {
        Hop {
            usual_us: round_us(quantile(self.ring.sorted(), 0.5).unwrap_or(UNMEASURED_US)),
            long_us: round_us(self.long_us().unwrap_or(UNMEASURED_US) + TICK_US),
        }
    }

    /// Returns the 99.9th percentile in microseconds, or `None` without samples.
    fn long_us(&self) -> Option<f64> {
        quantile(self.ring.sorted(), 0.999)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn old_samples_expire_but_minimum_remains() {
        let mut delays = HopDelays::default();
        assert_eq!(delays.long_us(), None);
        for second in 0..70 {
            delays.push(
                MeshTimeUs(second * 1_000_000),
                if second < 65 { 4e6 } else { 1e4 },
            );
        }
        assert!(delays.long_us().unwrap() > 3.9e6);
        for turn in 1..=7 {
            delays.push(MeshTimeUs((70 + turn * 30) * 1_000_000), 2e4);
        }
        assert!(delays.long_us().unwrap() <= 2e4, "{delays:?}");
        assert_eq!(delays.ring.len(), MIN_SAMPLES);
        delays.push(MeshTimeUs(i64::MAX), 3e4);
        assert_eq!(
            (delays.ring.len(), delays.at.len()),
            (MIN_SAMPLES, MIN_SAMPLES)
        );
        assert!(delays.long_us().unwrap() > 2e4);
        delays.push(MeshTimeUs(i64::MAX), f64::NAN);
        assert_eq!(delays.at.len(), MIN_SAMPLES);
    }
}
