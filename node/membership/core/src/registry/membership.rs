//! The set of agents in a sector view. It changes only when agents join or leave.

use super::{Capabilities, Record};
use mesh30k_ledger::types::AgentId;
use std::sync::Arc;

/// Maps each agent of a view to its *slot*: its index in the view's `records` and `rows`. Views
/// share this map until an agent joins or leaves, so applying a heartbeat does not copy it.
#[derive(Debug, Default)]
pub(super) struct Membership {
    /// Sorted agent ids. An agent's index is its slot.
    agents: Vec<AgentId>,
    union: Capabilities,
}

impl Membership {
    /// Builds the membership from records sorted by agent id.
    pub(super) fn of(records: &[Arc<Record>]) -> Self {
        let union = records.iter().fold(Capabilities(0), |union, record| {
            union.union(record.capabilities)
        });
        Self {
            agents: records.iter().map(|record| record.agent).collect(),
            union,
        }
    }

    /// Returns the agent ids in ascending order.
    pub(super) fn agents(&self) -> &[AgentId] {
        &self.agents
    }

    /// Returns the index of `agent` in the view's records.
    pub(super) fn slot(&self, agent: AgentId) -> Option<usize> {
        self.agents.binary_search(&agent).ok()
    }

    /// Returns the union of all agents' capabilities.
    pub(super) const fn union(&self) -> Capabilities {
        self.union
    }
}
