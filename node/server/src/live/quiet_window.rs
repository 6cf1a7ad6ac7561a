//! Quiet window: the live stream pauses around an event's target time T, so that it does not
//! compete with the agents for CPU time. Sans-IO.

use mesh30k_types::time::TimeUs;

/// Time before the target time T at which the quiet window starts, in microseconds.
const BEFORE_US: i64 = 2_000_000;
pub(super) const AFTER_US: i64 = 500_000;
/// Maximum time for which back-to-back events can pause the stream. After that, the quiet window
/// shrinks to `NEAREST_US` on each side of the target time T.
const LONGEST_US: i64 = 4_000_000;
const NEAREST_US: i64 = 200_000;

/// Returns the remaining pause, in microseconds, if `now` is in the quiet window of any target time
/// in `targets`. `composed` is the time of the last stream update.
pub(super) fn wait_us(now: TimeUs, composed: TimeUs, targets: &[TimeUs]) -> Option<i64> {
    let remaining_pause_us = LONGEST_US.saturating_sub(now.since_us(composed));
    let (before_us, after_us) = if remaining_pause_us > 0 {
        (BEFORE_US, AFTER_US)
    } else {
        (NEAREST_US, NEAREST_US)
    };
    let left_us = targets.iter().map(|target| target.since_us(now));
    let in_window_us = left_us.filter(|left_us| *left_us > -after_us && *left_us <= before_us);
    let end_us = in_window_us.max()?.saturating_add(after_us);
    Some(if remaining_pause_us > 0 {
        end_us.min(remaining_pause_us)
    } else {
        end_us
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const T: TimeUs = TimeUs(100_000_000);

    fn wait(now_us: i64, composed_us: i64, targets: &[TimeUs]) -> Option<i64> {
        wait_us(T.plus_us(now_us), T.plus_us(composed_us), targets)
    }

    #[test]
    fn stream_pauses_around_target() {
        assert_eq!(wait(-2_000_001, -3_000_000, &[T]), None);
        assert_eq!(
            wait(-2_000_000, -2_500_000, &[T]),
            Some(2_500_000),
            "until half a second after T"
        );
        assert_eq!(wait(499_999, -1_500_000, &[T]), Some(1));
        assert_eq!(wait(500_000, -1_500_000, &[T]), None);
        assert_eq!(wait(0, 0, &[]), None);
    }

    #[test]
    fn back_to_back_events_do_not_starve_stream() {
        let every_second: Vec<TimeUs> = (0..60)
            .map(|second| T.plus_us(second * 1_000_000))
            .collect();
        let mut now_us = 0;
        let mut composed_us = -1_000_000;
        let mut longest_us = 0;
        while now_us < 50_000_000 {
            match wait(now_us, composed_us, &every_second) {
                Some(wait_us) => {
                    assert!(wait_us > 0);
                    now_us += wait_us;
                }
                None => {
                    let nearest_us = every_second
                        .iter()
                        .map(|target| T.plus_us(now_us).since_us(*target).abs())
                        .min();
                    assert!(
                        nearest_us >= Some(NEAREST_US),
                        "{now_us} is {nearest_us:?} from an instant"
                    );
                    longest_us = longest_us.max(now_us - composed_us);
                    composed_us = now_us;
                    now_us += 1_000_000;
                }
            }
        }
        assert!(
            (LONGEST_US..LONGEST_US + 1_000_000).contains(&longest_us),
            "{longest_us}"
        );
    }
}
