//! Decides the race between starting a run and withdrawing it, and tells the run about a freeze, a
//! stop and its start time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use mesh30k_platform::launch::Progress;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::error::SandboxError;

/// Lets a run either start or be withdrawn, but never both. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct StartGate {
    stage: Arc<Mutex<Stage>>,
    started: watch::Sender<bool>,
    frozen: watch::Sender<bool>,
    stopping: watch::Sender<bool>,
    is_parked: Arc<AtomicBool>,
    progress: Arc<OnceLock<watch::Sender<Progress>>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Queued,
    Started,
    Withdrawn,
}

impl StartGate {
    /// Marks the run as started.
    ///
    /// # Errors
    /// Fails if the run was withdrawn.
    pub fn start(&self) -> Result<(), SandboxError> {
        self.start_with(|| Ok(()))?
    }

    /// Calls `start`, and marks the run as started if that succeeds. No withdrawal can come in
    /// between.
    ///
    /// # Errors
    /// Fails without calling `start` if the run was withdrawn.
    pub fn start_with<T, E>(
        &self,
        start: impl FnOnce() -> Result<T, E>,
    ) -> Result<Result<T, E>, SandboxError> {
        let mut stage = self.stage.lock();
        if *stage == Stage::Withdrawn {
            return Err(SandboxError::Busy(
                "the run was withdrawn before it started".to_owned(),
            ));
        }
        let outcome = start();
        if outcome.is_ok() {
            *stage = Stage::Started;
            self.started.send_replace(true);
        }
        Ok(outcome)
    }

    /// Keeps the run from ever starting. Returns `false` if it has started.
    pub fn withdraw(&self) -> bool {
        let mut stage = self.stage.lock();
        if *stage == Stage::Queued {
            *stage = Stage::Withdrawn;
        }
        *stage == Stage::Withdrawn
    }

    /// Returns whether the run was withdrawn without being asked to stop, as for a move to another
    /// host.
    pub fn has_moved(&self) -> bool {
        *self.stage.lock() == Stage::Withdrawn && !*self.stopping.borrow()
    }

    /// Returns whether the run has started.
    pub fn has_started(&self) -> bool {
        *self.stage.lock() == Stage::Started
    }

    /// Waits until the run has started.
    pub async fn started(&self) {
        drop(
            self.started
                .subscribe()
                .wait_for(|has_started| *has_started)
                .await,
        );
    }

    /// Asks a native program to stop. Other work ignores it.
    pub fn stop(&self) {
        self.stopping.send_replace(true);
    }

    /// Waits for [`Self::stop`].
    pub async fn stopped(&self) {
        drop(
            self.stopping
                .subscribe()
                .wait_for(|is_stopping| *is_stopping)
                .await,
        );
    }

    /// Makes the run wait for a start time once it is prepared. It has its resources then, so it
    /// counts as started.
    pub fn hold(&self) -> &watch::Sender<Progress> {
        self.progress.get_or_init(watch::Sender::default)
    }

    /// Returns the progress of a held run, or `None` if the run is not held.
    pub fn progress(&self) -> Option<&watch::Sender<Progress>> {
        self.progress.get()
    }

    /// Freezes or thaws the run. A frozen job does not start, or is suspended and keeps its
    /// resources.
    pub fn set_frozen(&self, is_frozen: bool) {
        self.frozen
            .send_if_modified(|current| std::mem::replace(current, is_frozen) != is_frozen);
    }

    pub fn is_frozen(&self) -> bool {
        *self.frozen.borrow()
    }

    /// Waits until the run is frozen.
    pub async fn frozen(&self) {
        // The sender is part of `self`, so the channel cannot close.
        drop(
            self.frozen
                .subscribe()
                .wait_for(|is_frozen| *is_frozen)
                .await,
        );
    }

    /// Waits until the run is not frozen.
    pub async fn thawed(&self) {
        drop(
            self.frozen
                .subscribe()
                .wait_for(|is_frozen| !is_frozen)
                .await,
        );
    }

    /// Reports the run as paused until `resumed` completes.
    pub async fn parked_until(&self, resumed: impl Future<Output = ()>) {
        self.is_parked.store(true, Ordering::Relaxed);
        resumed.await;
        self.is_parked.store(false, Ordering::Relaxed);
    }

    /// Returns whether the run is frozen, or has given up its cores.
    pub fn is_paused(&self) -> bool {
        self.is_frozen() || self.is_parked.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_either_starts_or_is_withdrawn() {
        let started = StartGate::default();
        assert!(started.start().is_ok() && !started.withdraw() && started.has_started());
        let withdrawn = StartGate::default();
        assert_eq!(
            withdrawn.start_with(|| Err::<(), _>("busy")),
            Ok(Err("busy"))
        );
        assert!(withdrawn.withdraw() && withdrawn.start().is_err() && !withdrawn.has_started());
        assert!(withdrawn.has_moved() && !started.has_moved());
        withdrawn.stop();
        assert!(!withdrawn.has_moved());
    }
}
