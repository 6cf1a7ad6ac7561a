//! What a driver and one of its attempts tell each other.

use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::run::{CallError, Phase};
use mesh30k_tasks_core::run_energy::RunEnergy;
use mesh30k_types::failure::Failure;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The reason why an attempt ended without a result.
#[derive(Debug)]
pub(super) enum AttemptError {
    Call(CallError),
    /// The part has no slot in an escrow.
    Funding(Failure),
    /// The receipt was false.
    Lie,
    /// The run had not started, and never will.
    Withdrawn,
    /// The task cannot continue on any host.
    Fatal(Failure),
}

impl AttemptError {
    /// Returns whether an at-most-once call has certainly not started. Other refusals can also interrupt a call.
    pub(super) const fn has_not_started(&self) -> bool {
        match self {
            Self::Funding(_) => true,
            Self::Call(CallError::Refused(failure)) => failure.code.has_not_started(),
            _ => false,
        }
    }
}

impl<E: Into<CallError>> From<E> for AttemptError {
    fn from(error: E) -> Self {
        Self::Call(error.into())
    }
}

/// Carries an attempt's phase to the driver, and the driver's requests back.
#[derive(Default)]
pub(super) struct AttemptState {
    /// Asks to end the run unless it has started.
    pub(super) withdrawal: Notify,
    /// Asks to stop a native run, and to collect its files.
    pub(super) stop: CancellationToken,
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

impl AttemptState {
    pub(super) fn phase(&self) -> Phase {
        self.observed.lock().phase
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        let mut observed = self.observed.lock();
        if observed.phase == Phase::Running {
            observed.energy.on_running(monotonic());
        }
        observed.phase = phase;
    }

    /// Returns for how long the run has run, as far as its host has been heard, in milliseconds.
    pub(super) fn running_ms(&self, now: TimeMs) -> u64 {
        let observed = self.observed.lock();
        let (running_ms, at) = observed.ran;
        if observed.phase == Phase::Running { running_ms.saturating_add(now.since_ms(at)) } else { running_ms }
    }

    pub(super) fn set_running_ms(&self, running_ms: u64) {
        self.observed.lock().ran = (running_ms, monotonic());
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

    /// Returns why a finished run's output could not be stored yet.
    pub(super) fn obstacle(&self) -> Option<Failure> {
        let observed = self.observed.lock();
        observed.obstacle.clone().filter(|_| observed.phase == Phase::Collecting)
    }

    pub(super) fn set_obstacle(&self, obstacle: Failure) {
        self.observed.lock().obstacle = Some(obstacle);
    }
}
