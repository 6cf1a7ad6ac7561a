//! Pauses the worker of a foreign job while the owner's programs need its core; see
//! [`mesh30k_platform::throttle`].

use std::time::Duration;

use mesh30k_platform::process::{Stat, last_core};
use mesh30k_platform::throttle::{Throttle, WINDOW};
use tokio::time::{Instant, sleep};

use crate::process::Process;

pub(crate) struct WorkerThrottle {
    throttle: Throttle,
    created: Instant,
}

impl WorkerThrottle {
    pub(crate) fn new() -> Self {
        Self {
            throttle: Throttle::default(),
            created: Instant::now(),
        }
    }

    /// Returns once the worker may run. If this is cancelled, the worker stays paused.
    pub(crate) async fn yield_to_owner(&mut self, process: &Process) {
        if !self.must_pause(process) {
            return;
        }

        process.set_suspended(true);
        while self.must_pause(process) {
            sleep(WINDOW).await;
        }
        process.set_suspended(false);
    }

    fn must_pause(&mut self, process: &Process) -> bool {
        let now = self.created.elapsed();
        if self.throttle.is_due(now) {
            // A worker that has ended has no core, so its pause ends too.
            let pid = process.id();
            let core = pid.and_then(|pid| last_core(pid).ok());
            let stat = pid.and_then(|pid| Stat::of(pid).ok());
            let cpu = Duration::from_millis(stat.map_or(0, |stat| stat.cpu_ms));
            self.throttle.update(now, cpu, |other| Some(other) == core);
        }
        self.throttle.is_pausing()
    }
}
