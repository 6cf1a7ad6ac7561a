//! The kill switch: refuses and stops work that a freeze or the safety policy covers.

use std::time::Duration;

use mesh30k_ledger::types::{AgentId, Hash};
use mesh30k_membership::mesh::MeshHandle;
use mesh30k_tasks_core::placement::PlacementError;
use mesh30k_types::failure::Failure;

/// Interval at which running work is checked for a freeze that began without a notification.
const FREEZE_CHECK: Duration = Duration::from_secs(1);

/// Applies this node's view of the freezes and the policy.
pub(crate) struct KillSwitch {
    mesh: MeshHandle,
}

impl KillSwitch {
    pub(crate) const fn new(mesh: MeshHandle) -> Self {
        Self { mesh }
    }

    /// Returns the freeze or the denial that stops an agent from working, if any.
    pub(crate) fn check_agent(&self, agent: AgentId) -> Result<(), PlacementError> {
        let mesh = &self.mesh;
        let roster = mesh.roster();
        let view = mesh.freezes().view();
        let Some(record) = roster.agents.get(&agent) else { return Ok(()) };
        let denied = view.policy().of_agent(agent, record.capabilities).map(PlacementError::Denied);
        let frozen = || view.active().why(agent, record.cluster, mesh.now()).map(PlacementError::Frozen);
        denied.or_else(frozen).map_or(Ok(()), Err)
    }

    /// Returns whether this node knows of a freeze that covers an agent, which may be on any host.
    pub(crate) fn is_frozen(&self, agent: AgentId) -> bool {
        matches!(self.check_agent(agent), Err(PlacementError::Frozen(_)))
    }

    /// Returns the denial of a module, or of the skill that the hash stands for, if any.
    pub(crate) fn check_module(&self, module: Hash) -> Result<(), PlacementError> {
        let denial = self.mesh.freezes().view().policy().of_module(module);
        denial.map_or(Ok(()), |denial| Err(PlacementError::Denied(denial)))
    }

    /// Returns once an agent is frozen or denied.
    pub(crate) async fn stopped(&self, agent: AgentId) -> Failure {
        self.first_refusal(|| self.check_agent(agent)).await
    }

    /// Returns once a module is denied.
    pub(crate) async fn denied(&self, module: Hash) -> Failure {
        self.first_refusal(|| self.check_module(module)).await
    }

    /// Drives `run`, unless the module is or becomes denied.
    pub(crate) async fn unless_denied<T>(
        &self,
        module: Hash,
        run: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            refusal = self.denied(module) => Err(refusal),
            finished = run => finished,
        }
    }

    /// Repeats `check` whenever the freezes or the policy change, until it fails.
    async fn first_refusal(&self, check: impl Fn() -> Result<(), PlacementError>) -> Failure {
        let mut changes = self.mesh.freezes().watch();
        loop {
            if let Err(obstacle) = check() {
                return obstacle.into();
            }
            if let Ok(Err(_)) = tokio::time::timeout(FREEZE_CHECK, changes.changed()).await {
                return Failure::unavailable("the node is shutting down");
            }
        }
    }
}
