//! What the node's work on conflicts needs of the agents that are hosted and led here.

use std::collections::BTreeSet;
use std::sync::Arc;

use mesh30k_api::harness::Fault;
use mesh30k_core::conflict::{ReportKind, Suspicion};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{AgentId, Hash, NodeId};

use super::ArrivalHandle;
use crate::harness::Harness;
use crate::host::context_hash;
use crate::refusal::EventError;

impl ArrivalHandle {
    /// Keeps a suspicion until it is taken to be reported; what finds no room is counted.
    pub fn suspect(&self, suspicion: Suspicion) {
        self.0.shared.suspect(suspicion);
    }

    /// Those whose turn it is.
    #[must_use]
    pub fn take_suspicions(&self, kind: ReportKind, host_of: impl Fn(AgentId) -> Option<NodeId>) -> Vec<Suspicion> {
        self.0.shared.outbox().take(kind, host_of)
    }

    /// These agents are to have no part in events; gives those who had none until now.
    pub fn set_quarantined(&self, agents: &BTreeSet<AgentId>) -> Arc<BTreeSet<AgentId>> {
        let before = self.0.shared.quarantined.load_full();
        if *before != *agents {
            self.0.shared.quarantined.store(Arc::new(agents.clone()));
            self.nudge();
        }
        before
    }

    /// The context that follows from the rules in force here.
    #[must_use]
    pub fn context_hash(&self, chain: &ChainContext) -> Hash {
        context_hash(chain, &self.0.shared.rules())
    }

    /// Reads the context of hosted agents from the ledger again.
    ///
    /// # Errors
    /// When the ledger can't be read.
    pub fn reload_context(&self, agents: &[AgentId]) -> Result<(), EventError> {
        let harness = self.harness();
        for agent in agents.iter().filter(|agent| harness.has(**agent, Fault::WrongContext)) {
            harness.set_fault(*agent, None);
        }
        self.refresh_rules()
    }

    #[must_use]
    pub fn harness(&self) -> &Harness {
        &self.0.shared.harness
    }
}
