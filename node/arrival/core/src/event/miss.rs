//! Root-cause classification of releases outside the window. It needs ground truth, so only the
//! harness and the simulator use it.

use serde::{Deserialize, Serialize};

use super::spec::Strategy;

/// The reason why an enrolled agent did not release within the window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MissCause {
    /// The agent was armed after T because its lead time was too short.
    LeadTooShort,
    /// The cluster lead misjudged the agent's clock offset, usually because of path asymmetry. The
    /// agent therefore received a wrong release time.
    ClockError,
    /// The agent had the right release time, but its host woke late.
    WokenLate,
    /// The event used the throw strategy, and the actual latency differed from the predicted
    /// median.
    DelaySpread,
    /// The agent reported a conflict.
    Conflict,
    /// The agent never released: it was dead, frozen or unreachable.
    Silent,
}

/// Determines from ground truth why an agent missed the window. Returns `None` if the agent was on
/// time.
///
/// `armed_error_us` and `released_error_us` are measured in true time, relative to the target time.
/// `clock_error_us` is the error in the release time sent by the cluster lead, and is positive if
/// that time was late.
///
/// If the agent was armed in time, the cause is the clock error or the wake-up delay, whichever is
/// larger. If the clock error is unknown, the clock is assumed to be the cause.
pub fn miss_cause(
    strategy: Strategy,
    conflict: bool,
    armed_error_us: Option<i64>,
    (released_error_us, clock_error_us): (Option<i64>, Option<i64>),
    omega_us: i64,
) -> Option<MissCause> {
    let Some(error_us) = released_error_us else {
        return Some(if conflict {
            MissCause::Conflict
        } else {
            MissCause::Silent
        });
    };
    if error_us.saturating_abs() <= omega_us {
        return None;
    }

    Some(match strategy {
        Strategy::Throw | Strategy::AtOnce => MissCause::DelaySpread,
        Strategy::Hold if armed_error_us.is_some_and(|armed| armed > omega_us) => {
            MissCause::LeadTooShort
        }
        Strategy::Hold => {
            let woken_late_us =
                clock_error_us.map_or(0, |clock_us| error_us.saturating_sub(clock_us));
            let by_clock =
                clock_error_us.is_none_or(|clock_us| clock_us.saturating_abs() >= woken_late_us);
            if by_clock {
                MissCause::ClockError
            } else {
                MissCause::WokenLate
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn larger_of_clock_and_wakeup_error_is_cause() {
        let cause = |error_us, clock_us| {
            miss_cause(
                Strategy::Hold,
                false,
                Some(-500_000),
                (Some(error_us), clock_us),
                10_000,
            )
        };
        assert_eq!(cause(9_000, Some(0)), None);
        assert_eq!(cause(30_000, Some(29_000)), Some(MissCause::ClockError));
        assert_eq!(cause(30_000, Some(-1_000)), Some(MissCause::WokenLate));
        assert_eq!(cause(-30_000, Some(-31_000)), Some(MissCause::ClockError));
        assert_eq!(
            cause(30_000, None),
            Some(MissCause::ClockError),
            "the clock is the default cause"
        );
    }
}
