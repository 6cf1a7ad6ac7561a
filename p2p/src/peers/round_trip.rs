//! Round-trip time estimation, as in RFC 6298. Each answered ping is a sample.

use std::time::Duration;

/// The timeout of a path without a sample. It suits a round trip of 600 ms.
pub(crate) const UNMEASURED_TIMEOUT: Duration = Duration::from_secs(3);
/// Upper limit of the timeout. Without it, a peer could gain unlimited time by delaying its answers
/// to pings.
const TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// Linux waits at least this much longer than the round trip before it resends a segment.
const RETRANSMISSION_MARGIN_MIN: Duration = Duration::from_millis(200);
/// The request and its response may each lose a segment.
const RETRANSMISSIONS: u32 = 2;

/// The smoothed round-trip time to a peer, and its mean deviation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RoundTrip {
    pub(crate) smoothed: Duration,
    deviation: Duration,
}

impl RoundTrip {
    /// Returns the estimate after one more sample.
    pub(crate) fn updated(before: Option<Self>, sample: Duration) -> Self {
        let sample = sample.min(TIMEOUT_MAX);
        match before {
            None => Self {
                smoothed: sample,
                deviation: sample / 2,
            },
            Some(Self {
                smoothed,
                deviation,
            }) => Self {
                smoothed: (smoothed * 7 + sample) / 8,
                deviation: (deviation * 3 + smoothed.abs_diff(sample)) / 4,
            },
        }
    }

    /// Returns how long one exchange of small messages may take.
    pub(crate) fn timeout(self) -> Duration {
        let retransmission = self.smoothed + (self.deviation * 4).max(RETRANSMISSION_MARGIN_MIN);
        (self.smoothed + retransmission * RETRANSMISSIONS).min(TIMEOUT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeout_ms(samples_ms: &[u64]) -> u128 {
        let mut estimate = None;
        for sample_ms in samples_ms {
            estimate = Some(RoundTrip::updated(
                estimate,
                Duration::from_millis(*sample_ms),
            ));
        }
        estimate.unwrap().timeout().as_millis()
    }

    #[test]
    fn timeout_follows_distance_and_jitter_up_to_a_limit() {
        assert_eq!(timeout_ms(&[0]), 400);
        assert_eq!(timeout_ms(&[600]), 4_200);
        assert_eq!(timeout_ms(&[600; 20]), 2_200);
        assert!(
            timeout_ms(&[10, 10, 1_000]) > 2_000,
            "one sample shows a full queue"
        );
        assert_eq!(timeout_ms(&[u64::MAX; 2]), TIMEOUT_MAX.as_millis());
    }
}
