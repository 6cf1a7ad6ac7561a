//! Timer coalescing: a shared tick for all periodic work in this process.
//!
//! Loops whose timers fire at different moments each wake the process separately. With a hundred
//! nodes on one machine, those wake-ups cost more CPU than the work itself.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep};

/// Interval of the shared tick.
const TICK: Duration = Duration::from_millis(250);

/// Sleeps for about `pause`, rounded to the nearest tick. Always sleeps at least until the next
/// tick.
pub fn sleep(pause: Duration) -> Sleep {
    let (start, now) = start_and_now();
    tokio::time::sleep_until(start + nearest(now - start, pause))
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
}
