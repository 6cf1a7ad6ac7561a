//! Runs a heal command on the node that received it.
//!
//! A run has four stages: it probes hosts, waits for missing coordinators and cluster leads,
//! reloads the contexts of quarantined agents, and checks circuit breakers. Each stage depends on
//! the previous ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use mesh30k_agents::one_line;
use mesh30k_api::event_log::ChangeKind;
use mesh30k_api::heal::{HealAction, HealOutcome, HealReport, HealStep, is_within};
use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::types::{AgentId, Capabilities, NodeId, Scope};
use mesh30k_membership::mesh::MeshHandle;
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_p2p::RequestError;
use mesh30k_runtime::request::{Request, call};
use tokio::time::{sleep, timeout};

use super::Healer;
use super::wire::{DryRun, HealRequest, Order};
use crate::conflicts::ConflictHandle;

/// Maximum number of hosts queried per command, because a node has a limited number of connections.
const HOSTS_MAX: usize = 48;
const CONTEXTS_MAX: usize = 64;
/// Time to wait for a failover. It is long enough for an election and a lease expiry.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// One heal run over a scope.
pub struct HealRun<'a> {
    mesh: &'a MeshHandle,
    healer: &'a Healer,
    conflicts: &'a ConflictHandle,
    request: HealRequest,
    agents: Vec<AgentRecord>,
    /// Maps each queried node to whether it responded.
    answered: BTreeMap<NodeId, bool>,
    report: HealReport,
}

impl<'a> HealRun<'a> {
    /// Prepares a run. Returns `None` if the scope contains no agents.
    pub fn of(
        mesh: &'a MeshHandle,
        healer: &'a Healer,
        conflicts: &'a ConflictHandle,
        request: HealRequest,
    ) -> Option<Self> {
        let roster = mesh.roster();
        let scope = request.scope();
        let agents: Vec<_> = roster
            .agents
            .values()
            .filter(|agent| scope.covers(agent.id, agent.cluster))
            .copied()
            .collect();
        if agents.is_empty() {
            return None;
        }
        let (answered, report) = Default::default();
        Some(Self {
            mesh,
            healer,
            conflicts,
            request,
            agents,
            answered,
            report,
        })
    }

    /// Heals hosts, leadership, contexts and circuit breakers, in that order. Each step needs the
    /// ones before it.
    pub async fn run(mut self) -> HealReport {
        self.refresh().await;
        self.heal_hosts().await;
        self.wait_for_roles().await;
        self.reload_contexts().await;
        self.check_breakers();

        if !self.request.is_dry() {
            for step in self
                .report
                .steps
                .iter()
                .filter(|step| step.outcome != HealOutcome::Healthy)
            {
                tracing::debug!(
                    action = ?step.action,
                    subject = format!("{:.80}", step.subject),
                    outcome = ?step.outcome,
                    detail = format!("{:.200}", step.detail),
                    "a heal step ended"
                );
            }
            self.mesh.journal().info(
                ChangeKind::Heal,
                self.request.scope(),
                "heal ordered",
                &self.report,
            );
        }

        self.report
    }

    /// Fetches the sectors in the scope. Healing the whole mesh visits all of them.
    async fn refresh(&self) {
        let sectors: BTreeSet<_> = self
            .agents
            .iter()
            .map(|agent| agent.cluster.sector)
            .collect();
        self.mesh.refresh(|sector| sectors.contains(&sector)).await;
    }

    async fn heal_hosts(&mut self) {
        let registry = self.mesh.registry();
        let now = self.mesh.now();

        // If there are too many hosts, prefer those with the most inactive or attached agents.
        let mut urgency: BTreeMap<NodeId, usize> = BTreeMap::new();
        for agent in &self.agents {
            *urgency.entry(agent.node).or_default() +=
                usize::from(agent.capabilities.contains(Capabilities::ATTACHED))
                    + usize::from(registry.state(agent.id, now) != Some(AgentState::Active));
        }
        for holder in self
            .role_scopes()
            .into_iter()
            .filter_map(|role_scope| self.holder(role_scope))
        {
            urgency.entry(holder).or_default();
        }

        let mut hosts: Vec<NodeId> = urgency.keys().copied().collect();
        hosts.sort_by_key(|host| std::cmp::Reverse(urgency.get(host)));
        self.report.unchecked += hosts.drain(hosts.len().min(HOSTS_MAX)..).count();
        hosts.sort_unstable();

        let answers = join_all(hosts.iter().map(|host| self.visit(*host))).await;
        for (host, answer) in hosts.into_iter().zip(answers) {
            let hosted = self
                .agents
                .iter()
                .filter(|agent| agent.node == host)
                .count();

            // A refusal also shows that the host is running.
            let is_running = matches!(
                answer,
                Ok(_)
                    | Err(RequestError::Refused { .. }
                        | RequestError::Busy
                        | RequestError::Incompatible(_))
            );
            let (outcome, detail) = match &answer {
                Ok(_) => (HealOutcome::Healthy, "answers".to_owned()),
                Err(error) if is_running => (HealOutcome::Failed, one_line(&error.to_string())),
                Err(_) => (
                    HealOutcome::Failed,
                    format!(
                        "not responding ({hosted} agents in this scope affected); start the node \
                         or check its network connection"
                    ),
                ),
            };

            self.answered.insert(host, is_running);
            self.report.steps.push(HealStep::new(
                HealAction::Probe,
                format_args!("node:{host}"),
                outcome,
                detail,
            ));
            self.report.steps.extend(answer.unwrap_or_default());
        }
    }

    /// Heals one host. The signed command is sent only if the host's dry run returns any steps.
    async fn visit(&self, host: NodeId) -> Result<Vec<HealStep>, RequestError> {
        if host == self.mesh.me() {
            return Ok(self.healer.repair_hosted(&self.request).await);
        }

        let scope = self.request.scope();
        let mut planned = self.ask(host, DryRun { scope }).await?;
        let signed = match &self.request {
            HealRequest::Order { signed } if !planned.is_empty() => signed.clone(),
            _ => return Ok(planned),
        };

        // Report a slow repair as failed steps instead of an error. The host just answered the dry
        // run, but an error would mark it as down. Its roles would then count as vacant, and a
        // breaker could stay open.
        let error = match self.ask(host, Order { signed }).await {
            Ok(steps) => return Ok(steps),
            Err(error) => error,
        };
        let detail = one_line(&format!(
            "node {host} did not report its repair results: {error}"
        ));
        for step in &mut planned {
            if step.outcome == HealOutcome::Planned {
                step.outcome = HealOutcome::Failed;
                step.detail.clone_from(&detail);
            }
        }
        Ok(planned)
    }

    async fn ask(
        &self,
        host: NodeId,
        request: impl Request<HealRequest, Answer = Vec<HealStep>>,
    ) -> Result<Vec<HealStep>, RequestError> {
        let mesh = self.mesh;
        let peer = mesh.roster().peer_of(host).ok_or(RequestError::Lost)?;
        let steps = call(mesh.transport().control(), peer, request).await?;
        Ok(sanitise_steps(
            steps,
            self.agents
                .iter()
                .filter(|agent| agent.node == host)
                .map(|agent| agent.id),
        ))
    }

    /// Waits for vacant coordinator and cluster lead roles to be filled. Only the sector's Raft
    /// group can fill them.
    async fn wait_for_roles(&mut self) {
        let roles = self.role_scopes();
        let vacant: BTreeSet<Scope> = roles
            .iter()
            .copied()
            .filter(|role_scope| self.holder(*role_scope).is_none())
            .collect();

        let filled = async {
            while !self.request.is_dry()
                && vacant
                    .iter()
                    .any(|role_scope| self.holder(*role_scope).is_none())
            {
                sleep(POLL_INTERVAL).await;
                self.refresh().await;
            }
        };
        // Roles that are still vacant are reported below.
        let _ = timeout(FAILOVER_TIMEOUT, filled).await;

        for role_scope in roles {
            let (action, role, remedy) = match role_scope {
                Scope::Sector(_) => (
                    HealAction::Replace,
                    "coordinator",
                    "a majority of the sector's voters must be running and able to reach each \
                     other",
                ),
                _ => (
                    HealAction::Move,
                    "lead",
                    "the sector's coordinator must appoint one",
                ),
            };

            let (outcome, detail) = match self.holder(role_scope) {
                Some(node) if vacant.contains(&role_scope) => (
                    HealOutcome::Repaired,
                    format!("node {node} took over as {role}"),
                ),
                Some(node) => (HealOutcome::Healthy, format!("node {node} is its {role}")),
                None if self.request.is_dry() => {
                    (HealOutcome::Planned, format!("wait for a new {role}"))
                }
                None => (
                    HealOutcome::Failed,
                    format!("no {role} is responding; {remedy}"),
                ),
            };
            self.report
                .steps
                .push(HealStep::new(action, role_scope, outcome, detail));
        }
    }

    fn role_scopes(&self) -> BTreeSet<Scope> {
        self.agents
            .iter()
            .flat_map(|agent| {
                [
                    Scope::Sector(agent.cluster.sector),
                    Scope::Cluster(agent.cluster),
                ]
            })
            .collect()
    }

    /// Returns the node that holds a role, unless it failed to respond.
    fn holder(&self, role_scope: Scope) -> Option<NodeId> {
        self.mesh
            .holder_of(role_scope)
            .filter(|node| self.answered.get(node) != Some(&false))
    }

    async fn reload_contexts(&mut self) {
        let registry = self.mesh.registry();
        let now = self.mesh.now();
        let mut quarantined: Vec<AgentId> = self.agents.iter().map(|agent| agent.id).collect();
        quarantined.retain(|agent| registry.state(*agent, now) == Some(AgentState::Quarantined));
        self.report.unchecked += quarantined
            .drain(quarantined.len().min(CONTEXTS_MAX)..)
            .count();

        // Reload in chunks, because a coordinator limits the concurrent requests from each node.
        for chunk in quarantined.chunks(16) {
            let steps = join_all(chunk.iter().map(|agent| self.reload(*agent))).await;
            self.report.steps.extend(steps);
        }
    }

    async fn reload(&self, agent: AgentId) -> HealStep {
        let step = |outcome, detail: &str| {
            HealStep::new(HealAction::Sync, Scope::Agent(agent), outcome, detail)
        };

        if self.request.is_dry() {
            return step(
                HealOutcome::Planned,
                "quarantined; reload its context and check it",
            );
        }
        match self.conflicts.reload(agent).await {
            Ok(true) => step(HealOutcome::Repaired, "context reloaded and verified"),
            Ok(false) => step(
                HealOutcome::Failed,
                &format!("still quarantined; see `mesh30k mesh conflict list --agent {agent}`"),
            ),
            Err(error) => step(HealOutcome::Failed, &one_line(&error.to_string())),
        }
    }

    /// Checks the circuit breakers that lie within the scope. Healing one agent does not close its
    /// sector's breaker.
    fn check_breakers(&mut self) {
        let target = self.request.scope();
        for breaker in self.mesh.health().report().breakers {
            let scope = breaker.scope;
            if !is_within(scope, target) {
                continue;
            }

            let hosts: BTreeSet<NodeId> = self
                .agents
                .iter()
                .filter(|agent| scope.covers(agent.id, agent.cluster))
                .map(|agent| agent.node)
                .collect();
            let probes: Vec<bool> = hosts
                .iter()
                .filter_map(|host| self.answered.get(host).copied())
                .collect();

            let step = reset(scope, breaker.is_manual, &probes);
            if step.outcome == HealOutcome::Planned {
                self.report.closable.push(scope);
            }
            self.report.steps.push(step);
        }
    }
}

/// Sanitises the steps that a host reported. Keeps at most one checkpoint step and one restart step
/// for each of the host's own agents.
fn sanitise_steps(steps: Vec<HealStep>, own: impl Iterator<Item = AgentId>) -> Vec<HealStep> {
    let topics = |agent| {
        [HealAction::Checkpoint, HealAction::Restart]
            .map(|it| (it, Scope::Agent(agent).to_string()))
    };
    let mut allowed: BTreeSet<_> = own.flat_map(topics).collect();
    let steps = steps
        .into_iter()
        .filter(|step| allowed.remove(&(step.action, step.subject.clone())));
    steps
        .map(|step| HealStep {
            detail: one_line(&step.detail),
            ..step
        })
        .collect()
}

/// Decides whether a circuit breaker can be closed. `probes` records whether each queried host
/// responded.
fn reset(scope: Scope, is_manual: bool, probes: &[bool]) -> HealStep {
    let responding = probes.iter().filter(|is_there| **is_there).count();
    let asked = probes.len();

    let (outcome, detail) = if is_manual {
        (
            HealOutcome::Skipped,
            format!("opened manually; close it with `mesh30k mesh breaker close {scope}`"),
        )
    } else if asked == 0 {
        (
            HealOutcome::Failed,
            format!("none of its hosts was probed; run `mesh30k doctor --fix {scope}`"),
        )
    } else if responding * 2 <= asked {
        (
            HealOutcome::Failed,
            format!("{responding} of {asked} hosts respond; the breaker stays open"),
        )
    } else {
        (
            HealOutcome::Planned,
            format!("{responding} of {asked} hosts respond; close the breaker"),
        )
    };
    HealStep::new(HealAction::Reset, scope, outcome, detail)
}

#[cfg(test)]
mod tests {
    use HealAction::{Reset, Restart};
    use HealOutcome::{Failed, Planned, Skipped};

    use super::*;

    #[test]
    fn host_steps_are_filtered_and_sanitised() {
        let said = [
            (Reset, "agent:7"),
            (Restart, "agent:8"),
            (Restart, "agent:7"),
            (Restart, "agent:7"),
        ];
        let said = said.map(|(action, subject)| HealStep::new(action, subject, Failed, "a\u{1b}b"));
        let kept = sanitise_steps(said.into(), [AgentId(7)].into_iter());
        let kept = Vec::from_iter(
            kept.iter()
                .map(|step| (step.action, &*step.subject, &*step.detail)),
        );
        assert_eq!(kept, [(Restart, "agent:7", "a b")]);
    }

    #[test]
    fn breaker_closes_on_majority_unless_opened_manually() {
        let cases: [(bool, &[bool]); 4] = [
            (true, &[true]),
            (false, &[]),
            (false, &[true, false]),
            (false, &[true, true, false]),
        ];
        let outcomes =
            cases.map(|(is_manual, probes)| reset(Scope::Global, is_manual, probes).outcome);
        assert_eq!(outcomes, [Skipped, Failed, Failed, Planned]);
    }
}
