//! Finds the candidates for a task: ranks the registry, and asks the best hosts for offers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mesh30k_ledger::features::market::ListingKind;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, AgentId, Capabilities, EscrowId, NodeId, Scope, Uftns};
use mesh30k_membership_core::health::Demand;
use mesh30k_membership_core::registry::Record;
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::order::{Quote, Signed};
use mesh30k_tasks_core::placement::{CarbonTable, MeshView, PlacementError, PlacementRequest, rank};
use mesh30k_tasks_core::record::Submission;
use mesh30k_tasks_core::schedule::{Candidate, CandidateId};
use mesh30k_tasks_core::spec::{AgentQuery, Prefer, Program, WasmProgram};
use mesh30k_types::agent_name::AgentName;
use tokio::time::{Instant, timeout_at};

use super::context::{CallError, Context};
use crate::services::now;
use crate::wire::{TaskAnswer, TaskCall};

/// Maximum number of remote candidates of one task.
const CANDIDATES_MAX: usize = 32;
const OFFER_TIMEOUT: Duration = Duration::from_secs(2);
/// A quick survey stops this long after it has found its first candidate.
const QUICK_WAIT: Duration = Duration::from_millis(200);
/// Maximum number of slots that a host is believed to have.
const SLOTS_MAX: u32 = 64;
/// The registry does not say how many slots an attached agent has. An agent refuses the parts that it has no room for.
const AGENT_SLOTS: u32 = 4;
/// The ranking weight at which a doubled price or carbon intensity counts as much as a doubled response time.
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
    pub(super) obstacle: Option<String>,
    /// True if the obstacle is a freeze, a denial or another decision, so that waiting a few seconds will not help.
    pub(super) is_forbidden: bool,
    /// True if some hosts had not answered when the survey ended.
    pub(super) is_partial: bool,
}

/// Surveys the mesh for one task.
pub(super) struct Surveyor<'a> {
    pub(super) context: &'a Context,
    pub(super) submission: &'a Submission,
}

impl Surveyor<'_> {
    /// Returns the current candidates. If `is_quick` is set, it does not wait for slow hosts.
    pub(super) async fn survey(&self, is_quick: bool) -> Survey {
        let mut survey = Survey::default();
        if let Err(error) = self.fill(&mut survey, is_quick).await {
            survey.obstacle = Some(format!("cannot read the ledger: {error}"));
        }
        survey
    }

    async fn fill(&self, survey: &mut Survey, is_quick: bool) -> Result<(), StateError> {
        let (mesh, spec) = (&self.context.services.mesh, &self.submission.spec);
        if let Err(restricted) = mesh.health().view().admit(&Demand::of_work(spec.parts.len() as u64)) {
            survey.exclude(&restricted.into());
            return Ok(());
        }
        if let Err(denied) = self.context.executor.check_module(self.submission.program().0) {
            survey.exclude(&denied);
            return Ok(());
        }
        let mut hosts = self.allowed_hosts(survey)?;
        let is_local_allowed = hosts.remove(&mesh.me());
        let mut ranked = Vec::new();
        if !hosts.is_empty() {
            mesh.refresh().await;
            ranked = self.rank(hosts)?.inspect_err(|error| survey.exclude(error)).unwrap_or_default();
        }
        match (&spec.program, self.submission.agents) {
            (Program::Wasm(program), _) => {
                if is_local_allowed {
                    self.add_own_sandbox(survey, program)?;
                }
                self.add_offers(survey, program, ranked, is_quick).await
            }
            (Program::Agent(_), agents) => {
                if let Some(agents) = agents.filter(|_| is_local_allowed) {
                    self.add_own_agents(survey, &agents)?;
                }
                self.add_agents(survey, &ranked)
            }
        }
    }

    /// Returns the nodes that the task's options, its escrow and this requester's experience allow.
    fn allowed_hosts(&self, survey: &mut Survey) -> Result<BTreeSet<NodeId>, StateError> {
        let (services, options) = (&self.context.services, &self.submission.spec.options);
        let (payee, _) = services.ledger.read(|state| seller_of(state, options.escrow))?;
        let owner = self.submission.agents.and_then(|agents| agents.owner);
        let is_named = |host| options.hosts.contains(&host);
        let mut hosts = BTreeSet::new();
        for (&host, node) in &services.ledger.roster().nodes {
            let is_owned = [payee, owner].into_iter().flatten().all(|account| account == node.record.account);
            // The owner of a node that takes no tasks does not expect their own tasks to run there by chance.
            let is_unwanted = host == services.me()
                && (options.escrow.is_some()
                    || !services.settings.enabled && !is_named(host) && self.submission.agents.is_none());
            if !is_owned || is_unwanted || !options.hosts.is_empty() && !is_named(host) {
                continue;
            }
            if self.context.memory.trust(host).is_banned(now()) {
                survey.obstacle = Some(format!("node {host} signed a false receipt in the last 24 hours"));
                continue;
            }
            hosts.insert(host);
        }
        survey.is_forbidden = hosts.is_empty();
        Ok(hosts)
    }

    fn rank(&self, hosts: BTreeSet<NodeId>) -> Result<Result<Vec<Arc<Record>>, PlacementError>, StateError> {
        let (services, options) = (&self.context.services, &self.submission.spec.options);
        let (mesh, skill) = (&services.mesh, self.submission.agents.and_then(|agents| agents.skill));
        let request = PlacementRequest {
            capabilities: skill.map_or(Capabilities::COMPUTE, |skill| skill.capabilities()),
            class: skill.map(|skill| skill.class()),
            name: self.submission.agents.and_then(|agents| agents.name),
            hosts: Some(hosts),
            price_weight_ppm: if skill.is_some() { EQUAL_WEIGHT_PPM } else { 0 },
            carbon_weight_ppm: if options.prefer == Prefer::Green { 100 * EQUAL_WEIGHT_PPM } else { 0 },
        };
        let (regions, (_, ordered)) = services
            .ledger
            .read(|state| Ok::<_, StateError>((query::regions(state)?, seller_of(state, options.escrow)?)))?;
        let grams = |mg: u64| u32::try_from(mg.div_ceil(1_000)).unwrap_or(u32::MAX);
        let carbon = &CarbonTable {
            regions: regions.intensities_mg_per_kwh.iter().map(|(region, mg)| (*region, grams(*mg))).collect(),
            default_g_per_kwh: grams(regions.default_intensity_mg_per_kwh),
        };
        let (registry, stops, health) = (mesh.registry(), mesh.freezes().view(), mesh.health().view());
        let (freezes, policy) = (stops.active(), stops.policy());
        let view = MeshView { registry: &registry, freezes, policy, health: &health, carbon, now: mesh.now() };
        Ok(rank(view, &request, getrandom::u64().unwrap_or(0)).map(|mut ranked| {
            ranked.retain(|record| ordered.is_none_or(|agent| agent == record.agent));
            ranked
        }))
    }

    fn add_own_sandbox(&self, survey: &mut Survey, program: &WasmProgram) -> Result<(), StateError> {
        let services = &self.context.services;
        let (roster, freezes, at) = (services.ledger.roster(), services.mesh.freezes().view(), services.mesh.now());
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
        let (load, module) = (services.sandbox.load(), program.module);
        let candidate = Candidate {
            slots: load.slots,
            queued: load.running.saturating_add(load.waiting),
            compile_bytes: if services.sandbox.is_compiled(&module.hash) { 0 } else { module.size },
            ..self.candidate(services.me(), None, Uftns::ZERO)?
        };
        survey.targets.push(Target { candidate, agent: agent.map(|agent| agent.id), name: None, quote: None });
        Ok(())
    }

    async fn add_offers(
        &self,
        survey: &mut Survey,
        program: &WasmProgram,
        ranked: Vec<Arc<Record>>,
        is_quick: bool,
    ) -> Result<(), StateError> {
        let (mut agents, is_any_active) = (BTreeMap::new(), !ranked.is_empty());
        for record in ranked {
            if agents.len() < CANDIDATES_MAX
                && !agents.contains_key(&record.host)
                && !self.is_jailed(survey, record.host)?
            {
                agents.insert(record.host, record.agent);
            }
        }
        survey.is_forbidden |= is_any_active && agents.is_empty();
        let mut offers: FuturesUnordered<_> =
            agents.into_iter().map(|(host, agent)| self.ask(program, host, agent)).collect();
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
                    return Ok(());
                }
            }
        }
    }

    /// Asks one host for an offer.
    async fn ask(&self, program: &WasmProgram, host: NodeId, agent: AgentId) -> Result<Target, String> {
        let (module, started) = (program.module, monotonic());
        let call = TaskCall::Offer { module, mounts: program.mounts.iter().map(|mount| mount.tree).collect() };
        let offer = match self.context.call(host, &call, OFFER_TIMEOUT).await {
            Ok(TaskAnswer::Offer(offer)) => Ok(offer),
            answer => Err(answer.err().unwrap_or_else(CallError::unexpected_answer)),
        };
        let offer = offer.map_err(|error| format!("node {host}: {error}"))?;
        let candidate = Candidate {
            slots: offer.slots.clamp(1, SLOTS_MAX),
            queued: offer.queued,
            fetch_bytes: offer.missing_bytes,
            compile_bytes: if offer.is_compiled { 0 } else { module.size },
            latency_ms: monotonic().since_ms(started),
            ..self.candidate(host, None, offer.quote.message.rate).map_err(|error| error.to_string())?
        };
        Ok(Target { candidate, agent: Some(agent), name: None, quote: Some(offer.quote) })
    }

    fn add_own_agents(&self, survey: &mut Survey, agents: &AgentQuery) -> Result<(), StateError> {
        let services = &self.context.services;
        let rows =
            services.attached.rows().into_iter().filter(|row| row.is_present && agents.matches(row.name, row.skill));
        for row in rows {
            if let Err(obstacle) = self.context.executor.check_agent(row.agent) {
                (survey.obstacle, survey.is_forbidden) = (Some(obstacle.to_string()), true);
                continue;
            }
            let candidate = self.candidate(services.me(), Some(row.agent), Uftns::ZERO)?;
            let candidate = Candidate { slots: row.slots.into(), queued: row.queue_depth, ..candidate };
            survey.targets.push(Target { candidate, agent: Some(row.agent), name: Some(row.name), quote: None });
        }
        Ok(())
    }

    fn add_agents(&self, survey: &mut Survey, ranked: &[Arc<Record>]) -> Result<(), StateError> {
        for record in ranked.iter().take(CANDIDATES_MAX) {
            if !self.is_jailed(survey, record.host)? {
                let candidate = Candidate {
                    slots: AGENT_SLOTS,
                    queued: record.impedance.queue_depth,
                    latency_ms: record.z_us / 1_000,
                    ..self.candidate(record.host, Some(record.agent), Uftns(record.price_uftns))?
                };
                self.add(survey, Target { candidate, agent: Some(record.agent), name: record.name, quote: None });
            }
        }
        Ok(())
    }

    fn add(&self, survey: &mut Survey, target: Target) {
        let (Candidate { id, rate, .. }, limit) = (target.candidate, self.submission.rate_max);
        if rate <= limit {
            survey.targets.push(target);
        } else {
            survey.obstacle = Some(format!("node {} asks {rate}, but this task accepts at most {limit}", id.host));
        }
    }

    /// Returns an idle candidate. Its carbon intensity comes from the ledger, not from what the host says about itself.
    fn candidate(&self, host: NodeId, agent: Option<AgentId>, rate: Uftns) -> Result<Candidate, StateError> {
        let services = &self.context.services;
        let mg_per_kwh = services.node(host).map_or(Ok(u64::MAX), |node| {
            let grid = services.ledger.read(|state| query::intensity_mg_per_kwh(state, node.region))?;
            Ok::<_, StateError>(
                grid.saturating_mul(1_000_000_u64.saturating_sub(node.renewable_ppm.into())) / 1_000_000,
            )
        })?;
        let (id, is_local) = (CandidateId { host, agent }, host == services.me());
        Ok(Candidate {
            id,
            is_local,
            rate,
            mg_per_kwh,
            slots: 1,
            queued: 0,
            fetch_bytes: 0,
            compile_bytes: 0,
            latency_ms: 0,
        })
    }

    fn is_jailed(&self, survey: &mut Survey, host: NodeId) -> Result<bool, StateError> {
        let services = &self.context.services;
        let is_jailed = services
            .node(host)
            .map_or(Ok(true), |node| services.ledger.read(|state| query::is_jailed(state, &node.account)))?;
        if is_jailed {
            survey.obstacle = Some(format!("node {host} is jailed for a proven offence"));
        }
        Ok(is_jailed)
    }
}

impl Survey {
    fn exclude(&mut self, error: &PlacementError) {
        if !self.is_forbidden {
            self.obstacle = Some(error.to_string());
            self.is_forbidden = !error.is_transient();
        }
    }
}

/// Returns the only account and the only agent that a market order or an awarded auction can pay, if they are fixed.
fn seller_of(
    state: &dyn StateRead,
    escrow: Option<EscrowId>,
) -> Result<(Option<AccountId>, Option<AgentId>), StateError> {
    let Some(escrow) = escrow else { return Ok((None, None)) };
    Ok(match query::order(state, &escrow)? {
        Some(order) => {
            (Some(order.seller), if let ListingKind::Agent(agent) = order.kind { Some(agent) } else { None })
        }
        None => (query::auction(state, &escrow)?.and_then(|auction| auction.winner), None),
    })
}
