//! Stops a run that uses far more CPU time than its fuel pays for.
//!
//! A throw from a deep stack costs little fuel for its work, and a chain of returns passes no fuel check. The watchdog
//! measures CPU time, because a worker has the lowest priority and can wait arbitrarily long for a core.

use std::fs;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use crate::error::SandboxError;
use crate::meter::PROGRESS_FUEL;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The CPU time that a worker may use without any fuel, in ms.
const GRACE_MS: u64 = 5_000;
/// The slowest accepted speed: a fiftieth of the nominal 4e9 fuel per second.
const FUEL_PER_MS_MIN: u64 = 4_000_000 / 50;
/// The unit of the times in `/proc` (`USER_HZ`), in ms.
const TICK_MS: u64 = 10;

/// Watches the CPU time of one worker. Without Linux's `/proc`, only the run's timeout applies.
pub(crate) struct Watchdog {
    pid: Option<u32>,
    polls: Interval,
}

impl Watchdog {
    pub(crate) fn new(pid: Option<u32>) -> Self {
        let mut polls = interval_at(Instant::now() + POLL_INTERVAL, POLL_INTERVAL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { pid, polls }
    }

    /// Waits until the worker has used more CPU time than `reported_fuel` allows. This is cancel safe.
    pub(crate) async fn overrun(&mut self, reported_fuel: u64) -> SandboxError {
        let limit_ms = GRACE_MS + reported_fuel.saturating_add(PROGRESS_FUEL) / FUEL_PER_MS_MIN;
        loop {
            self.polls.tick().await;
            let cpu = self.pid.and_then(CpuUse::read);
            if let Some(used_ms) = cpu.map(|cpu| cpu.used_ms).filter(|used_ms| *used_ms > limit_ms) {
                return SandboxError::Stopped(format!(
                    "the program used {used_ms} ms of CPU time, but its {reported_fuel} fuel allows {limit_ms} ms; \
                     avoid very deep recursion, especially with exceptions"
                ));
            }
        }
    }
}

/// The CPU use of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CpuUse {
    /// The sum of user and system time.
    pub(crate) used_ms: u64,
    /// True if the process runs or waits for a core.
    pub(crate) is_runnable: bool,
}

impl CpuUse {
    pub(crate) fn read(pid: u32) -> Option<Self> {
        Self::parse(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
    }

    /// Reads fields 3, 14 and 15 of `/proc/PID/stat`.
    fn parse(stat: &str) -> Option<Self> {
        // Field 2 is a name in parentheses, which can contain any character.
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
        let is_runnable = fields.next()? == "R";
        let mut times = fields.skip(10).map(|field| field.parse::<u64>().ok());
        Some(Self { used_ms: times.next()??.saturating_add(times.next()??).saturating_mul(TICK_MS), is_runnable })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_user_plus_system_time() {
        let cpu = CpuUse::parse("7 (a) b) R 1 7 7 0 -1 4194304 90 0 0 0 120 3 55 66 39 19 1");
        assert_eq!(cpu, Some(CpuUse { used_ms: 1_230, is_runnable: true }));
        assert_eq!(CpuUse::parse("7 (a) R 1"), None);
    }
}
