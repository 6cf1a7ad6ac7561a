//! The kill switch: applies freezes and the safety policy to work.
//!
//! Both refuse new work. A denial also ends running work. A freeze suspends a job until the thaw,
//! but ends a call, because the node cannot suspend an attached agent.

use std::time::Duration;

use mesh30k_ledger::types::{AgentId, Capabilities, Hash, Scope};
use mesh30k_membership::mesh::MeshHandle;
use mesh30k_sandbox::StartGate;
use mesh30k_tasks_core::order::Work;
use mesh30k_tasks_core::placement::PlacementError;
use mesh30k_types::failure::{Failure, FailureCode};

/// Interval at which running work is checked for a freeze that began without a notification.
const FREEZE_CHECK: Duration = Duration::from_secs(1);

/// Applies this node's view of the freezes and the policy.
pub struct KillSwitch {
    mesh: MeshHandle,
}

impl KillSwitch {
    /// Returns a kill switch that follows the freezes and the policy of `mesh`.
    pub const fn new(mesh: MeshHandle) -> Self {
        Self { mesh }
    }

    /// Checks that an agent may work.
    pub fn check_agent(&self, agent: AgentId) -> Result<(), PlacementError> {
        let mesh = &self.mesh;
        let roster = mesh.roster();
        let view = mesh.freezes().view();
        let Some(record) = roster.agents.get(&agent) else {
            return Ok(());
        };

        if let Some(denial) = view.policy().of_agent(agent, record.capabilities) {
            return Err(PlacementError::Denied(denial));
        }
        match view.active().why(agent, record.cluster, mesh.now()) {
            Some(freeze) => Err(PlacementError::Frozen(freeze)),
            None => Ok(()),
        }
    }

    /// Returns whether this node knows of a freeze that covers an agent, which may be on any host.
    pub fn is_frozen(&self, agent: AgentId) -> bool {
        self.freeze_of(Some(agent)).is_some()
    }

    /// Returns the freeze that covers work under an agent. Only a global freeze covers work without
    /// one.
    pub fn freeze_of(&self, agent: Option<AgentId>) -> Option<Failure> {
        match self.check_work(agent) {
            Err(freeze @ PlacementError::Frozen(_)) => Some(freeze.into()),
            _ => None,
        }
    }

    /// Fails if freezes leave this node no agent under which it could run a job.
    pub fn check_node_thawed(&self) -> Result<(), Failure> {
        let roster = self.mesh.roster();
        let agents = roster
            .hosted_by(self.mesh.me())
            .filter(|it| it.capabilities.contains(Capabilities::COMPUTE));
        let freezes: Option<Vec<_>> = agents.map(|agent| self.freeze_of(Some(agent.id))).collect();
        self.freeze_of(None)
            .or_else(|| freezes?.pop())
            .map_or(Ok(()), Err)
    }

    /// Freezes and thaws a job through its gate. Returns once the run must end. Poll it before the
    /// run itself.
    pub async fn enforce(&self, agent: Option<AgentId>, work: &Work, gate: &StartGate) -> Failure {
        let can_suspend = !matches!(work, Work::Call(_));
        let check = || match self.check_work(agent) {
            Err(PlacementError::Frozen(_)) if can_suspend => {
                gate.set_frozen(true);
                Ok(())
            }
            checked => checked.inspect(|()| gate.set_frozen(false)),
        };
        let refusal = self.first_refusal(check).await;
        if gate.has_started() {
            refusal
        } else {
            before_start(refusal)
        }
    }

    fn check_work(&self, agent: Option<AgentId>) -> Result<(), PlacementError> {
        agent.map_or(Ok(()), |agent| self.check_agent(agent))?;
        let global = self
            .mesh
            .freezes()
            .view()
            .active()
            .scope(Scope::Global, self.mesh.now());
        global.map_or(Ok(()), |freeze| Err(PlacementError::Frozen(freeze)))
    }

    /// Checks that a module, or the skill that the hash stands for, is allowed.
    pub fn check_module(&self, module: Hash) -> Result<(), PlacementError> {
        let denial = self.mesh.freezes().view().policy().of_module(module);
        denial.map_or(Ok(()), |denial| Err(PlacementError::Denied(denial)))
    }

    /// Returns once an agent is frozen or denied.
    pub async fn stopped(&self, agent: AgentId) -> Failure {
        self.first_refusal(|| self.check_agent(agent)).await
    }

    /// Drives `run`, unless the module is or becomes denied.
    pub async fn unless_denied<T>(
        &self,
        module: Hash,
        run: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            refusal = self.first_refusal(|| self.check_module(module)) => Err(refusal),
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

/// Converts a `Frozen` failure into one that tells the caller the work never started, so that even
/// an at-most-once call can be retried.
pub fn before_start(refusal: Failure) -> Failure {
    if refusal.code == FailureCode::Frozen {
        Failure::absent(refusal.detail)
    } else {
        refusal
    }
}
