//! The part of a survey that asks hosts for offers.
//!
//! A private mesh asks even the members that seem to be offline, because a task waits for them or
//! names their reasons.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AgentId, Capabilities, NodeId, Uftns};
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::registry::{Breadth, Record};
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::driver::Target;
use mesh30k_tasks_core::order::IN_PROGRESS_MAX;
use mesh30k_tasks_core::placement::calls::{CallKind, reported_work};
use mesh30k_tasks_core::placement::observed::Observed;
use mesh30k_tasks_core::placement::{PlacementError, PlacementRequest, matching};
use mesh30k_tasks_core::run::CallError;
use mesh30k_tasks_core::schedule::{Candidate, CandidateId};
use mesh30k_tasks_core::spec::{Prefer, Program};
use mesh30k_tasks_wire::{OfferFor, OfferRequest};
use mesh30k_types::failure::{Failure, FailureCode, Retry};
use tokio::time::{Instant, timeout_at};

use super::hosts::Shortlist;
use super::{SLOTS_MAX, Survey, Surveyor};

/// Maximum duration of a survey. It covers the first connection to a host behind a distant relay.
const SURVEY_MAX: Duration = Duration::from_secs(15);
/// Maximum number of slots that a task uses on a member of a private mesh.
const MEMBER_SLOTS_MAX: u32 = IN_PROGRESS_MAX as u32;
/// Maximum number of hosts whose refusals are listed.
const REFUSALS_SHOWN_MAX: usize = 32;

/// A host to ask for an offer.
pub(crate) struct Prospect {
    host: NodeId,
    /// The agent that would sign the receipts. A member that has just joined has none yet.
    agent: Option<AgentId>,
    /// The registry's record of an attached agent.
    attached: Option<Arc<Record>>,
    is_established: bool,
    /// The waiting time in the agent's heartbeat. Only a shortlist has this and `observed`.
    claimed_wait_ms: u32,
    observed: Observed,
}

impl Prospect {
    fn id(&self) -> CandidateId {
        CandidateId {
            host: self.host,
            agent: self.attached.as_ref().map(|record| record.agent),
        }
    }
}

impl Surveyor<'_> {
    /// Returns each attached agent of a shortlist, or for a program the best agent of each host.
    pub(super) fn shortlisted(&self, ranked: Shortlist) -> Vec<Prospect> {
        let mut prospects = BTreeMap::new();
        for (record, standing) in ranked {
            let host = record.host;
            let agent = Some(record.agent);
            let claimed_wait_ms = record.impedance.load.wait_ms;
            let observed = self.context.observed(&record);
            let attached = self.submission.agents.map(|_| record);
            let key = (host, attached.as_ref().map(|record| record.agent));
            prospects.entry(key).or_insert(Prospect {
                host,
                agent,
                attached,
                is_established: standing.is_established(),
                claimed_wait_ms,
                observed,
            });
        }
        prospects.into_values().collect()
    }

    /// Returns all registered hosts that may run the task, whether or not they seem to be online.
    pub(crate) async fn members(
        &self,
        survey: &mut Survey,
        request: &PlacementRequest,
    ) -> Result<Vec<Prospect>, StateError> {
        let services = &self.context.services;

        let mut members = Vec::new();
        if self.submission.agents.is_some() {
            let registry = services
                .mesh
                .find_hosts(&request.search(), &mut Breadth::Exhaustive, |_| true)
                .await;
            let records = matching(&registry, request, services.mesh.now());
            members.extend(
                records
                    .into_iter()
                    .map(|record| (record.host, Some(record.agent), Some(record))),
            );
        } else {
            let roster = services.ledger.reader().roster();
            let is_wanted = |host: &NodeId| {
                !request.excluded.contains(host)
                    && request
                        .hosts
                        .as_ref()
                        .is_none_or(|hosts| hosts.contains(host))
            };
            for host in roster.nodes.keys().copied().filter(is_wanted) {
                let agents = || {
                    roster
                        .hosted_by(host)
                        .filter(|it| it.capabilities.contains(Capabilities::COMPUTE))
                        .map(|it| it.id)
                };
                let usable = agents().find(|agent| self.check_member_agent(host, *agent).is_ok());
                members.push((host, usable.or_else(|| agents().next()), None));
            }
        }

        if members.is_empty() {
            survey.exclude(&PlacementError::NoAgent);
        }

        let mut prospects = Vec::new();
        for (host, agent, attached) in members {
            let standing = self
                .context
                .standing(host, Prefer::Fast)?
                .ok_or(PlacementError::Jailed(host));
            let checked = standing.and_then(|_| match agent {
                Some(agent) => self.check_member_agent(host, agent),
                None => Ok(()),
            });
            match checked {
                Ok(()) => prospects.push(Prospect {
                    host,
                    agent,
                    attached,
                    is_established: true,
                    claimed_wait_ms: 0,
                    observed: Observed::default(),
                }),
                Err(obstacle) => survey.exclude_host(host, &obstacle),
            }
        }
        Ok(prospects)
    }

    /// Checks what the mesh has decided about an agent: freezes, denials, quarantine and manually
    /// opened breakers.
    fn check_member_agent(&self, host: NodeId, agent: AgentId) -> Result<(), PlacementError> {
        let mesh = &self.context.services.mesh;
        self.context.executor.kill_switch.check_agent(agent)?;
        if let Some(state @ AgentState::Quarantined) = mesh.registry().state(agent, mesh.now()) {
            return Err(PlacementError::Inactive { agent, host, state });
        }
        let health = mesh.health().view();
        let isolation = mesh
            .roster()
            .agents
            .get(&agent)
            .and_then(|agent| health.manual_isolation(agent.cluster));
        isolation.map_or(Ok(()), |restricted| Err(restricted.into()))
    }

    pub(super) async fn add_offers(
        &self,
        survey: &mut Survey,
        mut prospects: Vec<Prospect>,
        is_quick: bool,
    ) {
        prospects.retain(|it| {
            it.attached
                .as_ref()
                .is_none_or(|record| !self.reject_if_cycle(survey, record.agent))
        });

        let ids = prospects.iter().map(Prospect::id);
        let mut silent: BTreeSet<_> = ids.filter(|on| self.is_connected(on.host)).collect();
        let mut offers: FuturesUnordered<_> = prospects
            .into_iter()
            .map(|prospect| async move { (prospect.id(), self.request_offer(prospect).await) })
            .collect();

        // Each usable offer shortens the wait for the remaining ones.
        let mut deadline = Instant::now() + SURVEY_MAX;
        loop {
            if let Some(latest) = survey.targets.last() {
                let wait = Duration::from_millis(self.survey_wait_ms(latest.candidate, is_quick));
                deadline = deadline.min(Instant::now() + wait);
            }
            let Ok(Some((on, answer))) = timeout_at(deadline, offers.next()).await else {
                survey.is_partial = !offers.is_empty();
                survey.silent.extend(silent);
                return;
            };

            if !matches!(answer, Err(CallError::Unreachable(_))) {
                silent.remove(&on);
            }
            match answer {
                Ok(target) => self.add(survey, target),
                Err(error) => survey.refusals.push((on.host, error.into())),
            }
        }
    }

    fn is_connected(&self, host: NodeId) -> bool {
        let services = &self.context.services;
        let peer = services.ledger.reader().roster().peer_of(host);
        peer.is_some_and(|peer| services.control.is_connected(&peer))
    }

    /// Returns how long to wait for further offers. A nearby, slow copy of an agent must not end the
    /// survey before a distant, fast one has answered.
    fn survey_wait_ms(&self, mut found: Candidate, is_quick: bool) -> u64 {
        if let Some(kind) = CallKind::of(self.submission, 0)
            && let Some(agent) = found.id.agent
        {
            let calls = self.context.observed_calls.lock();
            found.wait_ms = found.wait_ms.max(calls.lag_ms(kind, agent, monotonic()));
        }
        found.survey_wait_ms(is_quick)
    }

    /// Makes the hosts' refusals the obstacle of the survey. The hosts that are worth waiting for
    /// come first.
    pub(super) fn explain_refusals(&self, survey: &mut Survey) {
        let knows_all_hosts = self.context.services.kind().is_membership_closed();
        let is_final = |refusal: &Failure| refusal.code.retry() != Retry::Later;
        // Put drains first. The first refusal gives the obstacle its code, and a task waits
        // indefinitely for a drain.
        let rank = |refusal: &Failure| (is_final(refusal), refusal.code != FailureCode::Draining);
        survey
            .refusals
            .sort_by_key(|(host, refusal)| (rank(refusal), refusal.detail.clone(), *host));
        let Some((_, first)) = survey.refusals.first() else {
            return;
        };
        survey.has_absent_host = !is_final(first);

        let describe = |equal: &[(NodeId, Failure)]| {
            let (_, refusal) = equal.first()?;
            let hosts: Vec<_> = equal
                .iter()
                .map(|(host, _)| self.context.name_of(*host))
                .collect();
            Some(format!("{}: {refusal}", hosts.join(", ")))
        };

        let previous = survey.obstacle.take();
        let decision = if survey.is_forbidden { previous } else { None };
        let shown = &survey.refusals[..survey.refusals.len().min(REFUSALS_SHOWN_MAX)];
        let answers = shown
            .chunk_by(|(_, one), (_, other)| one == other)
            .filter_map(describe);
        let answers: Vec<_> = decision
            .iter()
            .map(Failure::to_string)
            .chain(answers)
            .collect();
        let code = decision.map_or(first.code, |decision| decision.code);
        survey.obstacle = Some(Failure::new(code, answers.join("; ")));

        let has_asked_all = !survey.is_partial
            && (knows_all_hosts || self.submission.is_native() && survey.breadth.is_some());
        survey.is_forbidden |= has_asked_all && !survey.has_absent_host;
    }

    async fn request_offer(
        &self,
        Prospect {
            host,
            agent,
            attached,
            is_established,
            claimed_wait_ms,
            observed,
        }: Prospect,
    ) -> Result<Target, CallError> {
        let submission = self.submission;
        let agent =
            agent.ok_or_else(|| Failure::unavailable("the node has not registered an agent yet"));

        let (program, module_bytes) = match &submission.spec.program {
            Program::Wasm(program) => (OfferFor::Wasm(program.module), program.module.size),
            Program::Native(program) => (OfferFor::Native(program.requirements()), 0),
            Program::Agent(_) => (OfferFor::Agent(agent.clone()?), 0),
        };

        let started = monotonic();
        let request = OfferRequest {
            program,
            mounts: submission.spec.program.trees().collect(),
            token: submission.token_name,
            purpose: submission.spec.options.purpose.unwrap_or_default(),
        };
        let offer = self.context.call(host, request).await;
        // On a public network, only the request makes the connection that shows the host's release.
        self.context.check_release(host)?;
        let offer = offer?;

        let rate = match &attached {
            Some(record) => Uftns(record.price_uftns),
            None if submission.is_native() => Uftns::ZERO,
            None => offer.quote.message.rate,
        };
        let slots_max = if self.context.services.kind().trusts_reports() {
            MEMBER_SLOTS_MAX
        } else {
            SLOTS_MAX
        };
        // The heartbeat's waiting time counts only if the offer, which is newer, shows a full host.
        let is_full = offer.queued >= offer.slots;
        let idle = self
            .candidate(host, offer.intensity_mg_per_kwh, is_established)
            .map_err(Failure::from)?;
        let candidate = Candidate {
            id: CandidateId {
                host,
                agent: attached.as_ref().map(|record| record.agent),
            },
            rate,
            slots: offer.slots.clamp(1, slots_max),
            queued: offer.queued,
            displaceable: offer.displaceable.min(slots_max),
            fetch_bytes: offer.missing_bytes,
            compile_bytes: if offer.is_compiled { 0 } else { module_bytes },
            has_project: self
                .context
                .sent_projects
                .has(host, &submission.spec.program),
            latency_ms: monotonic().since_ms(started),
            wait_ms: observed.believed_wait_ms(if is_full { claimed_wait_ms } else { 0 }),
            work: attached.as_deref().and_then(reported_work),
            ..idle
        };

        let name = attached.and_then(|record| record.name);
        Ok(Target {
            candidate,
            agent: Some(agent?),
            name,
            quote: Some(offer.quote),
            fingerprint: offer.fingerprint,
        })
    }
}
