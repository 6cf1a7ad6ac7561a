//! The optional step of a common start, for gangs. A held run prepares everything, reports that it
//! is ready, and starts at the start time T.
//!
//! T is converted to the boot clock on receipt, so a later step of the system clock does not move
//! the start. From then on, the process that keeps the time decides whether the program starts. A
//! run that cannot start at T fails, and never starts later.

use std::future::pending;
use std::sync::OnceLock;
use std::time::Duration;

use mesh30k_ledger::types::SpanMs;
use mesh30k_platform::launch::{BootTimeUs, LATE_MAX_US, LaunchError, Progress, QUIET_TIME};
use mesh30k_runtime::clock::wall_offset_us;
use mesh30k_sandbox::StartGate;
use mesh30k_tasks_core::run::Started;
use mesh30k_types::failure::Failure;
use mesh30k_types::time::{MeshTimeUs, round_us};
use tokio::time::{sleep, timeout};

use super::Host;

/// Maximum time from ready until T is known. Other hosts may have to build an environment first.
const HOLD_MAX: SpanMs = SpanMs(3_600_000);
/// Maximum time from the receipt of T until T.
const LEAD_MAX: SpanMs = SpanMs(60_000);

/// The barrier of one run. It shares a [`Progress`] with the run's process, through the gate.
pub(super) struct Hold {
    gate: StartGate,
    schedule: OnceLock<Schedule>,
}

#[derive(Clone, Copy)]
struct Schedule {
    on_boot_clock: BootTimeUs,
    clock_bound_us: Option<u32>,
}

impl Host {
    /// Gives a ready run its start time.
    pub(super) fn schedule(&self, hold: &Hold, at: MeshTimeUs) -> Result<(), Failure> {
        let reading = self.services.mesh.clock().reading();
        let now = BootTimeUs::now();
        let mesh_now = reading.mesh_time(now.0.saturating_add(wall_offset_us()));
        let on_boot_clock = now.plus_us(at.since_us(mesh_now));
        let clock_bound_us = u32::try_from(round_us(reading.bound_us)).ok();
        hold.set_schedule(
            Schedule {
                on_boot_clock,
                clock_bound_us,
            },
            now,
        )
    }

    /// Drives `run` as a held run.
    pub(super) async fn run_held<T>(
        &self,
        hold: &Hold,
        run: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        if !self.services.mesh.clock().is_synced() {
            return Err(Failure::unavailable(
                "the host has no mesh time, because it has not reached a validator since it \
                 started",
            ));
        }
        hold.supervise(run).await
    }
}

impl Hold {
    /// Makes the run of `gate` wait for a start time.
    pub(super) fn new(gate: &StartGate) -> Self {
        _ = gate.hold();
        Self {
            gate: gate.clone(),
            schedule: OnceLock::new(),
        }
    }

    /// Waits until the run needs only its start time.
    pub(super) async fn ready(&self) {
        self.wait_for(|progress| progress.is_ready).await;
    }

    /// Waits until the run has started, and returns its start. It waits a little longer, because
    /// sending the report would compete for the CPU with the programs that are starting.
    pub(super) async fn start(&self) -> Started {
        self.wait_for(|progress| progress.started.is_some()).await;
        let Some((started, schedule)) = self.started().zip(self.schedule.get()) else {
            return pending().await;
        };
        sleep(
            schedule
                .on_boot_clock
                .plus_us(QUIET_TIME.as_micros() as i64)
                .remaining(),
        )
        .await;
        started
    }

    /// Returns the start, if it was observed.
    pub(super) fn started(&self) -> Option<Started> {
        let started = self.gate.hold().borrow().started?;
        let schedule = self.schedule.get()?;
        Some(Started {
            error_us: started.since_us(schedule.on_boot_clock),
            clock_bound_us: schedule.clock_bound_us,
        })
    }

    async fn supervise<T>(
        &self,
        run: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let finished = tokio::select! {
            biased;
            Err(failure) = self.await_schedule() => return Err(failure),
            finished = run => finished,
        };
        finished.map_err(|failure| {
            if self.gate.is_frozen() && self.started().is_none() {
                frozen()
            } else {
                failure
            }
        })
    }

    /// Waits until T is known. Fails at a freeze, or if a ready run has waited too long.
    async fn await_schedule(&self) -> Result<(), Failure> {
        let scheduled = async {
            self.ready().await;
            let expired = |_| {
                Failure::unavailable(format!(
                    "the job got no start time within {HOLD_MAX} of being ready"
                ))
            };
            let limit = Duration::from_millis(HOLD_MAX.0);
            timeout(limit, self.wait_for(|progress| progress.at.is_some()))
                .await
                .map_err(expired)
        };

        tokio::select! {
            biased;
            () = self.gate.frozen() => Err(frozen()),
            scheduled = scheduled => scheduled,
        }
    }

    async fn wait_for(&self, condition: fn(&Progress) -> bool) {
        // The gate holds the sender, so the channel cannot close.
        drop(self.gate.hold().subscribe().wait_for(condition).await);
    }

    fn set_schedule(&self, schedule: Schedule, now: BootTimeUs) -> Result<(), Failure> {
        let progress = self.gate.hold();
        if !progress.borrow().is_ready {
            return Err(Failure::failed(
                "the job got its start time before it was ready",
            ));
        }

        let lead_us = schedule.on_boot_clock.since_us(now);
        let lead = SpanMs(lead_us.max(0).unsigned_abs() / 1_000);
        if lead.0 > LEAD_MAX.0 {
            return Err(Failure::failed(format!(
                "the start time is {lead} away, but the limit is {LEAD_MAX}; check the clocks with \
                 `mesh30k doctor`"
            )));
        }
        if lead_us < -LATE_MAX_US {
            return Err(Failure::unavailable(
                LaunchError::Late {
                    late_us: lead_us.saturating_neg(),
                }
                .to_string(),
            ));
        }

        let at = self.schedule.get_or_init(|| schedule).on_boot_clock;
        progress.send_modify(|progress| progress.at = Some(at));
        Ok(())
    }
}

fn frozen() -> Failure {
    Failure::frozen("a freeze stopped the job before its start")
}

#[cfg(test)]
mod tests {
    use mesh30k_types::failure::FailureCode;

    use super::*;

    fn schedule(hold: &Hold, at_us: i64, now_us: i64) -> bool {
        let wanted = Schedule {
            on_boot_clock: BootTimeUs(at_us),
            clock_bound_us: Some(9),
        };
        hold.set_schedule(wanted, BootTimeUs(now_us)).is_ok()
    }

    #[test]
    fn only_a_ready_run_takes_a_time_that_is_neither_past_nor_far() {
        let gate = StartGate::default();
        let hold = Hold::new(&gate);
        assert!(!schedule(&hold, 500, 0));
        gate.hold().send_modify(|progress| progress.is_ready = true);
        assert!(
            !schedule(&hold, i64::MAX, 0)
                && !schedule(&hold, 500, 9_000_000)
                && schedule(&hold, 500, 0)
        );
        gate.hold()
            .send_modify(|progress| progress.started = Some(BootTimeUs(520)));
        assert_eq!(
            hold.started(),
            Some(Started {
                error_us: 20,
                clock_bound_us: Some(9)
            })
        );
    }

    #[tokio::test]
    async fn frozen_run_fails() {
        let gate = StartGate::default();
        let hold = Hold::new(&gate);
        gate.hold().send_modify(|progress| progress.is_ready = true);
        gate.set_frozen(true);
        assert_eq!(
            hold.supervise::<()>(pending()).await.unwrap_err().code,
            FailureCode::Frozen
        );
    }
}
