//! Held jobs of attached agents. The program keeps the time, and reports when it started.

use std::time::Duration;

use mesh30k_agents_core::{LeaseId, WorkError};
use mesh30k_api::start_barrier::StartWindow;
use mesh30k_ledger::types::AgentId;
use mesh30k_platform::launch::{BootTimeUs, LATE_MAX_US, LaunchError, Progress};
use mesh30k_runtime::clock::{monotonic_us, system_offset_us};
use tokio::sync::watch;
use tokio::time::timeout;

use super::Attached;

/// A program learns T this long before it. Until then, a freeze or a cancellation still prevents
/// the start.
const NOTICE_US: i64 = 100_000;
/// Interval at which a long poll renews the lease, and notices that the job has ended.
const RENEW_EVERY: Duration = Duration::from_millis(250);

impl Attached {
    /// Marks a held job as ready, and waits until shortly before its start. Returns `None` if
    /// `wait` ends first.
    ///
    /// # Errors
    /// Returns [`WorkError::NoLease`] if the job must not start, or is not held.
    pub async fn hold(
        &self,
        agent: AgentId,
        lease: LeaseId,
        wait: Duration,
    ) -> Result<Option<StartWindow>, WorkError> {
        let progress = self.renew_held(agent, lease)?;
        progress.send_if_modified(|progress| !std::mem::replace(&mut progress.is_ready, true));

        let Ok(at) = timeout(wait, self.await_notice(agent, lease, progress.subscribe())).await
        else {
            return Ok(None);
        };
        let at = at?;
        if progress.borrow().started.is_some() {
            return Err(WorkError::NoLease);
        }

        let late_us = BootTimeUs::now().since_us(at);
        if late_us > LATE_MAX_US {
            let reason = LaunchError::Late { late_us }.to_string();
            self.finish(
                agent,
                lease,
                Err(WorkError::Failed {
                    reason,
                    retry: true,
                    exit_code: None,
                }),
            )?;
            return Err(WorkError::NoLease);
        }

        let at_us = at.0.saturating_add(system_offset_us());
        Ok(Some(StartWindow {
            at_us,
            not_after_us: at_us.saturating_add(LATE_MAX_US),
        }))
    }

    /// Records when a held job started, on the system clock. Only the first report counts.
    ///
    /// # Errors
    /// Returns [`WorkError::NoLease`] if the job has ended, is not held or has no start time.
    pub fn note_started(
        &self,
        agent: AgentId,
        lease: LeaseId,
        started_us: i64,
    ) -> Result<(), WorkError> {
        let progress = self.renew_held(agent, lease)?;
        progress.borrow().at.ok_or(WorkError::NoLease)?;
        let reported = BootTimeUs(started_us.saturating_sub(system_offset_us()));
        let mut started = reported;
        progress.send_modify(|progress| started = *progress.started.get_or_insert(reported));
        let running_us = BootTimeUs::now().since_us(started).max(0).unsigned_abs();
        self.with(agent, |it| {
            it.worker
                .on_started(lease, monotonic_us().saturating_sub(running_us))
        });
        Ok(())
    }

    /// Renews the lease until [`NOTICE_US`] before the scheduled time T, then returns T.
    async fn await_notice(
        &self,
        agent: AgentId,
        lease: LeaseId,
        mut progress: watch::Receiver<Progress>,
    ) -> Result<BootTimeUs, WorkError> {
        loop {
            self.renew_held(agent, lease)?;
            let at = progress.borrow_and_update().at;
            let pause = at.map_or(RENEW_EVERY, |at| {
                at.plus_us(-NOTICE_US).remaining().min(RENEW_EVERY)
            });
            match at {
                Some(at) if pause.is_zero() => return Ok(at),
                _ => _ = timeout(pause, progress.changed()).await,
            }
        }
    }

    fn renew_held(
        &self,
        agent: AgentId,
        lease: LeaseId,
    ) -> Result<watch::Sender<Progress>, WorkError> {
        self.beat(agent, lease, "")?;
        self.with(agent, |it| it.hold(lease).cloned())
            .flatten()
            .ok_or(WorkError::NoLease)
    }
}
