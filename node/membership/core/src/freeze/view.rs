//! Read-only snapshot of the active freezes and the safety policy, shared between the components of
//! a node.

use std::sync::Arc;

use mesh30k_ledger::features::freeze::FreezeRecord;
use mesh30k_ledger::features::policy::Policy;
use mesh30k_ledger::types::{AgentId, Capabilities, ClusterId, Scope, TxId};
use mesh30k_types::time::MeshTimeUs;

use super::ActiveFreezes;

/// A snapshot of the active freezes and the safety policy. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct FreezeView {
    active: Arc<ActiveFreezes>,
    policy: Arc<Policy>,
    /// Id and receive time (mesh time) of the newest command that this node received, if any.
    pub last_command: Option<(TxId, MeshTimeUs)>,
    /// Increases with every change.
    pub version: u64,
}

impl FreezeView {
    /// Creates a snapshot of `active`. See the fields for `last_command` and `version`.
    pub fn new(
        active: ActiveFreezes,
        last_command: Option<(TxId, MeshTimeUs)>,
        version: u64,
    ) -> Self {
        Self {
            active: Arc::new(active),
            policy: Arc::default(),
            last_command,
            version,
        }
    }

    /// Replaces the safety policy, which is empty at first.
    #[must_use]
    pub fn with_policy(self, policy: Arc<Policy>) -> Self {
        Self { policy, ..self }
    }

    /// Returns the safety policy at the last final block.
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Returns `true` if the agent must not work at `now`: it is frozen, or the policy denies it or
    /// its skill.
    pub fn is_stopped(
        &self,
        agent: AgentId,
        capabilities: Capabilities,
        cluster: ClusterId,
        now: MeshTimeUs,
    ) -> bool {
        self.is_frozen(agent, cluster, now) || self.policy.of_agent(agent, capabilities).is_some()
    }

    /// Returns the active freezes, so that task placement can skip frozen agents.
    pub fn active(&self) -> &ActiveFreezes {
        &self.active
    }

    /// Returns `true` if the agent is frozen at `now`, directly or through its cluster, its sector
    /// or the whole mesh.
    pub fn is_frozen(&self, agent: AgentId, cluster: ClusterId, now: MeshTimeUs) -> bool {
        self.active.is_frozen(agent, cluster, now)
    }

    /// Returns `true` if `scope` or an enclosing scope is frozen at `now`.
    ///
    /// For an agent scope, this checks only the agent and global scopes. Use [`Self::is_frozen`] to
    /// also check the agent's cluster and sector.
    pub fn covers(&self, scope: Scope, now: MeshTimeUs) -> bool {
        let cluster_in =
            |cluster: ClusterId| [Scope::Cluster(cluster), Scope::Sector(cluster.sector)];
        let wider = match scope {
            Scope::Global => Vec::new(),
            Scope::Sector(_) | Scope::Agent(_) => vec![scope],
            Scope::Cluster(cluster) => cluster_in(cluster).to_vec(),
        };
        wider
            .into_iter()
            .chain([Scope::Global])
            .any(|scope| self.active.scope(scope, now).is_some())
    }

    /// Returns all freezes active at `now`.
    pub fn list(&self, now: MeshTimeUs) -> Vec<FreezeRecord> {
        self.active.list(now)
    }
}
