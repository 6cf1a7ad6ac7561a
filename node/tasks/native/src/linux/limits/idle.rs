//! The idle timeout of an interactive job. A job is in use while it computes, or while its
//! submitter sends or receives bytes.

use std::time::Duration;

/// The warning comes a quarter of the timeout before the end, but at most this early.
const NOTICE_MAX: Duration = Duration::from_secs(600);
/// A job computes if it uses this share of a core. An idle notebook server uses about a hundredth.
const BUSY_PERCENT: u64 = 5;

/// All times are the part's running time.
pub(crate) struct IdleTimer {
    pub(crate) timeout: Duration,
    used_at: Duration,
    is_warned: bool,
    /// When the current measurement of CPU use began, and the job's CPU time then.
    window_start: Duration,
    window_start_cpu_us: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Alarm {
    /// The job ends after this time, unless it is used.
    Warning(Duration),
    Expired,
}

impl IdleTimer {
    pub(crate) const fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            used_at: Duration::ZERO,
            is_warned: false,
            window_start: Duration::ZERO,
            window_start_cpu_us: 0,
        }
    }

    pub(crate) const fn on_use(&mut self, now: Duration) {
        self.used_at = now;
        self.is_warned = false;
    }

    /// Updates the timer with the job's total CPU time. Returns each warning only once.
    pub(crate) fn poll(&mut self, now: Duration, cpu_us: u64) -> Option<Alarm> {
        let notice = NOTICE_MAX.min(self.timeout / 4);
        let window = notice / 2;
        let has_computed = cpu_us.saturating_sub(self.window_start_cpu_us) * 100
            >= window.as_micros() as u64 * BUSY_PERCENT;
        if has_computed {
            self.on_use(now);
        }
        if has_computed || now >= self.window_start + window {
            self.window_start = now;
            self.window_start_cpu_us = cpu_us;
        }

        let left = self
            .timeout
            .saturating_sub(now.saturating_sub(self.used_at));
        if left <= notice && !std::mem::replace(&mut self.is_warned, true) {
            return Some(Alarm::Warning(notice));
        }
        left.is_zero().then_some(Alarm::Expired)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the minutes of the alarms, for a job that uses `percent` of a core and has traffic
    /// at `used_minute`.
    fn alarms(percent: u64, used_minute: u64) -> Vec<(u64, Alarm)> {
        let mut timer = IdleTimer::new(Duration::from_secs(3_600));
        let mut alarms = Vec::new();
        for minute in 0..300 {
            let now = Duration::from_secs(minute * 60);
            if minute == used_minute {
                timer.on_use(now);
            }
            alarms.extend(
                timer
                    .poll(now, minute * 600_000 * percent)
                    .map(|alarm| (minute, alarm)),
            );
            if matches!(alarms.last(), Some((_, Alarm::Expired))) {
                break;
            }
        }
        alarms
    }

    #[test]
    fn idle_job_is_warned_before_each_deadline() {
        let warning = || Alarm::Warning(NOTICE_MAX);
        assert_eq!(alarms(1, 0), [(50, warning()), (60, Alarm::Expired)]);
        assert_eq!(
            alarms(1, 55),
            [(50, warning()), (105, warning()), (115, Alarm::Expired)]
        );
    }

    #[test]
    fn job_that_computes_is_never_idle() {
        assert_eq!(alarms(6, 0), []);
    }
}
