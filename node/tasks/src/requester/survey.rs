//! Finds the candidates for a task: ranks the registry, and asks the best hosts for offers.

mod hosts;
mod offers;

use std::collections::BTreeSet;

use mesh30k_agents::check_delegate;
use mesh30k_ledger::features::members::InvitedRole;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{
    AgentClass, AgentId, Capabilities, NodeId, Scope, Skill, TimeMs, Uftns,
};
use mesh30k_membership_core::impedance::QueueLoad;
use mesh30k_membership_core::registry::{Breadth, Record, Shortage};
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::dispatch::Coverage;
use mesh30k_tasks_core::driver::Target;
use mesh30k_tasks_core::placement::calls::{CallKind, reported_work};
use mesh30k_tasks_core::placement::{PlacementError, PlacementRequest};
use mesh30k_tasks_core::record::Submission;
use mesh30k_tasks_core::schedule::{Candidate, CandidateId, net_mg_per_kwh};
use mesh30k_tasks_core::spec::{AgentQuery, Program};
use mesh30k_tasks_wire::OfferFor;
use mesh30k_types::failure::Failure;

use self::hosts::Shortlist;
use super::context::Context;

/// Maximum number of slots that a host on a public network is believed to have.
pub(super) const SLOTS_MAX: u32 = 64;
/// The slots that a single call assumes for an attached agent. It saves the round trip for an
/// offer.
const AGENT_SLOTS: u32 = 4;
/// The ranking weight at which a doubled price counts as much as a doubled response time.
const EQUAL_WEIGHT_PPM: u32 = 1_000_000;

/// The result of a survey.
#[derive(Clone, Debug, Default)]
pub(super) struct Survey {
    pub(super) targets: Vec<Target>,
    /// Why a node was left out. It explains an empty list of targets.
    pub(super) obstacle: Option<Failure>,
    /// True if the obstacle is a freeze, a denial or another decision, so that waiting a few
    /// seconds will not help.
    pub(super) is_forbidden: bool,
    /// True if some hosts had not answered when the survey ended.
    pub(super) is_partial: bool,
    /// The answers of the hosts that made no offer.
    pub(super) refusals: Vec<(NodeId, Failure)>,
    /// The hosts that were connected, but have not answered.
    silent: Vec<CandidateId>,
    /// True if a host without an offer is only offline or busy.
    pub(super) has_absent_host: bool,
    /// The hosts that this node itself has left out, with the reasons.
    exclusions: Vec<(NodeId, Failure)>,
    /// A freeze that has kept a host out.
    pub(super) freeze: Option<Failure>,
    /// How much of the mesh was searched. `None` if no other node may run the task, or none was
    /// found.
    pub(super) breadth: Option<Breadth>,
}

/// Surveys the mesh for one task.
pub(super) struct Surveyor<'a> {
    pub(super) context: &'a Context,
    pub(super) submission: &'a Submission,
}

impl Surveyor<'_> {
    /// Returns the current candidates. If `is_quick` is set, it does not wait for slow hosts.
    ///
    /// In a large mesh, the survey starts at `breadth` and widens until it has a candidate. Hosts
    /// that give no usable offer widen it only up to [`Breadth::Wide`].
    pub(super) async fn survey(&self, is_quick: bool, mut breadth: Breadth) -> Survey {
        loop {
            let mut survey = Survey::default();
            if let Err(error) = self.fill(&mut survey, is_quick, breadth).await {
                survey.obstacle = Some(error.into());
            }
            match survey
                .breadth
                .map(|searched| (searched, searched.after(Shortage::Capacity)))
            {
                Some((searched, next)) if next > searched && survey.targets.is_empty() => {
                    breadth = next
                }
                _ => {
                    self.estimate_work(&mut survey);
                    return survey;
                }
            }
        }
    }

    /// Gives the copies of an agent their work times, however they were found.
    fn estimate_work(&self, survey: &mut Survey) {
        let Some(kind) = CallKind::of(self.submission, 0) else {
            return;
        };
        let targets = survey.targets.iter_mut();
        let mut copies: Vec<_> = targets.map(|target| &mut target.candidate).collect();
        let network = self.context.services.kind();
        let calls = self.context.observed_calls.lock();
        calls.estimate(kind, &mut copies, network, monotonic());
    }

    async fn fill(
        &self,
        survey: &mut Survey,
        is_quick: bool,
        breadth: Breadth,
    ) -> Result<(), StateError> {
        if let Err(denied) = self
            .context
            .executor
            .kill_switch
            .check_module(self.submission.program().0)
        {
            survey.exclude(&denied);
            return Ok(());
        }

        survey.freeze = self.context.executor.kill_switch.freeze_of(None);
        let (request, is_local_allowed) = self.allowed_hosts(survey)?;
        match self.submission.agents {
            _ if !is_local_allowed => {}
            Some(agents) => self.add_own_agents(survey, &agents)?,
            None => self.add_own_machine(survey).await?,
        }

        match &request {
            Some(request) => self.add_others(survey, request, is_quick, breadth).await?,
            None if !survey.refusals.is_empty() => survey.breadth = Some(Breadth::Exhaustive),
            None => {}
        }

        self.explain_refusals(survey);
        self.expect_temporary_members(survey)
    }

    /// Counts an open invitation for temporary members as an absent host. Otherwise, tasks that
    /// only such members can run would fail while none is present, for example between two Slurm
    /// allocations.
    fn expect_temporary_members(&self, survey: &mut Survey) -> Result<(), StateError> {
        let may_use_newcomer =
            self.submission.agents.is_none() && self.submission.spec.options.hosts.is_empty();
        if !may_use_newcomer
            || !survey.targets.is_empty()
            || survey.has_absent_host
            || survey.freeze.is_some()
        {
            return Ok(());
        }

        let ledger = &self.context.services.ledger;
        let now = ledger.reader().tip().time;
        if ledger
            .reader()
            .read(query::invitations)?
            .iter()
            .any(|it| it.role == InvitedRole::Temporary && it.is_usable(now))
        {
            let cause = survey
                .obstacle
                .as_ref()
                .map_or_else(|| "no member takes tasks".to_owned(), Failure::to_string);
            // All tasks of a class share this text, so it cannot have the task's id.
            let reason = format!(
                "{cause}. The task will not start unless a temporary member joins that can run it; \
                 if it is a mistake, cancel it with Ctrl-C or `mesh30k task cancel ID`"
            );
            survey.obstacle = Some(Failure::unavailable(reason));
            survey.has_absent_host = true;
        }
        Ok(())
    }

    async fn add_others(
        &self,
        survey: &mut Survey,
        request: &PlacementRequest,
        is_quick: bool,
        mut breadth: Breadth,
    ) -> Result<(), StateError> {
        let can_ask_all = self.context.services.kind().is_membership_closed();
        let is_call = self.submission.agents.is_some()
            && !self.submission.spec.is_batch()
            && !self.is_patient();
        if can_ask_all && !is_call || self.submission.spec.options.all {
            let members = self.members(survey, request).await?;
            self.add_offers(survey, members, is_quick).await;
            return Ok(());
        }

        // Otherwise, the registry narrows the choice to a shortlist.
        let shortlist = self
            .context
            .shortlist(request, self.submission.spec.options.prefer, &mut breadth)
            .await?;
        survey.breadth = shortlist.is_ok().then_some(breadth);
        match shortlist {
            Ok(ranked) if is_call => self.add_agents(survey, &ranked)?,
            Ok(ranked) => {
                self.add_offers(survey, self.shortlisted(ranked), is_quick)
                    .await
            }
            Err(error) => {
                survey.exclude(&error);
                // Without a quorum, a public registry takes every agent for offline. The hosts that
                // a task names are few, so they can still be asked.
                let seems_absent = matches!(
                    error,
                    PlacementError::NoAgent | PlacementError::Inactive { .. }
                );
                let can_ask_named = seems_absent && !self.submission.spec.options.hosts.is_empty();
                if can_ask_named && survey.targets.is_empty() {
                    let members = self.members(survey, request).await?;
                    self.add_offers(survey, members, is_quick).await;
                    survey.refusals.clear();
                }
            }
        }
        Ok(())
    }

    /// Returns whether the task may wait for its hosts for a long time. Such a task asks for offers
    /// first, because each refused order would enter its journal.
    fn is_patient(&self) -> bool {
        let spec = &self.submission.spec;
        spec.awaits_agent()
            || self.context.services.kind().is_membership_closed() && spec.is_patient()
    }

    /// Applies the task's options and this requester's experience. Returns the request for other
    /// nodes, if any is allowed, and whether this node is allowed.
    fn allowed_hosts(
        &self,
        survey: &mut Survey,
    ) -> Result<(Option<PlacementRequest>, bool), StateError> {
        let services = &self.context.services;
        let options = &self.submission.spec.options;
        let roster = services.ledger.reader().roster();
        let me = services.me();

        let mut hosts = self
            .context
            .hosts_of(self.submission.agents.unwrap_or_default())?;
        if !options.hosts.is_empty() {
            let is_owned = |host: &NodeId| hosts.as_ref().is_none_or(|owned| owned.contains(host));
            hosts = Some(options.hosts.iter().copied().filter(is_owned).collect());
        }
        let is_wanted = |host: &NodeId| {
            roster.nodes.contains_key(host)
                && hosts.as_ref().is_none_or(|hosts| hosts.contains(host))
        };

        let mut excluded: BTreeSet<NodeId> = self
            .context
            .memory
            .banned()
            .into_iter()
            .filter(is_wanted)
            .collect();
        if let Some(host) = excluded.last() {
            survey.obstacle = Some(Failure::forbidden(format!(
                "node {host} signed a false receipt in the last 24 hours"
            )));
        }
        excluded.extend(&options.excluded_hosts);

        // The owner of a node that takes no tasks does not expect their own tasks to run there by
        // chance.
        let is_unwanted = !services.settings.enabled
            && !options.hosts.contains(&me)
            && self.submission.agents.is_none();
        let is_local_allowed = is_wanted(&me) && !is_unwanted && !excluded.contains(&me);

        excluded.insert(me);
        let is_allowed = |host: &NodeId| is_wanted(host) && !excluded.contains(host);
        let has_others = match &hosts {
            Some(hosts) => hosts.iter().any(is_allowed),
            None => roster.nodes.keys().any(is_allowed),
        };

        survey.is_forbidden = !has_others && !is_local_allowed;
        if survey.is_forbidden && survey.obstacle.is_none() && !options.excluded_hosts.is_empty() {
            let reason = if options.excluded_hosts == [me] {
                "there is no other node for this task; remove --remote to run it on this node"
            } else {
                "--exclude-host leaves no node for this task; exclude fewer"
            };
            survey.obstacle = Some(Failure::declined(reason.to_owned()));
        }

        Ok((
            has_others.then(|| self.request(hosts, excluded)),
            is_local_allowed,
        ))
    }

    fn request(
        &self,
        hosts: Option<BTreeSet<NodeId>>,
        excluded: BTreeSet<NodeId>,
    ) -> PlacementRequest {
        let skill = self.submission.agents.and_then(|agents| agents.skill);
        PlacementRequest {
            capabilities: skill.map_or(Capabilities::COMPUTE, |skill| skill.capabilities()),
            class: skill.and_then(required_class),
            name: self.submission.agents.and_then(|agents| agents.name),
            hosts,
            excluded,
            price_weight_ppm: if skill.is_some() { EQUAL_WEIGHT_PPM } else { 0 },
        }
    }

    /// Returns the agent under which this node runs its own programs, if it hosts any.
    fn own_agent(&self) -> Result<Option<AgentId>, PlacementError> {
        let services = &self.context.services;
        let roster = services.ledger.reader().roster();
        let freezes = services.mesh.freezes().view();
        let at = services.mesh.now();
        let agents = roster
            .hosted_by(services.me())
            .filter(|agent| agent.capabilities.contains(Capabilities::COMPUTE));

        let mut obstacle = freezes
            .active()
            .scope(Scope::Global, at)
            .map(PlacementError::Frozen);
        for agent in agents {
            match self.context.executor.kill_switch.check_agent(agent.id) {
                Ok(()) => return Ok(Some(agent.id)),
                Err(error) => obstacle = Some(error),
            }
        }
        obstacle.map_or(Ok(None), Err)
    }

    async fn add_own_machine(&self, survey: &mut Survey) -> Result<(), StateError> {
        let services = &self.context.services;
        let me = services.me();
        let agent = match self.own_agent() {
            Ok(agent) => agent,
            Err(obstacle) => {
                survey.exclude_host(me, &obstacle);
                return Ok(());
            }
        };

        let idle = self.own_candidate(None)?;
        let target = |candidate, fingerprint| Target {
            candidate,
            agent,
            name: None,
            quote: None,
            fingerprint,
        };

        match &self.submission.spec.program {
            Program::Wasm(program) => {
                if let Err(refusal) = self.context.executor.check_not_draining() {
                    survey.refusals.push((me, refusal));
                    return Ok(());
                }

                let is_foreign = self.context.executor.is_foreign(self.submission.person());
                let load = if is_foreign {
                    services.sandbox.foreign_load()
                } else {
                    services.sandbox.load()
                };
                let queued = load.running.saturating_add(load.waiting);
                let module = program.module;
                let compile_bytes = if services.sandbox.is_compiled(&module.hash) {
                    0
                } else {
                    module.size
                };

                survey.targets.push(target(
                    Candidate {
                        slots: load.slots,
                        queued,
                        displaceable: self.own_displaceable(&OfferFor::Wasm(module)),
                        compile_bytes,
                        ..idle
                    },
                    None,
                ));
            }
            Program::Native(program) => {
                match self
                    .context
                    .executor
                    .native_offer(&program.requirements(), self.submission.person())
                    .await
                {
                    Ok(offer) => {
                        let candidate = Candidate {
                            slots: offer.slots.max(1),
                            queued: offer.queued,
                            displaceable: self
                                .own_displaceable(&OfferFor::Native(program.requirements())),
                            ..idle
                        };
                        survey.targets.push(target(candidate, offer.fingerprint));
                    }
                    Err(refusal) => survey.refusals.push((me, refusal)),
                }
            }
            Program::Agent(_) => {}
        }
        Ok(())
    }

    /// Returns how many parts could start on this node by displacing other jobs.
    fn own_displaceable(&self, program: &OfferFor) -> u32 {
        let purpose = self.submission.spec.options.purpose.unwrap_or_default();
        let executor = &self.context.executor;
        let slots = executor.displaceable_slots(self.submission.person(), program, purpose);
        // Ignore an error here, because the run will report the same one.
        slots.unwrap_or(0)
    }

    fn add_own_agents(&self, survey: &mut Survey, agents: &AgentQuery) -> Result<(), StateError> {
        let services = &self.context.services;
        let rows = services
            .attached
            .callable_rows()
            .into_iter()
            .filter(|row| agents.matches(row.name, row.skill));
        let is_current = |agent| !services.attached.contexts().is_catching_up(agent);

        for row in rows.filter(|row| (row.is_present && is_current(row.agent)) || self.is_patient())
        {
            if self.reject_if_cycle(survey, row.agent) {
                continue;
            }
            if !self.submission.submitter.has_owner_rights()
                && let Err(refusal) = check_delegate(&row, &row.owner)
            {
                survey.obstacle = Some(refusal);
                survey.is_forbidden = true;
                continue;
            }
            if let Err(refusal) = services.attached.check_answers_text(row.agent) {
                survey.obstacle = Some(refusal);
                survey.is_forbidden = true;
                continue;
            }
            if row.tools > 0 && agents.name.is_none() {
                survey.obstacle = Some(Failure::forbidden(format!(
                    "only the node's owner may call the tools of {}, by name",
                    row.name
                )));
                survey.is_forbidden = true;
                continue;
            }

            if let Err(obstacle) = self.context.executor.kill_switch.check_agent(row.agent) {
                survey.exclude_host(services.me(), &obstacle);
                continue;
            }
            if self.is_patient()
                && let Err(refusal) = self.context.executor.check_takes_calls(row.agent)
            {
                survey.refusals.push((services.me(), refusal));
                continue;
            }

            let candidate = self.own_candidate(Some(row.agent))?;
            let candidate = Candidate {
                slots: row.slots.into(),
                queued: row.queue_depth,
                ..candidate
            };
            survey.targets.push(Target {
                candidate,
                agent: Some(row.agent),
                name: Some(row.name),
                quote: None,
                fingerprint: row.fingerprint,
            });
        }
        Ok(())
    }

    /// Returns an agent's reported load, unless this node's own calls have shown a newer one.
    fn current_load(&self, record: &Record) -> QueueLoad {
        let load = record.impedance.load;
        let Some(kind) = CallKind::of(self.submission, 0) else {
            return load;
        };
        let mesh_now = self.context.services.mesh.now();
        let age_us = mesh_now.since_us(record.last_heartbeat.wall);
        let age_ms = u64::try_from(age_us / 1_000).unwrap_or(0);
        let reported_at = TimeMs(monotonic().0.saturating_sub(age_ms));

        let calls = self.context.observed_calls.lock();
        calls.current_load(kind, record.agent, load, reported_at)
    }

    fn add_agents(&self, survey: &mut Survey, ranked: &Shortlist) -> Result<(), StateError> {
        for (record, standing) in ranked {
            if self.reject_if_cycle(survey, record.agent) {
                continue;
            }
            if let Err(refusal) = self.context.check_release(record.host) {
                survey.refusals.push((record.host, refusal));
                continue;
            }

            let host = Candidate {
                latency_ms: self.context.observed(record).round_trip_ms.unwrap_or(0),
                ..self.candidate(record.host, None, standing.is_established())?
            };
            let candidate = agent_candidate(record, self.current_load(record), host);
            self.add(
                survey,
                Target {
                    candidate,
                    agent: Some(record.agent),
                    name: record.name,
                    quote: None,
                    fingerprint: None,
                },
            );
        }
        Ok(())
    }

    /// Returns whether `agent` itself waits for this task. If so, records that as the obstacle.
    pub(super) fn reject_if_cycle(&self, survey: &mut Survey, agent: AgentId) -> bool {
        let callers = &self.submission.spec.options.callers;
        let Some(start) = callers.iter().position(|caller| *caller == agent) else {
            return false;
        };
        let cycle: Vec<_> = callers
            .iter()
            .skip(start)
            .chain([&agent])
            .map(AgentId::to_string)
            .collect();
        survey.obstacle = Some(Failure::invalid(format!(
            "call cycle: agent {}; an agent cannot call one of its callers",
            cycle.join(" -> ")
        )));
        survey.is_forbidden = true;
        true
    }

    pub(super) fn add(&self, survey: &mut Survey, target: Target) {
        let Candidate { id, rate, .. } = target.candidate;
        let limit = self.submission.rate_max;
        if rate <= limit {
            survey.targets.push(target);
        } else {
            survey.obstacle = Some(Failure::declined(format!(
                "node {} asks {rate}, but this task accepts at most {limit}",
                id.host
            )));
            survey
                .exclusions
                .extend(survey.obstacle.clone().map(|obstacle| (id.host, obstacle)));
        }
    }

    fn own_candidate(&self, agent: Option<AgentId>) -> Result<Candidate, StateError> {
        let host = self.context.services.me();
        let reading = self.context.services.live_mg_per_kwh();
        Ok(Candidate {
            id: CandidateId { host, agent },
            ..self.candidate(host, reading, true)?
        })
    }

    /// Returns a candidate for a host's sandbox, with no load and no price. Only a private mesh
    /// trusts the host's intensity `reading` and its claimed country.
    pub(super) fn candidate(
        &self,
        host: NodeId,
        reading: Option<u64>,
        is_established: bool,
    ) -> Result<Candidate, StateError> {
        let services = &self.context.services;
        let power = services
            .node(host)
            .map(|node| services.power(&node, reading))
            .transpose()?;

        Ok(Candidate {
            id: CandidateId { host, agent: None },
            is_local: host == services.me(),
            rate: Uftns::ZERO,
            mg_per_kwh: power.map_or(u64::MAX, |(_, intensity, renewable_ppm)| {
                net_mg_per_kwh(intensity.mg_per_kwh, renewable_ppm)
            }),
            is_attested: services.kind().trusts_reports()
                || power.is_some_and(|(location, ..)| location.is_attested),
            is_established: services.kind().trusts_reports() || is_established,
            slots: 1,
            queued: 0,
            fetch_bytes: 0,
            compile_bytes: 0,
            has_project: false,
            displaceable: 0,
            latency_ms: 0,
            wait_ms: 0,
            work: None,
        })
    }
}

/// Returns an attached agent as a candidate, given the candidate for its `host`.
fn agent_candidate(record: &Record, load: QueueLoad, host: Candidate) -> Candidate {
    Candidate {
        id: CandidateId {
            host: record.host,
            agent: Some(record.agent),
        },
        rate: Uftns(record.price_uftns),
        slots: AGENT_SLOTS,
        queued: load.depth(),
        wait_ms: load.wait_ms.into(),
        work: reported_work(record),
        ..host
    }
}

/// Returns the agent class that a skill requires. Only reviewers, who are people, have a fixed
/// class. A program's class depends on its measured speed.
pub(super) fn required_class(skill: Skill) -> Option<AgentClass> {
    (skill == Skill::Review).then(|| skill.class())
}

impl Survey {
    pub(super) fn coverage(&self) -> Coverage {
        Coverage {
            obstacle: self.obstacle.clone(),
            refusals: [self.refusals.as_slice(), &self.exclusions].concat(),
            silent: self.silent.clone(),
            is_forbidden: self.is_forbidden,
            is_partial: self.is_partial,
            can_widen: self.breadth.and_then(Breadth::wider).is_some(),
            has_absent_host: self.has_absent_host,
            freeze: self.freeze.clone(),
        }
    }

    pub(super) fn exclude_host(&mut self, host: NodeId, error: &PlacementError) {
        self.exclusions.push((host, error.clone().into()));
        self.exclude(error);
    }

    pub(super) fn exclude(&mut self, error: &PlacementError) {
        if matches!(error, PlacementError::Frozen(_)) {
            self.freeze = Some(error.clone().into());
        }
        if !self.is_forbidden {
            self.obstacle = Some(error.clone().into());
            self.is_forbidden = !error.is_transient();
        }
    }
}

#[cfg(test)]
mod tests;
