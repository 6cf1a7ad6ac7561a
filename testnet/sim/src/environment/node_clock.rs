//! Clock error model for the orchestrator, coordinators and cluster leads. They use a cloud
//! provider's time service, whose error is a few tenths of a millisecond. Dishonest nodes add a
//! large offset.

use super::draw::{Draws, Label};

/// Standard deviation of the time service's error.
const SIGMA_US: f64 = 300.0;
const LARGEST_US: f64 = 1_500.0;
/// Fraction of cluster leads that are dishonest. Their clocks are off by `LIE_US`.
pub(crate) const DISHONEST_SHARE: f64 = 0.1;
pub(crate) const LIE_US: i64 = 200_000;

/// Returns the constant error of a node's mesh time.
pub(crate) fn error_us(draws: Draws) -> i64 {
    (SIGMA_US * draws.normal(Label::NodeClock, 0)).clamp(-LARGEST_US, LARGEST_US) as i64
}

/// Returns the offset that a dishonest cluster lead adds to its time, or 0 for an honest one.
pub(crate) fn lie_us(draws: Draws) -> i64 {
    let sample = draws.unit(Label::Liar, 0);
    match sample < DISHONEST_SHARE {
        true if sample < DISHONEST_SHARE / 2.0 => -LIE_US,
        true => LIE_US,
        false => 0,
    }
}
