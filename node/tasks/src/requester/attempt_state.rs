//! The state that a driver shares with one of its attempts.

use std::sync::OnceLock;

use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::dispatch::Phase;
use mesh30k_tasks_core::run_energy::RunEnergy;
use mesh30k_types::failure::Failure;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::executor::UnrecordedRun;

/// Carries an attempt's phase to the driver, and a request for its withdrawal back.
#[derive(Default)]
pub(super) struct AttemptState {
    pub(super) withdrawal: Notify,
    /// Set for a run on this node. The driver drops it once it has recorded the outcome.
    pub(super) own_run: OnceLock<UnrecordedRun>,
    observed: Mutex<Observed>,
}

#[derive(Default)]
struct Observed {
    phase: Phase,
    has_started: bool,
    is_ready: bool,
    obstacle: Option<Failure>,
    energy: RunEnergy,
}

impl AttemptState {
    pub(super) fn phase(&self) -> Phase {
        self.observed.lock().phase
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        self.observed.lock().phase = phase;
    }

    /// Returns whether the run has been seen to start, whatever its phase is now.
    pub(super) fn has_started(&self) -> bool {
        self.observed.lock().has_started
    }

    /// Records that the run is running. Returns `true` the first time.
    pub(super) fn mark_started(&self) -> bool {
        let mut observed = self.observed.lock();
        observed.energy.on_running(monotonic());
        !std::mem::replace(&mut observed.has_started, true)
    }

    pub(super) fn energy(&self) -> RunEnergy {
        self.observed.lock().energy
    }

    /// Records the energy of the finished run.
    pub(super) fn set_energy_mj(&self, energy_mj: u64) {
        self.observed.lock().energy = RunEnergy::Finished { energy_mj };
    }

    /// Returns whether a gang's run waits only for its start time, on a host that still answers.
    pub(super) fn is_ready(&self) -> bool {
        self.observed.lock().is_ready
    }

    pub(super) fn set_ready(&self, is_ready: bool) {
        self.observed.lock().is_ready = is_ready;
    }

    /// Returns why a finished run's output could not be stored yet.
    pub(super) fn obstacle(&self) -> Option<Failure> {
        let observed = self.observed.lock();
        observed.obstacle.clone().filter(|_| observed.phase == Phase::Collecting)
    }

    pub(super) fn set_obstacle(&self, obstacle: Failure) {
        self.observed.lock().obstacle = Some(obstacle);
    }
}
