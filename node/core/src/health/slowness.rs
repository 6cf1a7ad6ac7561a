//! Sudden slowness: an agent that takes more than twice its own moving median, three reports in a row.

use std::collections::VecDeque;

/// Reports that make the median, and the fewest that do.
const WINDOW: usize = 16;
const HISTORY_MIN: usize = 6;
const SLOW_AFTER_REPORTS: u32 = 3;
/// After ten minutes it is sudden no more, and is learned as the agent's pace.
const USUAL_AFTER_REPORTS: u32 = 120;
/// Twice next to nothing is the scheduler's noise.
const RISE_MIN_US: u64 = 50_000;

#[derive(Clone, Debug, Default)]
pub(super) struct Slowness {
    usual_us: VecDeque<u64>,
    streak: u32,
}

impl Slowness {
    pub(super) fn observe(&mut self, delay_us: u64) {
        let mut sorted = Vec::from_iter(self.usual_us.iter().copied());
        sorted.sort_unstable();
        let median = sorted.get(sorted.len() / 2).filter(|_| sorted.len() >= HISTORY_MIN);
        let is_above = median.is_some_and(|us| delay_us > us.saturating_add(RISE_MIN_US.max(*us)));
        self.streak = if is_above { self.streak.saturating_add(1) } else { 0 };
        if !is_above || self.streak > USUAL_AFTER_REPORTS {
            self.usual_us.truncate(WINDOW - 1);
            self.usual_us.push_front(delay_us);
        }
    }

    pub(super) const fn is_slow(&self) -> bool {
        self.streak >= SLOW_AFTER_REPORTS
    }
}
