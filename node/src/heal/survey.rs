//! The part of the node that is asked to heal: hosts first, then offices, contexts and breakers, for each needs those before it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use mesh30k_api::heal::{HealAction, HealOutcome, HealReport, HealStep, is_within};
use mesh30k_api::journal::ChangeKind;
use mesh30k_core::registry::AgentState;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::types::{AgentId, Capabilities, NodeId, Scope};
use mesh30k_p2p::RequestError;
use mesh30k_runtime::lanes;
use tokio::time::{sleep, timeout};

use super::wire::Request;
use crate::api::Member;
use crate::attached::one_line;

/// Hosts asked and contexts reloaded by one order, at most: a node has only so many connections.
const HOSTS_MAX: usize = 48;
const CONTEXTS_MAX: usize = 64;
/// For a host to say what it would do, and to do it.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const MEND_TIMEOUT: Duration = Duration::from_secs(40);
/// An election, and a lease that runs out.
const SUCCESSION_TIMEOUT: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// One run over a scope.
pub(crate) struct Survey<'a> {
    member: &'a Member,
    request: Request,
    agents: Vec<AgentRecord>,
    /// Of each node that was asked, whether it answered.
    answered: BTreeMap<NodeId, bool>,
    report: HealReport,
}

impl<'a> Survey<'a> {
    /// Nothing for a scope without agents.
    pub(crate) fn of(member: &'a Member, request: Request) -> Option<Self> {
        let (roster, scope) = (member.mesh.roster(), request.scope());
        let agents: Vec<_> = roster.agents.values().filter(|it| scope.covers(it.id, it.cluster)).copied().collect();
        let (answered, report) = Default::default();
        (!agents.is_empty()).then_some(Self { member, request, agents, answered, report })
    }

    pub(crate) async fn run(mut self) -> HealReport {
        self.member.mesh.refresh().await;
        self.hosts().await;
        self.offices().await;
        self.contexts().await;
        self.breakers();
        if !self.request.is_dry() {
            self.member.mesh.journal().info(ChangeKind::Heal, self.request.scope(), "heal ordered", &self.report);
        }
        self.report
    }

    async fn hosts(&mut self) {
        let (registry, now) = (self.member.mesh.registry(), self.member.mesh.now());
        // Where not all can be asked, those with the most agents that are inactive or attached.
        let mut urgency: BTreeMap<NodeId, usize> = BTreeMap::new();
        for agent in &self.agents {
            *urgency.entry(agent.node).or_default() += usize::from(agent.capabilities.contains(Capabilities::ATTACHED))
                + usize::from(registry.state(agent.id, now) != Some(AgentState::Active));
        }
        for holder in self.office_scopes().into_iter().filter_map(|office| self.holder(office)) {
            urgency.entry(holder).or_default();
        }
        let mut hosts: Vec<NodeId> = urgency.keys().copied().collect();
        hosts.sort_by_key(|host| std::cmp::Reverse(urgency.get(host)));
        self.report.unasked += hosts.drain(hosts.len().min(HOSTS_MAX)..).count();
        hosts.sort_unstable();
        let answers = join_all(hosts.iter().map(|host| self.visit(*host))).await;
        for (host, answer) in hosts.into_iter().zip(answers) {
            let hosted = self.agents.iter().filter(|agent| agent.node == host).count();
            let is_there = matches!(answer, Ok(_) | Err(RequestError::Refused { .. } | RequestError::Busy));
            let (outcome, detail) = match &answer {
                Ok(_) => (HealOutcome::Well, "answers".to_owned()),
                Err(error) if is_there => (HealOutcome::Failed, one_line(&error.to_string())),
                Err(_) => (
                    HealOutcome::Failed,
                    format!("does not answer, nor do its {hosted} agents here; start it, or mend the way to it"),
                ),
            };
            self.answered.insert(host, is_there);
            self.report.steps.push(HealStep::new(HealAction::Probe, format_args!("node:{host}"), outcome, detail));
            self.report.steps.extend(answer.unwrap_or_default());
        }
    }

    /// Only a host that has something to mend is shown the order.
    async fn visit(&self, host: NodeId) -> Result<Vec<HealStep>, RequestError> {
        if host == self.member.mesh.me() {
            return Ok(self.member.healer.mend(&self.request).await);
        }
        let planned = self.ask(host, &Request::DryRun(self.request.scope()), PROBE_TIMEOUT).await?;
        if planned.is_empty() || self.request.is_dry() {
            return Ok(planned);
        }
        // It answered a moment ago: to be slow at mending makes no office vacant and keeps no breaker open.
        Ok(self.ask(host, &self.request, MEND_TIMEOUT).await.unwrap_or_else(|error| {
            let detail = one_line(&format!("node {host} did not say what it did: {error}"));
            let unknown = |step| HealStep { outcome: HealOutcome::Failed, detail: detail.clone(), ..step };
            planned
                .into_iter()
                .map(|step| if step.outcome == HealOutcome::Planned { unknown(step) } else { step })
                .collect()
        }))
    }

    async fn ask(&self, host: NodeId, request: &Request, within: Duration) -> Result<Vec<HealStep>, RequestError> {
        let mesh = &self.member.mesh;
        let peer = mesh.roster().peer_of(host).ok_or(RequestError::Lost)?;
        let answer = mesh.post().control().request(peer, lanes::HEAL, encode(request).into(), within).await?;
        let steps: Vec<HealStep> = postcard::from_bytes(&answer).map_err(|_| RequestError::Lost)?;
        Ok(credible(steps, self.agents.iter().filter(|agent| agent.node == host).map(|agent| agent.id)))
    }

    /// Only a sector's group fills offices; here it is waited for.
    async fn offices(&mut self) {
        let offices = self.office_scopes();
        let vacant: BTreeSet<Scope> = offices.iter().copied().filter(|office| self.holder(*office).is_none()).collect();
        let filled = async {
            while !self.request.is_dry() && vacant.iter().any(|office| self.holder(*office).is_none()) {
                sleep(LOOK_EVERY).await;
                self.member.mesh.refresh().await;
            }
        };
        // What is vacant still is told below.
        let _ = timeout(SUCCESSION_TIMEOUT, filled).await;
        for office in offices {
            let (action, role, remedy) = match office {
                Scope::Sector(_) => {
                    (HealAction::Replace, "coordinator", "most of its voters must run and hear each other")
                }
                _ => (HealAction::Move, "lead", "its sector's coordinator appoints one"),
            };
            let (outcome, detail) = match self.holder(office) {
                Some(node) if vacant.contains(&office) => {
                    (HealOutcome::Mended, format!("node {node} took over as {role}"))
                }
                Some(node) => (HealOutcome::Well, format!("node {node} is its {role}")),
                None if self.request.is_dry() => (HealOutcome::Planned, format!("wait for another {role}")),
                None => (HealOutcome::Failed, format!("no {role} answers; {remedy}")),
            };
            self.report.steps.push(HealStep::new(action, office, outcome, detail));
        }
    }

    fn office_scopes(&self) -> BTreeSet<Scope> {
        self.agents.iter().flat_map(|it| [Scope::Sector(it.cluster.sector), Scope::Cluster(it.cluster)]).collect()
    }

    /// Who holds an office, unless it did not answer.
    fn holder(&self, office: Scope) -> Option<NodeId> {
        self.member.mesh.holder_of(office).filter(|node| self.answered.get(node) != Some(&false))
    }

    async fn contexts(&mut self) {
        let (registry, now) = (self.member.mesh.registry(), self.member.mesh.now());
        let mut held: Vec<AgentId> = self.agents.iter().map(|agent| agent.id).collect();
        held.retain(|agent| registry.state(*agent, now) == Some(AgentState::Quarantined));
        self.report.unasked += held.drain(held.len().min(CONTEXTS_MAX)..).count();
        // A coordinator takes few requests of one node at a time.
        for some in held.chunks(16) {
            let steps = join_all(some.iter().map(|agent| self.reload(*agent))).await;
            self.report.steps.extend(steps);
        }
    }

    async fn reload(&self, agent: AgentId) -> HealStep {
        let step = |outcome, detail: &str| HealStep::new(HealAction::Sync, Scope::Agent(agent), outcome, detail);
        if self.request.is_dry() {
            return step(HealOutcome::Planned, "quarantined; reload its context and check it");
        }
        match self.member.conflicts.reload(agent).await {
            Ok(true) => step(HealOutcome::Mended, "its context is the one on record again"),
            Ok(false) => {
                step(HealOutcome::Failed, &format!("stays quarantined: `mesh30k conflict list --agent {agent}`"))
            }
            Err(error) => step(HealOutcome::Failed, &one_line(&error.to_string())),
        }
    }

    /// Of those that lie within the scope: healing one agent closes no sector's breaker.
    fn breakers(&mut self) {
        let target = self.request.scope();
        for breaker in self.member.mesh.health().report().breakers {
            let scope = breaker.scope;
            if !is_within(scope, target) {
                continue;
            }
            let hosts: BTreeSet<NodeId> =
                self.agents.iter().filter(|it| scope.covers(it.id, it.cluster)).map(|it| it.node).collect();
            let probes: Vec<bool> = hosts.iter().filter_map(|host| self.answered.get(host).copied()).collect();
            let step = reset(scope, breaker.is_by_hand, &probes);
            self.report.closable.extend((step.outcome == HealOutcome::Planned).then_some(scope));
            self.report.steps.push(step);
        }
    }
}

/// A host speaks for its own agents only, once of the checkpoint of each and once of its program.
fn credible(steps: Vec<HealStep>, own: impl Iterator<Item = AgentId>) -> Vec<HealStep> {
    let topics = |agent| [HealAction::Checkpoint, HealAction::Restart].map(|it| (it, Scope::Agent(agent).to_string()));
    let mut untold: BTreeSet<_> = own.flat_map(topics).collect();
    let steps = steps.into_iter().filter(|step| untold.remove(&(step.action, step.subject.clone())));
    steps.map(|step| HealStep { detail: one_line(&step.detail), ..step }).collect()
}

/// What is to become of a breaker; `probes` says of each of its hosts that was asked whether it answered.
fn reset(scope: Scope, is_by_hand: bool, probes: &[bool]) -> HealStep {
    let (there, asked) = (probes.iter().filter(|is_there| **is_there).count(), probes.len());
    let (outcome, detail) = if is_by_hand {
        (HealOutcome::Skipped, format!("opened by hand, so closed by hand: `mesh30k breaker close {scope}`"))
    } else if asked == 0 {
        (HealOutcome::Failed, format!("none of its hosts was asked: `mesh30k heal {scope}`"))
    } else if there * 2 <= asked {
        (HealOutcome::Failed, format!("{there} of {asked} hosts answer; it stays open"))
    } else {
        (HealOutcome::Planned, format!("{there} of {asked} hosts answer; close it"))
    };
    HealStep::new(HealAction::Reset, scope, outcome, detail)
}

#[cfg(test)]
mod tests {
    use HealAction::{Reset, Restart};
    use HealOutcome::{Failed, Planned, Skipped};

    use super::*;

    #[test]
    fn a_host_speaks_once_and_plainly_of_what_is_its_own() {
        let said = [(Reset, "agent:7"), (Restart, "agent:8"), (Restart, "agent:7"), (Restart, "agent:7")];
        let said = said.map(|(action, subject)| HealStep::new(action, subject, Failed, "a\u{1b}b"));
        let kept = credible(said.into(), [AgentId(7)].into_iter());
        let kept = Vec::from_iter(kept.iter().map(|step| (step.action, &*step.subject, &*step.detail)));
        assert_eq!(kept, [(Restart, "agent:7", "a b")]);
    }

    #[test]
    fn a_breaker_closes_when_most_hosts_answer_and_one_opened_by_hand_is_no_failure() {
        let cases: [(bool, &[bool]); 4] =
            [(true, &[true]), (false, &[]), (false, &[true, false]), (false, &[true, true, false])];
        let outcomes = cases.map(|(is_by_hand, probes)| reset(Scope::Global, is_by_hand, probes).outcome);
        assert_eq!(outcomes, [Skipped, Failed, Failed, Planned]);
    }
}
