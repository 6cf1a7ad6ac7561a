//! Process pauses, as caused by garbage collection, a noisy neighbour or a suspended host. A paused
//! agent does nothing.

use super::draw::{Draws, Label, window};

/// In each minute, an agent pauses with probability `SHARE`. A pause lasts between `SHORTEST_US`
/// and `LONGEST_US`.
const WINDOW_US: i64 = 60_000_000;
const SHARE: f64 = 0.01;
const SHORTEST_US: f64 = 20_000.0;
const LONGEST_US: f64 = 300_000.0;

/// Returns the start and end of the pause in the minute that contains `at_us`, if there is one.
fn span_us(draws: Draws, at_us: i64) -> Option<(i64, i64)> {
    let sample = draws.unit(Label::Pause, window(at_us, WINDOW_US));
    if sample >= SHARE {
        return None;
    }
    let place = sample / SHARE;
    let length_us = SHORTEST_US + (LONGEST_US - SHORTEST_US) * (place * 16.0).fract();
    let begin_us =
        at_us - at_us.rem_euclid(WINDOW_US) + (place * (WINDOW_US as f64 - LONGEST_US)) as i64;
    Some((begin_us, begin_us + length_us as i64))
}

/// Returns the remaining length of the pause at `at_us`, or 0 if the agent is not paused.
pub(crate) fn rest_us(draws: Draws, at_us: i64) -> i64 {
    match span_us(draws, at_us) {
        Some((begin_us, end_us)) if (begin_us..end_us).contains(&at_us) => end_us - at_us,
        _ => 0,
    }
}

/// Returns the extra delay that a pause causes for a piece of work. The work starts at `at_us` and
/// normally takes `length_us`.
pub(crate) fn during_us(draws: Draws, at_us: i64, length_us: i64) -> i64 {
    match span_us(draws, at_us) {
        Some((begin_us, end_us)) if begin_us < at_us + length_us && at_us < end_us => {
            end_us - begin_us.max(at_us)
        }
        _ => 0,
    }
}
