//! A wall-clock timeout that does not blame a worker for a busy machine.

use std::pin::pin;
use std::time::Duration;

use mesh30k_platform::process::Stat;
use tokio::time::{Instant, timeout};

use crate::error::SandboxError;

/// A timeout that is shared by several steps, and does not count the time between them.
///
/// A worker has the lowest priority and can wait arbitrarily long for a core. The timeout is
/// therefore extended while the worker is still working and has used less CPU time than the limit.
pub(crate) struct Timer {
    limit: Duration,
    /// The reason to report when the time is up.
    reason: String,
    /// The worker's process id, once it has started.
    pub(crate) pid: Option<u32>,
    used: Duration,
    /// The value of `used` at which the time is up.
    allowed: Duration,
    /// The worker's CPU time at the last extension, in ms.
    cpu_ms: u64,
}

impl Timer {
    pub(crate) const fn new(limit: Duration, reason: String) -> Self {
        Self {
            limit,
            reason,
            pid: None,
            used: Duration::ZERO,
            allowed: limit,
            cpu_ms: 0,
        }
    }

    /// Returns the wall time of all steps so far.
    pub(crate) const fn used(&self) -> Duration {
        self.used
    }

    /// Runs a step. Fails with [`SandboxError::Stopped`] when the time is up.
    pub(crate) async fn limit<T>(
        &mut self,
        step: impl Future<Output = Result<T, SandboxError>>,
    ) -> Result<T, SandboxError> {
        let mut step = pin!(step);
        // `timeout` lets a step finish that is ready at once, so it alone would not stop a worker
        // that keeps sending.
        while self.used < self.allowed || self.extend() {
            let started = Instant::now();
            let result = timeout(self.allowed.saturating_sub(self.used), &mut step).await;
            self.used += started.elapsed();
            if let Ok(result) = result {
                return result;
            }
        }
        Err(SandboxError::Stopped(self.reason.clone()))
    }

    /// Extends the timeout by the CPU time that the worker has not received yet. Returns `false` if
    /// it has received all of it, or if it hangs.
    fn extend(&mut self) -> bool {
        let Some(Ok(stat)) = self.pid.map(Stat::of) else {
            return false;
        };
        let is_working = stat.is_runnable || stat.cpu_ms > self.cpu_ms;
        let left = self
            .limit
            .saturating_sub(Duration::from_millis(stat.cpu_ms));
        self.allowed = self.used.saturating_add(left);
        self.cpu_ms = stat.cpu_ms;
        is_working && !left.is_zero()
    }
}
