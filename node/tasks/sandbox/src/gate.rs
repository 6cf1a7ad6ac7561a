//! Decides the race between starting a run and withdrawing it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::error::SandboxError;

/// Lets a run either start or be withdrawn, but never both. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct StartGate(Arc<Mutex<Stage>>);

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

    /// Calls `start`, and marks the run as started if that succeeds. No withdrawal can come in between.
    ///
    /// # Errors
    /// Fails without calling `start` if the run was withdrawn.
    pub fn start_with<T, E>(&self, start: impl FnOnce() -> Result<T, E>) -> Result<Result<T, E>, SandboxError> {
        let mut stage = self.stage();
        if *stage == Stage::Withdrawn {
            return Err(SandboxError::Busy("the run was withdrawn before it started".to_owned()));
        }
        Ok(start().inspect(|_| *stage = Stage::Started))
    }

    /// Keeps the run from ever starting. Returns `false` if it has started.
    #[must_use]
    pub fn withdraw(&self) -> bool {
        let mut stage = self.stage();
        if *stage == Stage::Queued {
            *stage = Stage::Withdrawn;
        }
        *stage == Stage::Withdrawn
    }

    /// Returns whether the run has started.
    #[must_use]
    pub fn has_started(&self) -> bool {
        *self.stage() == Stage::Started
    }

    fn stage(&self) -> MutexGuard<'_, Stage> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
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
        assert_eq!(withdrawn.start_with(|| Err::<(), _>("busy")), Ok(Err("busy")));
        assert!(withdrawn.withdraw() && withdrawn.start().is_err() && !withdrawn.has_started());
    }
}
