//! Tracks the parts running on this host, to prevent duplicate execution and to let a freeze cancel them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mesh30k_ledger::types::{AgentId, ClusterId};
use mesh30k_sandbox::Cancel;

use super::wire::WorkId;

#[derive(Debug)]
struct Entry {
    agent: AgentId,
    cluster: ClusterId,
    cancel: Cancel,
}

/// The parts currently running on this host. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct RunningParts(Arc<Mutex<BTreeMap<WorkId, Entry>>>);

/// A guard that marks a part as running until it is dropped.
#[derive(Debug)]
pub(super) struct Running {
    work: WorkId,
    parts: RunningParts,
    cancel: Cancel,
}

impl RunningParts {
    /// Marks a part as running. Returns `None` if the same work is already running.
    pub(super) fn enter(&self, work: WorkId, agent: AgentId, cluster: ClusterId) -> Option<Running> {
        let cancel = Cancel::default();
        let mut entries = self.entries();
        if entries.contains_key(&work) {
            return None;
        }
        entries.insert(work, Entry { agent, cluster, cancel: cancel.clone() });
        Some(Running { work, parts: self.clone(), cancel })
    }

    /// Cancels the parts of every agent for which `is_frozen` is true, and returns the number of parts cancelled.
    pub(super) fn stop(&self, is_frozen: impl Fn(AgentId, ClusterId) -> bool) -> usize {
        let entries = self.entries();
        let frozen = entries.values().filter(|entry| is_frozen(entry.agent, entry.cluster));
        frozen.map(|entry| entry.cancel.cancel()).count()
    }

    /// Returns the number of an agent's parts that are running or waiting for the sandbox.
    pub fn queue_depth(&self, agent: AgentId) -> u32 {
        u32::try_from(self.entries().values().filter(|entry| entry.agent == agent).count()).unwrap_or(u32::MAX)
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<WorkId, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Running {
    /// Returns the part's cancellation handle.
    pub(super) fn cancel(&self) -> Cancel {
        self.cancel.clone()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.parts.entries().remove(&self.work);
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::{Hash, SectorId};

    use super::*;

    fn work(part: u32) -> WorkId {
        WorkId { escrow: Hash([9; 32]), part, input: Hash([3; 32]) }
    }

    fn cluster(sector: u32) -> ClusterId {
        ClusterId { sector: SectorId(sector), index: 0 }
    }

    #[test]
    fn same_work_never_runs_concurrently() {
        let parts = RunningParts::default();
        let first = parts.enter(work(1), AgentId(1), cluster(0));
        assert!(first.is_some() && parts.enter(work(1), AgentId(2), cluster(0)).is_none());
        assert_eq!([1, 2].map(|agent| parts.queue_depth(AgentId(agent))), [1, 0]);
        drop(first);
        assert!(parts.enter(work(1), AgentId(2), cluster(0)).is_some());
    }

    #[test]
    fn freeze_cancels_only_parts_in_scope() {
        let parts = RunningParts::default();
        let inside = parts.enter(work(1), AgentId(1), cluster(1)).unwrap();
        let outside = parts.enter(work(2), AgentId(2), cluster(2)).unwrap();
        assert_eq!(parts.stop(|_, cluster| cluster.sector == SectorId(1)), 1);
        assert!(inside.cancel().is_cancelled() && !outside.cancel().is_cancelled());
    }
}
