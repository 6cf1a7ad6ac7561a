//! Held runs: the host's side of a barrier. A held run prepares everything, says that it is ready, and starts at T.
//!
//! The run and its requester's calls share a [`Progress`]. T is converted to the boot clock on receipt, so a later step
//! of the system clock does not move the start. From then on, the process that keeps the time decides whether the
//! program starts. A run that cannot start at T fails, and never starts later.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mesh30k_ledger::types::SpanMs;
use mesh30k_platform::launch::{BootTimeUs, LATE_MAX_US, LaunchError, Progress, QUIET_TIME};
use mesh30k_runtime::clock::wall_offset_us;
use mesh30k_sandbox::StartGate;
use mesh30k_types::failure::Failure;
use mesh30k_types::time::{MeshTimeUs, round_us};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{Executor, Finished};
use crate::wire::{RunKey, Started};

const LONG_POLL: Duration = Duration::from_secs(1);
/// Maximum time from ready until T is known. Other hosts may have to build an environment first.
const HOLD_MAX: SpanMs = SpanMs(3_600_000);
/// Maximum time from the receipt of T until T.
const LEAD_MAX: SpanMs = SpanMs(60_000);
/// Maximum number of ended runs whose start can still be queried.
const ENDED_MAX: usize = 4_096;

/// The held runs on this machine, own and foreign.
#[derive(Default)]
pub(super) struct Holds {
    table: Mutex<Table>,
    arrivals: watch::Sender<()>,
}

#[derive(Default)]
struct Table {
    live: BTreeMap<RunKey, Arc<Hold>>,
    /// Oldest first. A short run ends before its requester asks about the start.
    ended: VecDeque<(RunKey, Arc<Hold>)>,
}

struct Hold {
    gate: StartGate,
    progress: watch::Sender<Progress>,
    schedule: OnceLock<Schedule>,
    /// Set once the run has ended: why it has no start, unless `progress` has one.
    ending: OnceLock<Failure>,
}

#[derive(Clone, Copy)]
struct Schedule {
    at: MeshTimeUs,
    on_boot_clock: BootTimeUs,
    clock_bound_us: Option<u32>,
}

/// Marks a held run as ended when it is dropped.
struct Registration<'a> {
    holds: &'a Holds,
    key: RunKey,
    hold: Arc<Hold>,
}

impl Executor {
    /// Waits briefly until a held run is ready. Returns `false` if it is not, or if its order has not arrived.
    pub(crate) async fn await_ready(&self, key: RunKey) -> Result<bool, Failure> {
        let ready = async { self.holds.arrival(&key).await.wait_for(|progress| progress.is_ready).await };
        Ok(timeout(LONG_POLL, ready).await.ok().transpose()?.is_some())
    }

    /// Gives a ready run its start time. Repeating the same time does nothing.
    pub(crate) fn start_at(&self, key: RunKey, at: MeshTimeUs) -> Result<(), Failure> {
        let hold = self.holds.get(&key).ok_or_else(lost)?;
        let reading = self.services.mesh.clock().reading();
        let now = BootTimeUs::now();
        let mesh_now = reading.mesh_time(now.0.saturating_add(wall_offset_us()));
        let on_boot_clock = now.plus_us(at.since_us(mesh_now));
        let clock_bound_us = u32::try_from(round_us(reading.bound_us)).ok();
        hold.set_schedule(Schedule { at, on_boot_clock, clock_bound_us }, now)
    }

    /// Waits briefly until a held run has started. Fails if it has ended, and no start was observed.
    pub(crate) async fn await_start(&self, key: RunKey) -> Result<Option<Started>, Failure> {
        let hold = self.holds.get(&key).ok_or_else(lost)?;
        let started = hold.wait_for(|progress| progress.started.is_some());
        timeout(LONG_POLL, started).await.ok().transpose()?;
        // An answer, and the next poll, would compete with the programs that are starting.
        if let Some(schedule) = hold.schedule.get()
            && schedule.on_boot_clock.remaining() < QUIET_TIME
        {
            sleep(schedule.on_boot_clock.plus_us(QUIET_TIME.as_micros() as i64).remaining()).await;
        }
        Ok(hold.started())
    }

    /// Drives `run` as a held run.
    pub(super) async fn run_held(
        &self,
        key: RunKey,
        gate: &StartGate,
        run: impl Future<Output = Result<Finished, Failure>>,
    ) -> Result<Finished, Failure> {
        let registration = self.holds.register(key, gate);
        let hold = &registration.hold;
        let finished = if self.services.mesh.clock().is_synced() {
            hold.supervise(run).await
        } else {
            Err(Failure::unavailable(
                "the host has no mesh time, because it has not reached a validator since it started",
            ))
        };
        hold.end(match &finished {
            Ok(finished) => Failure::failed(format!("no start was observed, and the job {}", finished.exit)),
            Err(failure) => failure.clone(),
        });
        finished
    }
}

impl Holds {
    fn register(&self, key: RunKey, gate: &StartGate) -> Registration<'_> {
        let progress = gate.hold().clone();
        let hold = Arc::new(Hold { gate: gate.clone(), progress, schedule: OnceLock::new(), ending: OnceLock::new() });
        self.table().live.insert(key, Arc::clone(&hold));
        self.arrivals.send_replace(());
        Registration { holds: self, key, hold }
    }

    fn get(&self, key: &RunKey) -> Option<Arc<Hold>> {
        let table = self.table();
        let ended = || table.ended.iter().rfind(|(ended, _)| ended == key).map(|(_, hold)| hold);
        table.live.get(key).or_else(ended).cloned()
    }

    async fn arrival(&self, key: &RunKey) -> Arc<Hold> {
        let mut arrivals = self.arrivals.subscribe();
        loop {
            if let Some(hold) = self.get(key) {
                return hold;
            }
            // The sender is part of `self`, so the channel cannot close.
            _ = arrivals.changed().await;
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }
}

impl Hold {
    async fn supervise<T>(&self, run: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let finished = tokio::select! {
            biased;
            Err(failure) = self.await_schedule() => return Err(failure),
            finished = run => finished,
        };
        finished.map_err(|failure| if self.gate.is_frozen() && self.started().is_none() { frozen() } else { failure })
    }

    /// Waits until T is known. Fails at a freeze, or if a ready run has waited too long.
    async fn await_schedule(&self) -> Result<(), Failure> {
        let scheduled = async {
            self.wait_for(|progress| progress.is_ready).await?;
            let expired =
                |_| Failure::unavailable(format!("the job got no start time within {HOLD_MAX} of being ready"));
            let limit = Duration::from_millis(HOLD_MAX.0);
            timeout(limit, self.wait_for(|progress| progress.at.is_some())).await.map_err(expired)?
        };
        tokio::select! {
            biased;
            () = self.gate.frozen() => Err(frozen()),
            scheduled = scheduled => scheduled,
        }
    }

    /// Waits for `condition`. Fails if the run ends without a start.
    async fn wait_for(&self, condition: fn(&Progress) -> bool) -> Result<(), Failure> {
        let is_settled = |progress: &Progress| condition(progress) || self.ending.get().is_some();
        drop(self.progress.subscribe().wait_for(is_settled).await);
        self.check_not_failed()
    }

    fn check_not_failed(&self) -> Result<(), Failure> {
        self.ending.get().filter(|_| self.started().is_none()).cloned().map_or(Ok(()), Err)
    }

    fn set_schedule(&self, wanted: Schedule, now: BootTimeUs) -> Result<(), Failure> {
        self.check_not_failed()?;
        if !self.progress.borrow().is_ready {
            return Err(Failure::failed("the job got its start time before it was ready"));
        }
        let lead_us = wanted.on_boot_clock.since_us(now);
        let lead = SpanMs(lead_us.max(0).unsigned_abs() / 1_000);
        if lead.0 > LEAD_MAX.0 {
            return Err(Failure::failed(format!(
                "the start time is {lead} away, but the limit is {LEAD_MAX}; check the clocks with `mesh30k doctor`"
            )));
        }
        let is_first = self.schedule.get().is_none();
        let schedule = self.schedule.get_or_init(|| wanted);
        if schedule.at != wanted.at {
            return Err(Failure::failed(format!("the job already has the start time {}", schedule.at)));
        }
        // A late run also gets its time, so that it fails and frees its resources.
        self.progress.send_if_modified(|progress| progress.at.replace(schedule.on_boot_clock).is_none());
        if is_first && lead_us < -LATE_MAX_US {
            return Err(Failure::unavailable(LaunchError::Late { late_us: lead_us.saturating_neg() }.to_string()));
        }
        Ok(())
    }

    fn started(&self) -> Option<Started> {
        let started = self.progress.borrow().started?;
        let schedule = self.schedule.get()?;
        Some(Started { error_us: started.since_us(schedule.on_boot_clock), clock_bound_us: schedule.clock_bound_us })
    }

    /// Records the first reason, and wakes the long polls.
    fn end(&self, reason: Failure) -> &Failure {
        let ending = self.ending.get_or_init(|| reason);
        self.progress.send_modify(|_| ());
        ending
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let ending = self.hold.end(Failure::unavailable("the job was stopped, and no start was observed"));
        let mut table = self.holds.table();
        // A new run may have taken the key while this one was stopping.
        if table.live.get(&self.key).is_some_and(|current| Arc::ptr_eq(current, &self.hold)) {
            table.live.remove(&self.key);
        }
        // The order of a refused run may be repeated, and must not find this refusal.
        if !ending.code.has_not_started() {
            table.ended.push_back((self.key, Arc::clone(&self.hold)));
        }
        if table.ended.len() > ENDED_MAX {
            table.ended.pop_front();
        }
    }
}

fn lost() -> Failure {
    Failure::unavailable("the host does not have the prepared job; it may have restarted")
}

fn frozen() -> Failure {
    Failure::frozen("a freeze stopped the job before its start")
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use mesh30k_ledger::types::{Hash, NodeId};
    use mesh30k_tasks_core::order::RunId;
    use mesh30k_types::failure::FailureCode;

    use super::*;

    const KEY: RunKey = (NodeId(1), RunId { task: Hash::ZERO, part: 0, work: Hash::ZERO, attempt: 0 });

    fn schedule(hold: &Hold, at_us: i64, now_us: i64) -> bool {
        let wanted = Schedule { at: MeshTimeUs(at_us), on_boot_clock: BootTimeUs(at_us), clock_bound_us: Some(9) };
        hold.set_schedule(wanted, BootTimeUs(now_us)).is_ok()
    }

    #[test]
    fn ready_run_takes_one_time_and_keeps_its_start_after_it_ends() {
        let holds = Holds::default();
        let registration = holds.register(KEY, &StartGate::default());
        let hold = &registration.hold;
        assert!(!schedule(hold, 500, 0));
        hold.progress.send_modify(|progress| progress.is_ready = true);
        assert_eq!([i64::MAX, 500, 600, 500].map(|at_us| schedule(hold, at_us, 0)), [false, true, false, true]);
        hold.progress.send_modify(|progress| progress.started = Some(BootTimeUs(520)));
        drop(registration);
        let ended = holds.get(&KEY).unwrap();
        assert!(schedule(&ended, 500, 9_000_000));
        assert_eq!(ended.started(), Some(Started { error_us: 20, clock_bound_us: Some(9) }));
    }

    #[tokio::test]
    async fn frozen_run_fails_and_is_no_longer_ready() {
        let holds = Holds::default();
        let gate = StartGate::default();
        let registration = holds.register(KEY, &gate);
        gate.hold().send_modify(|progress| progress.is_ready = true);
        gate.set_frozen(true);
        let failure = registration.hold.supervise::<()>(pending()).await.unwrap_err();
        assert_eq!(failure.code, FailureCode::Frozen);
        drop(registration);
        let ended = holds.get(&KEY).unwrap();
        assert!(ended.wait_for(|progress| progress.is_ready).await.is_err());
        assert!(!schedule(&ended, 500, 0));
    }
}
