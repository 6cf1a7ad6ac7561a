//! `ArrivalHandle` methods for conflict resolution. They apply to the agents that this node hosts
//! or leads.

use std::collections::BTreeSet;
use std::sync::Arc;

use mesh30k_api::harness::Fault;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{AgentId, Hash, NodeId};
use mesh30k_membership_core::conflict::{ReportKind, Suspicion};

use super::ArrivalHandle;
use crate::harness::Harness;
use crate::host::context_hash;
use crate::refusal::EventError;

impl ArrivalHandle {
    /// Queues a report of a suspected wrong answer. If the queue is full, the report is dropped and
    /// a counter is incremented.
    pub fn suspect(&self, suspicion: Suspicion) {
        self.0.shared.suspect(suspicion);
    }

    /// Dequeues suspected wrong answers of the given kind. Returns at most one report's worth per
    /// accused host.
    #[must_use]
    pub fn take_suspicions(
        &self,
        kind: ReportKind,
        host_of: impl Fn(AgentId) -> Option<NodeId>,
    ) -> Vec<Suspicion> {
        self.0.shared.outbox().take(kind, host_of)
    }

    /// Sets the quarantined agents, which are excluded from events. Returns the previous set.
    pub fn set_quarantined(&self, agents: &BTreeSet<AgentId>) -> Arc<BTreeSet<AgentId>> {
        let before = self.0.shared.quarantined.load_full();
        if *before != *agents {
            self.0.shared.quarantined.store(Arc::new(agents.clone()));
            self.nudge();
        }
        before
    }

    /// Returns the context hash for this node's current rules.
    pub fn context_hash(&self, chain: &ChainContext) -> Hash {
        context_hash(chain, &self.0.shared.rules())
    }

    /// Reloads the event rules from the ledger, which updates the context hash of the hosted
    /// agents.
    pub fn reload_context(&self, agents: &[AgentId]) -> Result<(), EventError> {
        let harness = self.harness();
        for agent in agents
            .iter()
            .filter(|agent| harness.has(**agent, Fault::WrongContext))
        {
            harness.set_fault(*agent, None);
        }
        self.refresh_rules()
    }

    pub fn harness(&self) -> &Harness {
        &self.0.shared.harness
    }
}
