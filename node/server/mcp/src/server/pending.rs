//! The tool calls that a server is running.

use std::collections::BTreeMap;

use mesh30k_ledger::types::Hash;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_util::sync::CancellationToken;

use crate::error::ToolError;

/// Maximum number of concurrent tool calls. It is above the node's own request limit for tokens, so
/// one token cannot use it up.
const CALLS_MAX: u32 = 1_024;

/// Limits the number of concurrent calls, and lets one HTTP request cancel the call of another.
pub(crate) struct PendingCalls {
    slots: Semaphore,
    by_key: Mutex<BTreeMap<Hash, CancellationToken>>,
}

/// A call's place in [`PendingCalls`], until it is dropped.
pub(super) struct Slot<'a> {
    calls: &'a PendingCalls,
    key: Option<Hash>,
    _permit: SemaphorePermit<'a>,
}

impl PendingCalls {
    pub(crate) fn new() -> Self {
        Self {
            slots: Semaphore::new(CALLS_MAX as usize),
            by_key: Mutex::default(),
        }
    }

    pub(super) fn begin(
        &self,
        key: Option<Hash>,
        cancelled: &CancellationToken,
    ) -> Result<Slot<'_>, ToolError> {
        let busy = |_| {
            ToolError::new(format!(
                "the limit of {CALLS_MAX} concurrent calls is reached; retry later"
            ))
        };
        let permit = self.slots.try_acquire().map_err(busy)?;
        self.by_key()
            .extend(key.map(|key| (key, cancelled.clone())));
        Ok(Slot {
            calls: self,
            key,
            _permit: permit,
        })
    }

    pub(super) fn cancel(&self, key: Hash) {
        if let Some(cancelled) = self.by_key().get(&key) {
            cancelled.cancel();
        }
    }

    /// Waits until no call is running.
    pub(super) async fn ended(&self) {
        drop(self.slots.acquire_many(CALLS_MAX).await);
    }

    fn by_key(&self) -> MutexGuard<'_, BTreeMap<Hash, CancellationToken>> {
        self.by_key.lock()
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        if let Some(key) = &self.key {
            self.calls.by_key().remove(key);
        }
    }
}
