//! Stops a run that uses far more CPU time than its fuel pays for.
//!
//! Throwing an exception from a deep stack costs little fuel for its work, and a chain of returns
//! passes no fuel check. The watchdog measures CPU time and not wall time, because a worker has the
//! lowest priority and can wait arbitrarily long for a core.

use std::time::Duration;

use mesh30k_platform::process::Stat;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use crate::error::SandboxError;
use crate::meter::PROGRESS_FUEL;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The CPU time that a worker may use without any fuel, in ms.
const GRACE_MS: u64 = 5_000;
/// The slowest accepted speed: a fiftieth of the nominal 4e9 fuel per second.
const FUEL_PER_MS_MIN: u64 = 4_000_000 / 50;

/// Watches the CPU time of one worker. If the system does not report it, only the run's timeout
/// applies.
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

    /// Waits until the worker has used more CPU time than `reported_fuel` allows. This is cancel
    /// safe.
    pub(crate) async fn overrun(&mut self, reported_fuel: u64) -> SandboxError {
        let limit_ms = GRACE_MS + reported_fuel.saturating_add(PROGRESS_FUEL) / FUEL_PER_MS_MIN;
        loop {
            self.polls.tick().await;
            if let Some(Ok(Stat {
                cpu_ms: used_ms, ..
            })) = self.pid.map(Stat::of)
                && used_ms > limit_ms
            {
                return SandboxError::Stopped(format!(
                    "the program used {used_ms} ms of CPU time, but its {reported_fuel} fuel \
                     allows {limit_ms} ms; avoid very deep recursion, especially with exceptions"
                ));
            }
        }
    }
}
