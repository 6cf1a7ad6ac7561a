//! Sudden slowdown: from a given time, half of the agents take 1.5 times as long for their work.

use super::draw::{Draws, Label};

const SHARE: f64 = 0.5;
const FACTOR: f64 = 1.5;

/// Returns the multiplier for an agent's work time at `at_us`. The slowdown starts at `from_us`.
pub(crate) fn factor(draws: Draws, from_us: Option<i64>, at_us: i64) -> f64 {
    let has_come = from_us.is_some_and(|from| at_us >= from);
    if has_come && draws.happens(Label::Slowdown, 0, SHARE) {
        FACTOR
    } else {
        1.0
    }
}
