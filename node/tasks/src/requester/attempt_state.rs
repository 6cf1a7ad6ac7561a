//! What a driver and one of its attempts tell each other.

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::driver::{AttemptId, Observation};
use mesh30k_tasks_core::record::LiveRuns;
use mesh30k_tasks_core::run::Phase;
use mesh30k_tasks_core::run_energy::RunEnergy;
use mesh30k_types::failure::Failure;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

/// The states of a task's attempts. Its driver changes the set, and clients read it for the task's
/// progress.
#[derive(Default)]
pub(super) struct AttemptStates(Mutex<BTreeMap<AttemptId, Arc<AttemptState>>>);

/// Carries an attempt's phase to the driver, and the driver's requests back.
#[derive(Default)]
pub(super) struct AttemptState {
    /// Asks to end the run unless it has started.
    pub(super) withdrawal: Notify,
    /// Asks to stop a native run, and to collect its files.
    pub(super) stop: CancellationToken,
    /// As the host has last reported it.
    pub(super) checkpoint_version: watch::Sender<u32>,
    observed: Mutex<Observed>,
}

#[derive(Default)]
struct Observed {
    phase: Phase,
    /// For how long the run had run, and when that was.
    ran: (u64, TimeMs),
    has_started: bool,
    obstacle: Option<Failure>,
    energy: RunEnergy,
}

impl AttemptStates {
    /// Adds the state of a new attempt.
    pub(super) fn add(&self, id: AttemptId) -> Arc<AttemptState> {
        let state = Arc::<AttemptState>::default();
        self.0.lock().insert(id, Arc::clone(&state));
        state
    }

    pub(super) fn remove(&self, id: AttemptId) {
        self.0.lock().remove(&id);
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }

    pub(super) fn get(&self, id: AttemptId) -> Option<Arc<AttemptState>> {
        self.0.lock().get(&id).cloned()
    }

    /// Returns whether a program has started in any attempt.
    pub(super) fn has_started(&self) -> bool {
        self.0
            .lock()
            .values()
            .any(|state| state.observe().phase.has_started())
    }

    /// Returns why the output of a finished run could not be stored yet.
    pub(super) fn obstacle(&self) -> Option<Failure> {
        self.0.lock().values().find_map(|state| state.obstacle())
    }

    pub(super) fn live_runs(&self) -> LiveRuns {
        let mut live = LiveRuns::default();
        for ((part, on), state) in self.0.lock().iter() {
            let Observation {
                phase, running_ms, ..
            } = state.observe();
            live.add(*part, on.host, phase.status(), running_ms);
        }
        live
    }
}

impl AttemptState {
    pub(super) fn observe(&self) -> Observation {
        let Observed {
            phase,
            ran: (ran_ms, at),
            has_started,
            ..
        } = *self.observed.lock();
        let since_ms = if phase == Phase::Running {
            monotonic().since_ms(at)
        } else {
            0
        };
        Observation {
            phase,
            running_ms: ran_ms.saturating_add(since_ms),
            has_started,
        }
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        let mut observed = self.observed.lock();
        if observed.phase == Phase::Running {
            observed.energy.on_running(monotonic());
        }
        observed.phase = phase;
    }

    pub(super) fn set_running_ms(&self, running_ms: u64) {
        self.observed.lock().ran = (running_ms, monotonic());
    }

    /// Records that the run is running. Returns `true` the first time.
    pub(super) fn mark_started(&self) -> bool {
        let mut observed = self.observed.lock();
        observed.energy.on_running(monotonic());
        !std::mem::replace(&mut observed.has_started, true)
    }

    pub(super) fn energy(&self) -> RunEnergy {
        let mut observed = self.observed.lock();
        if observed.phase == Phase::Running {
            observed.energy.on_running(monotonic());
        }
        observed.energy
    }

    /// Records the energy of the finished run.
    pub(super) fn set_energy_mj(&self, energy_mj: u64) {
        self.observed.lock().energy = RunEnergy::Finished { energy_mj };
    }

    fn obstacle(&self) -> Option<Failure> {
        let observed = self.observed.lock();
        observed
            .obstacle
            .clone()
            .filter(|_| observed.phase == Phase::Collecting)
    }

    pub(super) fn set_obstacle(&self, obstacle: Failure) {
        self.observed.lock().obstacle = Some(obstacle);
    }
}
