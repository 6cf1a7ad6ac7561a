//! Builds the initial state of a simulated mesh.

use std::sync::Arc;

use mesh30k_arrival_core::event::{LeadMachine, ParentMachine};
use mesh30k_arrival_core::hosted::{Environment as _, HostedAgent, HostedAgents};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{ChainId, Hash, NodeId, Scope, SectorId};

use super::machines::{Machine, WakeTimes};
use super::members::Members;
use super::programs::Program;
use super::trace::Trace;
use super::{START_US, World};
use crate::cascade::CascadeRecorder;
use crate::config::{Scenario, SimConfig, SimError, Workload};
use crate::environment::draw::{Draws, Label};
use crate::environment::mesh_time::MeshTimeErrors;
use crate::environment::tree_link::TreeLink;
use crate::environment::wide_area::Site;
use crate::environment::{AgentFaults, LastHops, SimEnvironment, death, lead_stall, node_clock};
use crate::event_queue::EventQueue;
use crate::invariants::InvariantChecker;
use crate::layout::Layout;
use crate::report::RunStats;
use crate::schedule::WavePlan;
use crate::steps::StepRecorder;
use crate::strategy::StrategyKind;

/// Time from the start of the slowdown until the target time of the run's middle event.
const SLOWER_BEFORE_US: i64 = 12_000_000;

/// Builds the agents' delay and fault models for a run.
pub(crate) fn environment(
    config: &SimConfig,
    layout: &Arc<Layout>,
    plans: &[WavePlan],
) -> SimEnvironment {
    let last_hops = match &config.replay {
        _ if config.workload == Workload::Programs => LastHops::Local,
        _ if !config.scenario.is_replayed() => LastHops::Modelled,
        Some(replay) => LastHops::Given(replay.clone()),
        None => LastHops::Recorded,
    };

    let middle = plans
        .get(plans.len() / 2)
        .filter(|_| config.scenario == Scenario::Slowdown);
    let faults = AgentFaults {
        dead_share: (death::SHARE * config.fault_factor).min(0.5),
        clock_steps: config.fault_factor > 0.0,
        hiccups: config.fault_factor > 0.0,
        slow_from_us: middle.map(|plan| plan.target_us - SLOWER_BEFORE_US),
        work: config.workload == Workload::Emulated,
    };

    let has_time_services = config.scenario != Scenario::Hubs;
    SimEnvironment {
        seed: config.seed,
        layout: layout.clone(),
        last_hops,
        faults,
        has_time_services,
    }
}

/// Returns the site of the orchestrator number `sender`. Senders are servers, and visit all cities
/// in a random order.
pub(super) fn sender_site(seed: u64, layout: &Layout, sender: u32) -> Site {
    let draws = Draws::new(seed, Machine::Orchestrator.owner());
    let mut cities: Vec<usize> = (0..layout.wide_area.cities().len()).collect();
    cities.sort_by_cached_key(|city| draws.bits(Label::Sender, *city as u64));
    Site {
        city: cities[sender as usize % cities.len()],
        device: None,
    }
}

/// Returns the link from the orchestrator number `sender` to each coordinator.
pub(crate) fn sector_links(seed: u64, layout: &Layout, sender: u32) -> Vec<TreeLink> {
    let orchestrator = sender_site(seed, layout, sender);
    let mut links = Vec::new();
    for sector in 0..layout.sectors.len() as u32 {
        let id = Machine::Coordinator(sector).owner() | u64::from(sender + 1) << 48;
        let site = layout.coordinator_site(sector);
        links.push(TreeLink::new(
            layout.wide_area,
            seed,
            id,
            orchestrator,
            site,
        ));
    }
    links
}

/// Returns the link from its coordinator to each cluster lead.
pub(crate) fn lead_links(seed: u64, layout: &Layout) -> Vec<TreeLink> {
    let mut links = Vec::new();
    for lead in 0..layout.leads() {
        let id = Machine::Lead(lead).owner();
        let coordinator = layout.coordinator_site(layout.sector_of(lead));
        let site = layout.lead_site(lead);
        links.push(TreeLink::new(layout.wide_area, seed, id, coordinator, site));
    }
    links
}

/// Returns the program of each host, given the errors of the hosts' mesh time.
fn programs(environment: &SimEnvironment, errors_us: &[i64]) -> Vec<Program> {
    // A host answers probes for its program at once, so only the program itself does work.
    let mut environment = environment.clone();
    environment.faults.work = true;

    let layout = &environment.layout;
    let mut programs = Vec::new();
    for (agent, error_us) in (0..).zip(errors_us) {
        let id = Machine::Host(agent).owner();
        let (lead, site) = layout.last_hop(agent);
        let link = TreeLink::new(layout.wide_area, environment.seed, id, lead, site);
        let own = environment.agent_env(START_US, &hosted_agent(layout, agent));
        programs.push(Program::new(link, *error_us, own));
    }
    programs
}

/// Returns a host's record of an agent.
fn hosted_agent(layout: &Layout, agent: u32) -> HostedAgent {
    let link = layout.link(agent);
    HostedAgent {
        agent: link.agent,
        class: link.class,
        capabilities: link.capabilities,
        cluster: layout.cluster(layout.lead_of(agent)),
    }
}

impl<'a> World<'a> {
    pub(crate) fn new(
        config: &'a SimConfig,
        kind: StrategyKind,
        plans: &'a [WavePlan],
    ) -> Result<Self, SimError> {
        let layout = Arc::new(Layout::new(config)?);
        let sectors = layout.sectors.len() as u32;
        let target_p = config.target_p.unwrap_or(kind.usual_p());
        let params = kind.params(target_p);
        let environment = environment(config, &layout, plans);

        let error =
            |machine: Machine| node_clock::error_us(Draws::new(config.seed, machine.owner()));
        let lie = |lead| match config.scenario {
            Scenario::Liars => {
                node_clock::lie_us(Draws::new(config.seed, Machine::Lead(lead).owner()))
            }
            _ => 0,
        };
        let errors = if config.scenario.has_hubs() {
            MeshTimeErrors::through_hubs(config.seed, &layout)
        } else {
            MeshTimeErrors {
                coordinators_us: (0..sectors)
                    .map(|s| error(Machine::Coordinator(s)))
                    .collect(),
                leads_us: (0..layout.leads())
                    .map(|l| error(Machine::Lead(l)) + lie(l))
                    .collect(),
                hosts_us: Vec::new(),
            }
        };

        let anchor = NodeId(1);
        let mut world = World {
            config,
            kind,
            target_p,
            layout: layout.clone(),
            context: ChainContext {
                chain: ChainId::new("sim")?,
                genesis: Hash::ZERO,
            },
            plans,
            now_us: START_US,
            event_queue: EventQueue::new(),
            wakes: WakeTimes::new(&layout),
            sector_links: sector_links(config.seed, &layout, 0),
            lead_links: lead_links(config.seed, &layout),
            sector_errors_us: errors.coordinators_us,
            lead_errors_us: errors.leads_us,
            stall_share: (lead_stall::SHARE * config.fault_factor).min(0.9),
            orchestrator: ParentMachine::new(Scope::Global, params),
            connected_us: i64::MIN,
            coordinators: (0..sectors)
                .map(|s| ParentMachine::new(Scope::Sector(SectorId(s)), params))
                .collect(),
            backup_events: std::collections::BTreeMap::new(),
            failover_until_us: std::collections::BTreeMap::new(),
            leads: (0..layout.leads())
                .map(|l| LeadMachine::new(layout.cluster(l), anchor, params))
                .collect(),
            hosts: (1..=layout.hosts.len() as u64)
                .map(|id| HostedAgents::new(NodeId(id), environment.clone()))
                .collect(),
            programs: match config.workload {
                Workload::Programs => programs(&environment, &errors.hosts_us),
                Workload::Emulated | Workload::Immediate => Vec::new(),
            },
            members: Members::new(config, plans)?,
            waves: std::collections::BTreeMap::new(),
            watch: InvariantChecker::new(kind.hedge_budget_ppm()),
            gathered: RunStats::default(),
            cascades: (config.workload == Workload::Immediate).then(CascadeRecorder::default),
            latencies: StepRecorder::default(),
            steps: 0,
            trace: Trace::new(),
        };

        for (host, error_us) in world.hosts.iter_mut().zip(errors.hosts_us) {
            host.set_mesh_offset_us(error_us);
        }
        world.settle();
        Ok(world)
    }

    /// Adds all initial members to their hosts and rosters.
    fn settle(&mut self) {
        for agent in self.members.present() {
            self.add_hosted(agent);
        }
        for lead in 0..self.layout.leads() {
            self.send_roster(lead);
            self.plan_wake(Machine::Lead(lead));
        }
        self.plan_changes();
    }

    pub(super) fn add_hosted(&mut self, agent: u32) {
        let spec = hosted_agent(&self.layout, agent);
        self.hosts[self.layout.host_of(agent) as usize].add(self.now_us, spec);
    }
}
