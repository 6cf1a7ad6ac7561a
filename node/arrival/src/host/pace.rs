//! Timer coalescing around the target time T.

/// Threshold for detecting CPU contention. A timer that fires later than this suggests that many
/// processes are waking at once.
const CONTENTION_US: i64 = 1_000;

/// The host's wake-up policy around the target time.
///
/// Without CPU contention, the host wakes whenever an agent is due, but at most once per
/// millisecond. After a late wake-up, it assumes contention and batches releases to wake less
/// often. A batch spans at most 2 ms and is released when its last agent is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WakePolicy {
    /// All wake-ups so far were on time.
    Uncontended,
    /// A wake-up was late. The host does not return to `Uncontended` during this quiet period.
    Contended,
    /// Nearly all results have been released, so the remaining timers need less precision.
    Late,
}

impl WakePolicy {
    /// Returns the policy after a wake-up that was scheduled for `due_us` and happened at `now_us`.
    pub(super) const fn woken(self, due_us: i64, now_us: i64) -> Self {
        match self {
            Self::Uncontended if now_us.saturating_sub(due_us) > CONTENTION_US => Self::Contended,
            pace => pace,
        }
    }

    /// Returns the coalescing window. All timers due within this window share one wake-up.
    pub(super) const fn together_us(self) -> i64 {
        match self {
            Self::Uncontended => 0,
            Self::Contended => 2_000,
            Self::Late => 10_000,
        }
    }

    /// Returns the minimum interval between wake-ups.
    pub(super) const fn apart_us(self) -> i64 {
        match self {
            Self::Uncontended => 1_000,
            Self::Contended | Self::Late => self.together_us(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const T: i64 = 1_000_000;

    #[test]
    fn late_wakeup_reduces_wakeup_rate() {
        let alone = WakePolicy::Uncontended.woken(T, T + CONTENTION_US);
        assert_eq!(
            (alone, alone.together_us(), alone.apart_us()),
            (WakePolicy::Uncontended, 0, 1_000)
        );
        let crowded = alone.woken(T, T + CONTENTION_US + 1);
        assert_eq!((crowded.together_us(), crowded.apart_us()), (2_000, 2_000));
        assert_eq!(
            (crowded.woken(T, T), WakePolicy::Late.woken(T, T + 50_000)),
            (WakePolicy::Contended, WakePolicy::Late)
        );
    }
}
