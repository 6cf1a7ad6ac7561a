//! Finds the logs of a run while it is in progress.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mesh30k_native::Logs;

use crate::wire::RunKey;

/// The logs of the running parts, own and foreign.
#[derive(Default)]
pub(super) struct LiveLogs(Mutex<BTreeMap<RunKey, Arc<Logs>>>);

/// Keeps a run in the registry until it is dropped.
pub(super) struct Registration<'a> {
    pub(super) logs: Arc<Logs>,
    key: RunKey,
    registry: &'a LiveLogs,
}

impl LiveLogs {
    pub(super) fn register(&self, key: RunKey) -> Registration<'_> {
        let logs = Arc::new(Logs::default());
        self.runs().insert(key, Arc::clone(&logs));
        Registration { logs, key, registry: self }
    }

    pub(super) fn get(&self, key: &RunKey) -> Option<Arc<Logs>> {
        self.runs().get(key).cloned()
    }

    fn runs(&self) -> MutexGuard<'_, BTreeMap<RunKey, Arc<Logs>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut runs = self.registry.runs();
        // A new run may have taken the key while this one was stopping.
        if runs.get(&self.key).is_some_and(|current| Arc::ptr_eq(current, &self.logs)) {
            runs.remove(&self.key);
        }
    }
}
