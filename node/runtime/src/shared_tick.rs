//! Timer coalescing: a shared tick for all periodic work in this process.
//!
//! Loops whose timers fire at different moments each wake the process separately. With a hundred
//! nodes on one machine, those wake-ups cost more CPU than the work itself.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep};

/// Interval of the shared tick.
const TICK: Duration = Duration::from_millis(250);
/// Threshold below which deadlines are not rounded up to the next tick. This keeps two short timers
/// exact: the 20 ms tick of the validators' Raft group, and openraft's 1 µs append batching delay.
const SOON: Duration = Duration::from_millis(25);

/// Sleeps for about `pause`, rounded to the nearest tick. Always sleeps at least until the next
/// tick.
pub fn sleep(pause: Duration) -> Sleep {
    let (start, now) = start_and_now();
    tokio::time::sleep_until(start + nearest(now - start, pause))
}

/// Sleeps until the first tick at or after `deadline`. A deadline within 25 ms is kept exactly.
pub fn sleep_until(deadline: Instant) -> Sleep {
    let (start, now) = start_and_now();
    tokio::time::sleep_until(start + not_before(now - start, deadline - start))
}

/// Returns an interval aligned with the shared tick. `period` must be a multiple of the tick
/// interval.
pub fn interval(period: Duration) -> Interval {
    let (start, now) = start_and_now();
    let mut interval = tokio::time::interval_at(start + nearest(now - start, TICK), period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
    interval
}

fn start_and_now() -> (Instant, Instant) {
    static START: OnceLock<Instant> = OnceLock::new();
    let now = Instant::now();
    (*START.get_or_init(|| now), now)
}

// The functions below represent instants as durations since the first tick.

fn nearest(now: Duration, pause: Duration) -> Duration {
    let next = ticks(now).saturating_add(1);
    at(ticks(now.saturating_add(pause).saturating_add(TICK / 2)).max(next))
}

fn not_before(now: Duration, deadline: Duration) -> Duration {
    if deadline.saturating_sub(now) <= SOON {
        return deadline;
    }
    at(ticks(
        deadline
            .saturating_add(TICK)
            .saturating_sub(Duration::from_nanos(1)),
    ))
}

/// Returns the number of whole ticks in `time`.
fn ticks(time: Duration) -> u32 {
    u32::try_from(time.as_nanos().div_euclid(TICK.as_nanos())).unwrap_or(u32::MAX)
}

const fn at(ticks: u32) -> Duration {
    TICK.saturating_mul(ticks)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn sleeps_align_to_nearest_tick() {
        assert_eq!(nearest(ms(1_001), ms(500)), ms(1_500));
        assert_eq!(nearest(ms(1_120), ms(500)), ms(1_500));
        assert_eq!(nearest(ms(1_130), ms(500)), ms(1_750));
        assert_eq!(nearest(ms(1_249), ms(10)), ms(1_250), "never now");
        assert_eq!(nearest(ms(1_250), ms(10)), ms(1_500));
    }

    #[test]
    fn near_deadlines_are_not_delayed() {
        assert_eq!(not_before(ms(1_001), ms(1_021)), ms(1_021));
        assert_eq!(not_before(ms(1_030), ms(1_020)), ms(1_020), "past already");
        assert_eq!(not_before(ms(900), ms(1_000)), ms(1_000));
        assert_eq!(not_before(ms(900), ms(1_001)), ms(1_250));
    }

    /// Models openraft's timer, which fires at phase + k * 203 ms regardless of when it last woke.
    #[test]
    fn slow_raft_ticks_coalesce_and_are_never_early() {
        let period = ms(203);
        for phase in [0, 17, 150, 202].map(ms) {
            let mut now = Duration::ZERO;
            let mut alone = 0;
            for _ in 0..400 {
                let mut deadline = phase;
                while deadline <= now {
                    deadline += period;
                }
                let wake = not_before(now, deadline);
                assert!(
                    wake >= deadline && wake < deadline + TICK,
                    "{now:?} {deadline:?} {wake:?}"
                );
                alone += u32::from(wake != at(ticks(wake)));
                now = wake;
            }
            assert!(
                alone < 60,
                "{alone} of 400 ticks alone with phase {phase:?}"
            );
        }
    }
}
