//! Quiet periods. Around the target time, a host does nothing but release agents' results.
//!
//! On two cores, 100 processes all wake on time if they only release results. If each also does
//! 1 ms of other work, 80 % of them wake late. The host therefore defers all other work for a few
//! milliseconds.

use std::collections::BTreeSet;

/// A quiet period starts this long before the target time.
const BEFORE_US: i64 = 3_000;
/// Releases are expected until this long after the target time. This covers the clock error of
/// nearly every agent.
const AFTER_US: i64 = 12_000;
/// Maximum jitter before a node resumes normal work. Without jitter, all nodes on a machine would
/// resume at once and delay any remaining releases.
const RETURN_US: u64 = 80_000;
/// Maximum number of target times tracked. Further events use ordinary timers, without a quiet
/// period.
const TARGETS_MAX: usize = 64;

/// Schedules quiet periods. Times are wall-clock microseconds.
#[derive(Debug)]
pub(super) struct QuietSchedule {
    targets: BTreeSet<i64>,
    rest_until_us: i64,
    return_us: i64,
}

/// One quiet period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct QuietPeriod {
    /// Scheduled start of the period.
    pub(super) due_us: i64,
    /// Time by which nearly all results have been released.
    pub(super) released_us: i64,
    /// Time at which other work resumes.
    pub(super) end_us: i64,
}

impl QuietSchedule {
    /// Creates the schedule for the node with id `own`. The id determines the jitter, and
    /// consecutive ids get very different values.
    pub(super) fn new(own: u64) -> Self {
        let place = own.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
        let return_us = place.saturating_mul(RETURN_US) >> 32;
        Self {
            targets: BTreeSet::new(),
            rest_until_us: 0,
            return_us: i64::try_from(return_us).unwrap_or(0),
        }
    }

    /// Schedules a quiet period around `target_us`.
    pub(super) fn expect(&mut self, target_us: i64) {
        if self.targets.len() < TARGETS_MAX {
            self.targets.insert(target_us);
        }
    }

    /// Starts and returns the quiet period that is due at `now_us`, if any.
    ///
    /// A period is never extended. To prevent starvation, each period is followed by an equally
    /// long interval for other work, even if more events are due.
    pub(super) fn enter(&mut self, now_us: i64) -> Option<QuietPeriod> {
        while let Some(first) = self.targets.first().copied() {
            let released_us = first.saturating_add(AFTER_US);
            if released_us <= now_us || self.rest_until_us >= released_us {
                self.targets.pop_first();
                continue;
            }

            let due_us = first.saturating_sub(BEFORE_US).max(self.rest_until_us);
            if now_us < due_us {
                return None;
            }

            self.targets.pop_first();
            let end_us = released_us.saturating_add(self.return_us);
            self.rest_until_us = end_us.saturating_add(end_us.saturating_sub(now_us));
            return Some(QuietPeriod {
                due_us,
                released_us,
                end_us,
            });
        }
        None
    }

    /// Returns the start of the next quiet period.
    pub(super) fn next_us(&self) -> Option<i64> {
        self.targets
            .first()
            .map(|first| first.saturating_sub(BEFORE_US).max(self.rest_until_us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const T: i64 = 1_000_000;

    #[test]
    fn target_gets_one_quiet_period() {
        let mut quiet = QuietSchedule::new(1);
        quiet.expect(T);
        quiet.expect(T);
        assert_eq!(quiet.next_us(), Some(T - BEFORE_US));
        assert_eq!(quiet.enter(T - BEFORE_US - 1), None);
        let spell = quiet.enter(T - BEFORE_US).unwrap();
        assert_eq!(
            (spell.due_us, spell.released_us),
            (T - BEFORE_US, T + AFTER_US)
        );
        assert!((0..RETURN_US as i64).contains(&(spell.end_us - spell.released_us)));
        assert_eq!((quiet.enter(T), quiet.next_us()), (None, None));
    }

    #[test]
    fn nodes_resume_at_staggered_times() {
        let mut returns: Vec<i64> = (0..100)
            .map(|own| QuietSchedule::new(own).return_us)
            .collect();
        returns.sort_unstable();
        assert!(
            returns
                .windows(2)
                .all(|pair| (300..2_500).contains(&(pair[1] - pair[0]))),
            "{returns:?}"
        );
    }

    #[test]
    fn past_target_starts_no_quiet_period() {
        let mut quiet = QuietSchedule::new(1);
        quiet.expect(T);
        assert_eq!(quiet.enter(T + AFTER_US), None);
        assert_eq!(quiet.next_us(), None);
    }

    #[test]
    fn target_flood_leaves_half_time_for_work() {
        for own in 0..10 {
            let mut quiet = QuietSchedule::new(own);
            let mut now_us = T;
            let mut still_us = 0;
            let mut longest_us = 0;
            while now_us < T + 3_000_000 {
                quiet.expect(now_us + 5_000);
                match quiet.enter(now_us) {
                    Some(QuietPeriod { end_us, .. }) => {
                        still_us += end_us - now_us;
                        longest_us = longest_us.max(end_us - now_us);
                        now_us = end_us;
                    }
                    None => now_us += 500,
                }
            }
            assert!(still_us <= 1_500_000 + longest_us, "{still_us}");
            assert!(still_us > 0);
        }
    }
}
