//! Stalled cluster leads: a cluster lead does nothing for two seconds while its messages queue up.

use super::draw::{Draws, Label, window};

pub(crate) const LENGTH_US: i64 = 2_000_000;
/// In each 10-minute window, a cluster lead stalls once with probability `SHARE`.
const WINDOW_US: i64 = 600_000_000;
pub(crate) const SHARE: f64 = 0.08;

/// Returns the end of the stall if the cluster lead is stalled at `at_us`.
pub(crate) fn end_us(draws: Draws, share: f64, at_us: i64) -> Option<i64> {
    let sample = draws.unit(Label::LeadStall, window(at_us, WINDOW_US));
    if sample >= share {
        return None;
    }
    let begin_us = at_us - at_us.rem_euclid(WINDOW_US)
        + (sample / share * (WINDOW_US - LENGTH_US) as f64) as i64;
    let end_us = begin_us + LENGTH_US;
    (begin_us..end_us).contains(&at_us).then_some(end_us)
}
