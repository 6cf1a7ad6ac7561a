//! Finds the logs of a run while it is in progress, and keeps their tails in memory if it is stopped.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use mesh30k_ledger::types::NodeId;
use mesh30k_native::{Logs, Tail, Tails};
use mesh30k_types::failure::Failure;
use parking_lot::{Mutex, MutexGuard};

use super::Executor;
use crate::services::blocking;
use crate::wire::{LogTail, LogTails, RunKey};

/// Maximum number of stopped runs whose tails are kept. They take at most 16 MiB.
const STOPPED_MAX: usize = 512;

/// The logs of the running and the recently stopped parts, own and foreign.
#[derive(Default)]
pub(super) struct LiveLogs(Mutex<Runs>);

#[derive(Default)]
struct Runs {
    live: BTreeMap<RunKey, Arc<Logs>>,
    /// Oldest first.
    stopped: VecDeque<(RunKey, Tails)>,
}

/// Keeps a run in the registry until it is dropped. It must outlive the run, which saves its tails when it is dropped.
pub(super) struct Registration<'a> {
    pub(super) logs: Arc<Logs>,
    key: RunKey,
    registry: &'a LiveLogs,
}

impl Executor {
    /// Returns the ends of the streams of a native run that its requester has given up, if this host has them.
    pub(crate) async fn log_tails(&self, key: RunKey) -> Result<Option<LogTails>, Failure> {
        // The cancellation may still be on its way.
        let live = match self.live.get(&key) {
            Some(logs) => blocking(move || logs.tails()).await?,
            None => None,
        };
        let tails = live.or_else(|| self.live.runs().tails(&key).cloned());
        let for_wire = |Tail { offset, bytes }| LogTail { offset, bytes };
        Ok(tails.map(|tails| LogTails { stdout: for_wire(tails.stdout), stderr: for_wire(tails.stderr) }))
    }
}

impl LiveLogs {
    pub(super) fn register(&self, key: RunKey) -> Registration<'_> {
        let logs = Arc::new(Logs::default());
        self.runs().live.insert(key, Arc::clone(&logs));
        Registration { logs, key, registry: self }
    }

    pub(super) fn get(&self, key: &RunKey) -> Option<Arc<Logs>> {
        self.runs().live.get(key).cloned()
    }

    fn runs(&self) -> MutexGuard<'_, Runs> {
        self.0.lock()
    }
}

impl Runs {
    fn tails(&self, key: &RunKey) -> Option<&Tails> {
        self.stopped.iter().rfind(|(stopped, _)| stopped == key).map(|(_, tails)| tails)
    }

    /// Adds the tails of a run. At the limit, the requester with the most entries loses its oldest.
    fn keep(&mut self, key: RunKey, tails: Tails) {
        self.stopped.push_back((key, tails));
        if self.stopped.len() <= STOPPED_MAX {
            return;
        }
        let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
        for ((requester, _), _) in &self.stopped {
            *counts.entry(*requester).or_default() += 1;
        }
        let most = counts.values().max();
        if let Some(oldest) = self.stopped.iter().position(|((requester, _), _)| counts.get(requester) == most) {
            self.stopped.remove(oldest);
        }
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut runs = self.registry.runs();
        // A new run may have taken the key while this one was stopping.
        if runs.live.get(&self.key).is_some_and(|current| Arc::ptr_eq(current, &self.logs)) {
            runs.live.remove(&self.key);
        }
        if let Some(tails) = self.logs.saved_tails() {
            runs.keep(self.key, tails);
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::Hash;
    use mesh30k_tasks_core::order::RunId;

    use super::*;

    #[test]
    fn requester_displaces_only_its_own_oldest_tails() {
        let key = |node, part| (NodeId(node), RunId { task: Hash::ZERO, part, work: Hash::ZERO, attempt: 0 });
        let mut runs = Runs::default();
        runs.keep(key(1, 0), Tails::default());
        (0..600).for_each(|part| runs.keep(key(2, part), Tails::default()));
        assert_eq!(runs.stopped.len(), STOPPED_MAX);
        assert_eq!([key(1, 0), key(2, 0), key(2, 599)].map(|key| runs.tails(&key).is_some()), [true, false, true]);
    }
}
