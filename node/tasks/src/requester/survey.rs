//! Finds the candidates for a task: ranks the registry, and asks the best hosts for offers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AgentId, Capabilities, NodeId, Scope, Uftns};
use mesh30k_membership_core::health::Demand;
use mesh30k_membership_core::registry::{Breadth, Shortage};
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::order::{Quote, Signed};
use mesh30k_tasks_core::placement::{PlacementError, PlacementRequest};
use mesh30k_tasks_core::record::Submission;
use mesh30k_tasks_core::schedule::{Candidate, CandidateId, net_mg_per_kwh};
use mesh30k_tasks_core::spec::{AgentQuery, Program, WasmProgram};
use mesh30k_tasks_core::sybil::Standing;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::Failure;
use tokio::time::{Instant, timeout_at};

use super::context::Context;
use super::hosts::{OFFER_TIMEOUT, Shortlist};

/// A quick survey stops this long after it has found its first candidate.
const QUICK_WAIT: Duration = Duration::from_millis(200);
/// Maximum number of slots that a host is believed to have.
pub(super) const SLOTS_MAX: u32 = 64;
/// The registry does not say how many slots an attached agent has. An agent refuses the parts that it has no room for.
const AGENT_SLOTS: u32 = 4;
/// The ranking weight at which a doubled price counts as much as a doubled response time.
const EQUAL_WEIGHT_PPM: u32 = 1_000_000;

/// A candidate with what is needed to send it an order.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target {
    pub(super) candidate: Candidate,
    /// The agent that does the work. `None` only on a requester's own node that hosts no agents.
    pub(super) agent: Option<AgentId>,
    /// The name of an attached agent.
    pub(super) name: Option<AgentName>,
    pub(super) quote: Option<Signed<Quote>>,
}

/// The result of a survey.
#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) targets: Vec<Target>,
    /// Why a node was left out. It explains an empty list of targets.
    pub(super) obstacle: Option<Failure>,
    /// True if the obstacle is a freeze, a denial or another decision, so that waiting a few seconds will not help.
    pub(super) is_forbidden: bool,
    /// True if some hosts had not answered when the survey ended.
    pub(super) is_partial: bool,
    /// How much of the mesh was searched. `None` if no other node may run the task, or none was found.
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
    /// In a large mesh, the survey starts at `breadth` and widens until it has a candidate. Hosts that give no usable
    /// offer widen it only up to [`Breadth::Wide`].
    pub(super) async fn survey(&self, is_quick: bool, mut breadth: Breadth) -> Survey {
        loop {
            let mut survey = Survey::default();
            if let Err(error) = self.fill(&mut survey, is_quick, breadth).await {
                survey.obstacle = Some(error.into());
            }
            match survey.breadth.map(|searched| (searched, searched.after(Shortage::Capacity))) {
                Some((searched, next)) if next > searched && survey.targets.is_empty() => breadth = next,
                _ => return survey,
            }
        }
    }

    async fn fill(&self, survey: &mut Survey, is_quick: bool, mut breadth: Breadth) -> Result<(), StateError> {
        let mesh = &self.context.services.mesh;
        let spec = &self.submission.spec;
        if let Err(restricted) = mesh.health().view().admit(&Demand::of_work(spec.parts.len() as u64)) {
            survey.exclude(&restricted.into());
            return Ok(());
        }
        if let Err(denied) = self.context.executor.check_module(self.submission.program().0) {
            survey.exclude(&denied);
            return Ok(());
        }
        let (request, is_local_allowed) = self.allowed_hosts(survey)?;
        let mut ranked = Vec::new();
        if let Some(request) = request {
            let shortlist = self.context.shortlist(&request, spec.options.prefer, &mut breadth).await?;
            survey.breadth = shortlist.is_ok().then_some(breadth);
            ranked = shortlist.inspect_err(|error| survey.exclude(error)).unwrap_or_default();
        }
        match (&spec.program, self.submission.agents) {
            (Program::Wasm(program), _) => {
                if is_local_allowed {
                    self.add_own_sandbox(survey, program)?;
                }
                self.add_offers(survey, program, ranked, is_quick).await;
                Ok(())
            }
            (Program::Agent(_), agents) => {
                if let Some(agents) = agents.filter(|_| is_local_allowed) {
                    self.add_own_agents(survey, &agents)?;
                }
                self.add_agents(survey, &ranked)
            }
        }
    }

    /// Applies the task's options and this requester's experience. Returns the request for other nodes, if any is
    /// allowed, and whether this node is allowed.
    fn allowed_hosts(&self, survey: &mut Survey) -> Result<(Option<PlacementRequest>, bool), StateError> {
        let services = &self.context.services;
        let options = &self.submission.spec.options;
        let roster = services.ledger.roster();
        let me = services.me();
        let mut hosts = self.context.hosts_of(self.submission.agents.and_then(|agents| agents.owner))?;
        if !options.hosts.is_empty() {
            let is_owned = |host: &NodeId| hosts.as_ref().is_none_or(|owned| owned.contains(host));
            hosts = Some(options.hosts.iter().copied().filter(is_owned).collect());
        }
        let is_wanted =
            |host: &NodeId| roster.nodes.contains_key(host) && hosts.as_ref().is_none_or(|hosts| hosts.contains(host));
        let mut excluded: BTreeSet<NodeId> = self.context.memory.banned().into_iter().filter(is_wanted).collect();
        if let Some(host) = excluded.last() {
            survey.obstacle =
                Some(Failure::forbidden(format!("node {host} signed a false receipt in the last 24 hours")));
        }
        // The owner of a node that takes no tasks does not expect their own tasks to run there by chance.
        let is_unwanted =
            !services.settings.enabled && !options.hosts.contains(&me) && self.submission.agents.is_none();
        let is_local_allowed = is_wanted(&me) && !is_unwanted && !excluded.contains(&me);
        excluded.insert(me);
        let is_allowed = |host: &NodeId| is_wanted(host) && !excluded.contains(host);
        let has_others = match &hosts {
            Some(hosts) => hosts.iter().any(is_allowed),
            None => roster.nodes.keys().any(is_allowed),
        };
        survey.is_forbidden = !has_others && !is_local_allowed;
        Ok((has_others.then(|| self.request(hosts, excluded)), is_local_allowed))
    }

    fn request(&self, hosts: Option<BTreeSet<NodeId>>, excluded: BTreeSet<NodeId>) -> PlacementRequest {
        let skill = self.submission.agents.and_then(|agents| agents.skill);
        PlacementRequest {
            capabilities: skill.map_or(Capabilities::COMPUTE, |skill| skill.capabilities()),
            class: skill.map(|skill| skill.class()),
            name: self.submission.agents.and_then(|agents| agents.name),
            hosts,
            excluded,
            price_weight_ppm: if skill.is_some() { EQUAL_WEIGHT_PPM } else { 0 },
        }
    }

    fn add_own_sandbox(&self, survey: &mut Survey, program: &WasmProgram) -> Result<(), StateError> {
        let services = &self.context.services;
        let roster = services.ledger.roster();
        let freezes = services.mesh.freezes().view();
        let at = services.mesh.now();
        let mut agents =
            roster.hosted_by(services.me()).filter(|agent| agent.capabilities.contains(Capabilities::COMPUTE));
        let mut obstacle = freezes.active().scope(Scope::Global, at).map(PlacementError::Frozen);
        let agent = agents.find(|agent| {
            obstacle = self.context.executor.check_agent(agent.id).err();
            obstacle.is_none()
        });
        if let Some(obstacle) = obstacle {
            survey.exclude(&obstacle);
            return Ok(());
        }
        let load = services.sandbox.load();
        let module = program.module;
        let candidate = Candidate {
            slots: load.slots,
            queued: load.running.saturating_add(load.waiting),
            compile_bytes: if services.sandbox.is_compiled(&module.hash) { 0 } else { module.size },
            ..self.own_candidate(None)?
        };
        survey.targets.push(Target { candidate, agent: agent.map(|agent| agent.id), name: None, quote: None });
        Ok(())
    }

    async fn add_offers(&self, survey: &mut Survey, program: &WasmProgram, ranked: Shortlist, is_quick: bool) {
        let best: BTreeMap<_, _> = ranked.iter().rev().map(|(record, it)| (it.host, (record.agent, *it))).collect();
        let mut offers: FuturesUnordered<_> =
            best.into_values().map(|(agent, standing)| self.ask(program, agent, standing)).collect();
        let mut deadline = Instant::now() + 2 * OFFER_TIMEOUT;
        loop {
            if is_quick && !survey.targets.is_empty() {
                deadline = deadline.min(Instant::now() + QUICK_WAIT);
            }
            match timeout_at(deadline, offers.next()).await {
                Ok(Some(Ok(target))) => self.add(survey, target),
                Ok(Some(Err(obstacle))) => survey.obstacle = Some(obstacle),
                Ok(None) | Err(_) => {
                    survey.is_partial = !offers.is_empty();
                    return;
                }
            }
        }
    }

    /// Asks one host for an offer.
    async fn ask(&self, program: &WasmProgram, agent: AgentId, standing: Standing) -> Result<Target, Failure> {
        let submission = self.submission;
        let module = program.module;
        let started = monotonic();
        let mounts = program.mounts.iter().map(|mount| mount.tree).collect();
        let offer = self.context.offer(standing.host, module, mounts).await?;
        let rate =
            if submission.spec.options.prepaid.is_some() { submission.rate_max } else { offer.quote.message.rate };
        let idle = self.candidate(standing.host, offer.intensity_mg_per_kwh, standing.is_established());
        let candidate = Candidate {
            rate,
            slots: offer.slots.clamp(1, SLOTS_MAX),
            queued: offer.queued,
            fetch_bytes: offer.missing_bytes,
            compile_bytes: if offer.is_compiled { 0 } else { module.size },
            latency_ms: monotonic().since_ms(started),
            ..idle?
        };
        Ok(Target { candidate, agent: Some(agent), name: None, quote: Some(offer.quote) })
    }

    fn add_own_agents(&self, survey: &mut Survey, agents: &AgentQuery) -> Result<(), StateError> {
        let services = &self.context.services;
        let rows =
            services.attached.rows().into_iter().filter(|row| row.is_present && agents.matches(row.name, row.skill));
        for row in rows {
            if self.closes_cycle(survey, row.agent) {
                continue;
            }
            // A token that could call a tool would not need the owner's approval of a plan.
            if row.tools > 0 && (self.submission.token.is_some() || agents.name.is_none()) {
                survey.obstacle = Some(Failure::forbidden(format!(
                    "only the node's owner may call the tools of {}, by name",
                    row.name
                )));
                survey.is_forbidden = true;
                continue;
            }
            if let Err(obstacle) = self.context.executor.check_agent(row.agent) {
                survey.obstacle = Some(obstacle.into());
                survey.is_forbidden = true;
                continue;
            }
            let candidate = self.own_candidate(Some(row.agent))?;
            let candidate = Candidate { slots: row.slots.into(), queued: row.queue_depth, ..candidate };
            survey.targets.push(Target { candidate, agent: Some(row.agent), name: Some(row.name), quote: None });
        }
        Ok(())
    }

    fn add_agents(&self, survey: &mut Survey, ranked: &Shortlist) -> Result<(), StateError> {
        for (record, standing) in ranked {
            if self.closes_cycle(survey, record.agent) {
                continue;
            }
            let candidate = Candidate {
                id: CandidateId { host: record.host, agent: Some(record.agent) },
                rate: Uftns(record.price_uftns),
                slots: AGENT_SLOTS,
                queued: record.impedance.queue_depth,
                latency_ms: record.z_us / 1_000,
                ..self.candidate(record.host, None, standing.is_established())?
            };
            self.add(survey, Target { candidate, agent: Some(record.agent), name: record.name, quote: None });
        }
        Ok(())
    }

    /// Returns whether `agent` itself waits for this task. If so, records that as the obstacle.
    fn closes_cycle(&self, survey: &mut Survey, agent: AgentId) -> bool {
        let callers = &self.submission.spec.options.callers;
        let Some(start) = callers.iter().position(|caller| *caller == agent) else { return false };
        let cycle: Vec<_> = callers.iter().skip(start).chain([&agent]).map(AgentId::to_string).collect();
        survey.obstacle = Some(Failure::invalid(format!(
            "call cycle: agent {}; an agent cannot call one of its callers",
            cycle.join(" -> ")
        )));
        survey.is_forbidden = true;
        true
    }

    fn add(&self, survey: &mut Survey, target: Target) {
        let Candidate { id, rate, .. } = target.candidate;
        let limit = self.submission.rate_max;
        if rate <= limit {
            survey.targets.push(target);
        } else {
            survey.obstacle =
                Some(Failure::declined(format!("node {} asks {rate}, but this task accepts at most {limit}", id.host)));
        }
    }

    fn own_candidate(&self, agent: Option<AgentId>) -> Result<Candidate, StateError> {
        let host = self.context.services.me();
        let reading = self.context.services.live_mg_per_kwh();
        Ok(Candidate { id: CandidateId { host, agent }, ..self.candidate(host, reading, true)? })
    }

    /// Returns a host's sandbox, idle and free. Only a private mesh believes a host's `reading` and its claimed country.
    fn candidate(&self, host: NodeId, reading: Option<u64>, is_established: bool) -> Result<Candidate, StateError> {
        let services = &self.context.services;
        let power = services.node(host).map(|node| services.power(&node, reading)).transpose()?;
        Ok(Candidate {
            id: CandidateId { host, agent: None },
            is_local: host == services.me(),
            rate: Uftns::ZERO,
            mg_per_kwh: power
                .map_or(u64::MAX, |(_, intensity, renewable_ppm)| net_mg_per_kwh(intensity.mg_per_kwh, renewable_ppm)),
            is_attested: services.is_private() || power.is_some_and(|(location, ..)| location.is_attested),
            is_established: services.is_private() || is_established,
            slots: 1,
            queued: 0,
            fetch_bytes: 0,
            compile_bytes: 0,
            latency_ms: 0,
        })
    }
}

impl Survey {
    /// Returns the breadth at which a survey may find further candidates.
    pub(super) fn wider(&self) -> Option<Breadth> {
        self.breadth?.wider()
    }

    fn exclude(&mut self, error: &PlacementError) {
        if !self.is_forbidden {
            self.obstacle = Some(error.clone().into());
            self.is_forbidden = !error.is_transient();
        }
    }
}
