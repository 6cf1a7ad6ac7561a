//! Counts the parts that each agent is working on.

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_ledger::types::AgentId;
use parking_lot::{Mutex, MutexGuard};

/// The number of parts in progress on this host, by agent. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct RunningParts(Arc<Mutex<BTreeMap<AgentId, u32>>>);

/// Counts a part as in progress until it is dropped.
#[derive(Debug)]
pub struct Running(RunningParts, AgentId);

impl RunningParts {
    /// Counts a part of `agent` until the result is dropped.
    #[must_use]
    pub fn enter(&self, agent: AgentId) -> Running {
        *self.counts().entry(agent).or_default() += 1;
        Running(self.clone(), agent)
    }

    /// Returns the number of an agent's parts that are running or waiting for the sandbox.
    pub fn queue_depth(&self, agent: AgentId) -> u32 {
        self.counts().get(&agent).copied().unwrap_or(0)
    }

    fn counts(&self) -> MutexGuard<'_, BTreeMap<AgentId, u32>> {
        self.0.lock()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0
            .counts()
            .entry(self.1)
            .and_modify(|count| *count -= 1);
    }
}
