//! Plausibility check for timestamps reported by an agent.
//!
//! A reported time must lie between the moment when the cluster lead sent its request and the
//! moment when it received the report.

use mesh30k_types::time::{LocalTimeUs, MeshTimeUs, round_us};

use super::link::ClockEstimate;

/// Maximum distance of a timestamp from the send-receive interval, in microseconds. A recent clock
/// step can explain a smaller distance. A larger one counts as dishonest.
pub const MAX_OUTSIDE_US: i64 = 1_000_000;

/// Returns how far `claimed` lies outside the interval from `sent` to `received`, in microseconds,
/// or zero if it lies inside.
///
/// `claimed` is on the agent's clock. The interval is first widened by the error bound of `clock`.
pub fn outside_bracket_us(
    clock: &ClockEstimate,
    sent: MeshTimeUs,
    claimed: LocalTimeUs,
    received: MeshTimeUs,
) -> i64 {
    let at = clock.to_mesh(claimed);
    let reach_us = round_us(clock.bound_us.max(0.0));
    let before_us = sent.since_us(at).saturating_sub(reach_us);
    let after_us = at.since_us(received).saturating_sub(reach_us);
    before_us.max(after_us).max(0)
}

/// Converts `claimed` to mesh time and clamps it to the interval from `sent` to `received`.
pub fn bracketed(
    clock: &ClockEstimate,
    sent: MeshTimeUs,
    claimed: LocalTimeUs,
    received: MeshTimeUs,
) -> MeshTimeUs {
    clock.to_mesh(claimed).min(received).max(sent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_are_limited_to_send_receive_interval() {
        let at = MeshTimeUs(0);
        let clock = ClockEstimate {
            offset_us: 100_000.0,
            skew_ppm: 0.0,
            at,
            sigma_us: 0.0,
            bound_us: 2_000.0,
            delay_min_us: 4_000.0,
            samples: 9,
        };
        let sent = MeshTimeUs(1_000_000);
        let received = MeshTimeUs(1_050_000);
        let outside = |local| outside_bracket_us(&clock, sent, LocalTimeUs(local), received);
        assert_eq!([1_098_000, 1_120_000, 1_152_000].map(outside), [0, 0, 0]);
        assert_eq!([1_092_000, 1_158_000].map(outside), [6_000, 6_000]);
        assert!(outside(i64::MIN) > MAX_OUTSIDE_US && outside(i64::MAX) > MAX_OUTSIDE_US);
        for claimed in [i64::MIN, 0, 1_120_000, i64::MAX] {
            let at = bracketed(&clock, sent, LocalTimeUs(claimed), received);
            assert!((sent..=received).contains(&at));
        }
    }
}
