//! Dead agents: an agent sends and receives nothing for 10 minutes at a time.

use super::draw::{Draws, Label, window};

const WINDOW_US: i64 = 600_000_000;

/// Fraction of agents that are dead at any time.
pub(crate) const SHARE: f64 = 0.002;

/// Returns whether an agent is dead at `at_us`. `share` is the fraction of agents that are dead at
/// any time.
pub(crate) fn is_dead(draws: Draws, share: f64, at_us: i64) -> bool {
    // Give each agent's 10-minute windows a random phase, so that dead agents do not all recover at
    // once.
    let shift_us = (draws.bits(Label::Death, u64::MAX) % WINDOW_US as u64) as i64;
    share > 0.0 && draws.happens(Label::Death, window(at_us + shift_us, WINDOW_US), share)
}
