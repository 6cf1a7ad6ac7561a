//! The φ accrual failure detector (Hayashibara et al., 2004). A host's timeout adapts to its
//! observed heartbeat intervals.

use std::collections::VecDeque;

use mesh30k_types::time::TimeUs;

use crate::heartbeat::HEARTBEAT_INTERVAL_US;
use crate::registry::AGENT_OFFLINE_AFTER_US;

/// Number of heartbeat intervals kept.
const WINDOW: usize = 24;
/// The suspicion threshold φ = 8, expressed in standard deviations. A normally distributed interval
/// exceeds it with probability 10^-8.
const PHI_8_DEVIATIONS: f64 = 5.612;
/// Lower bound on the standard deviation. Without it, a host with very regular heartbeats would be
/// suspected after a single lost heartbeat.
const DEVIATION_MIN_US: f64 = 1e6;

#[derive(Clone, Debug)]
pub(super) struct AccrualDetector {
    last: TimeUs,
    intervals_us: VecDeque<f64>,
}

impl AccrualDetector {
    pub(super) const fn new(now: TimeUs) -> Self {
        Self {
            last: now,
            intervals_us: VecDeque::new(),
        }
    }

    pub(super) fn on_heartbeat(&mut self, now: TimeUs) {
        // Clamp to the regular interval. A host sends early heartbeats when its state changes, and
        // those would skew the estimate.
        self.intervals_us
            .push_front(now.since_us(self.last).max(HEARTBEAT_INTERVAL_US) as f64);
        self.intervals_us.truncate(WINDOW);
        self.last = now;
    }

    pub(super) fn suspects(&self, now: TimeUs) -> bool {
        let count = self.intervals_us.len().max(1) as f64;
        let mean_us =
            (self.intervals_us.iter().sum::<f64>() / count).max(HEARTBEAT_INTERVAL_US as f64);
        let variance = self
            .intervals_us
            .iter()
            .map(|us| (us - mean_us).powi(2))
            .sum::<f64>()
            / count;
        let timeout_us = mean_us + PHI_8_DEVIATIONS * variance.sqrt().max(DEVIATION_MIN_US);
        now.since_us(self.last) as f64 > timeout_us.min(AGENT_OFFLINE_AFTER_US as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lossy_link_gets_longer_timeout() {
        let timeout_s = |intervals_s: &[i64]| {
            let mut detector = AccrualDetector::new(TimeUs(0));
            let mut now = TimeUs(0);
            for interval_s in intervals_s {
                now = now.plus_us(interval_s * 1_000_000);
                detector.on_heartbeat(now);
            }
            (0..60)
                .find(|s| detector.suspects(now.plus_us(s * 1_000_000)))
                .unwrap()
        };
        assert_eq!(
            [&[][..], &[5, 1, 1, 5], &[5, 10, 5, 10], &[5, 600]].map(timeout_s),
            [11, 11, 22, 31]
        );
    }
}
