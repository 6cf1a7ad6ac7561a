//! The engine-independent sandbox interface.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{Execution, ExecutionError, HostFunction, Limits};

/// A cancellation token that stops a running task within a few milliseconds. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub struct Cancel(Arc<AtomicBool>);

impl Cancel {
    /// Cancels every task that was started with this token.
    pub fn cancel(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Returns `true` if the token has been cancelled.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// A request to execute one task.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    /// The WebAssembly module, in binary format.
    pub module: &'a [u8],
    pub input: &'a [u8],
    /// Resource limits for the task.
    pub limits: Limits,
    /// Host functions that the module may import.
    pub grants: &'a [HostFunction],
    /// Token that cancels the task.
    pub cancel: &'a Cancel,
}

/// A WebAssembly sandbox. Calls block until the task ends, so make them on a blocking thread.
pub trait TaskEngine: Send + Sync + 'static {
    /// Returns the engine's name and version. They are included in every receipt.
    fn id(&self) -> &'static str;

    /// Validates a module: it must be well-formed, have the required exports and import only granted host functions.
    /// The module is also instantiated under the default limits, as it would be for a task.
    ///
    /// # Errors
    /// Returns [`ExecutionError::BadModule`], [`ExecutionError::NotGranted`], or the error that stopped the module's
    /// initialisation.
    fn check(&self, module: &[u8], grants: &[HostFunction]) -> Result<(), ExecutionError>;

    /// Runs a task until it finishes or reaches a limit.
    ///
    /// # Errors
    /// Returns an [`ExecutionError`] if the task is rejected, traps, is cancelled or reaches a limit.
    fn execute(&self, request: Request<'_>) -> Result<Execution, ExecutionError>;
}
