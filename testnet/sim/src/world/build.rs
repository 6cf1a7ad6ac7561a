//! Builds the initial state of a simulated mesh.

use std::sync::Arc;

use mesh30k_arrival_core::event::{LeadMachine, ParentMachine};
use mesh30k_arrival_core::hosted::{HostedAgent, HostedAgents};
use mesh30k_emulator::Replay;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{ChainId, Hash, NodeId, Scope, SectorId};

use super::machines::{Machine, WakeTimes};
use super::members::Members;
use super::trace::Trace;
use super::{START_US, World};
use crate::cascade::CascadeRecorder;
use crate::config::{Scenario, SimConfig, SimError};
use crate::environment::draw::Draws;
use crate::environment::mesh_time::MeshTimeErrors;
use crate::environment::tree_link::TreeLink;
use crate::environment::{AgentFaults, SimEnvironment, death, lead_stall, node_clock};
use crate::event_queue::EventQueue;
use crate::invariants::InvariantChecker;
use crate::layout::Layout;
use crate::report::RunStats;
use crate::schedule::WavePlan;
use crate::strategy::StrategyKind;

/// Median one-way base latency from the orchestrator to a coordinator.
const SECTOR_WAY_US: f64 = 35_000.0;
const LEAD_WAY_US: f64 = 5_000.0;
/// Time from the start of the slowdown until the target time of the run's middle event.
const SLOWER_BEFORE_US: i64 = 12_000_000;

/// Builds the agents' delay and fault models for a run.
pub(crate) fn environment(
    config: &SimConfig,
    plans: &[WavePlan],
) -> Result<SimEnvironment, SimError> {
    let replayed = config.scenario.is_replayed();
    let replay = match &config.replay {
        Some(replay) => Some(replay.clone()),
        None if replayed => Some(Arc::new(Replay::embedded()?)),
        None => None,
    };

    let middle = plans
        .get(plans.len() / 2)
        .filter(|_| config.scenario == Scenario::Slowdown);
    let faults = AgentFaults {
        dead_share: (death::SHARE * config.fault_factor).min(0.5),
        clock_steps: config.fault_factor > 0.0,
        hiccups: config.fault_factor > 0.0,
        slow_from_us: middle.map(|plan| plan.target_us - SLOWER_BEFORE_US),
        work: !config.at_once,
    };

    let has_time_services = config.scenario != Scenario::Hubs;
    Ok(SimEnvironment {
        seed: config.seed,
        replay: replay.filter(|_| replayed),
        faults,
        has_time_services,
    })
}

/// Returns the downlink and uplink of a coordinator or cluster lead.
pub(crate) fn links(seed: u64, machine: Machine) -> (TreeLink, TreeLink) {
    let median_us = if matches!(machine, Machine::Coordinator(_)) {
        SECTOR_WAY_US
    } else {
        LEAD_WAY_US
    };
    let way = |direction: u64| {
        TreeLink::new(
            Draws::new(seed, machine.owner() | direction << 56),
            median_us,
        )
    };
    (way(1), way(2))
}

impl<'a> World<'a> {
    pub(crate) fn new(
        config: &'a SimConfig,
        kind: StrategyKind,
        plans: &'a [WavePlan],
    ) -> Result<Self, SimError> {
        let mut layout = Layout::new(config.agents);
        layout.has_host_per_agent = config.scenario.has_hubs();
        let target_p = config.target_p.unwrap_or(kind.usual_p());
        let params = kind.params(target_p);
        let environment = environment(config, plans)?;

        let error =
            |machine: Machine| node_clock::error_us(Draws::new(config.seed, machine.owner()));
        let lie = |lead| match config.scenario {
            Scenario::Liars => {
                node_clock::lie_us(Draws::new(config.seed, Machine::Lead(lead).owner()))
            }
            _ => 0,
        };
        let errors = if config.scenario.has_hubs() {
            MeshTimeErrors::through_hubs(config.seed, &layout)?
        } else {
            MeshTimeErrors {
                coordinators_us: (0..layout.sectors)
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
            layout,
            context: ChainContext {
                chain: ChainId::new("sim")?,
                genesis: Hash::ZERO,
            },
            plans,
            now_us: START_US,
            event_queue: EventQueue::new(),
            wakes: WakeTimes::new(&layout),
            sector_links: (0..layout.sectors)
                .map(|s| links(config.seed, Machine::Coordinator(s)))
                .collect(),
            lead_links: (0..layout.leads())
                .map(|l| links(config.seed, Machine::Lead(l)))
                .collect(),
            sector_errors_us: errors.coordinators_us,
            lead_errors_us: errors.leads_us,
            stall_share: (lead_stall::SHARE * config.fault_factor).min(0.9),
            orchestrator: ParentMachine::new(Scope::Global, params),
            coordinators: (0..layout.sectors)
                .map(|s| ParentMachine::new(Scope::Sector(SectorId(s)), params))
                .collect(),
            backup_events: std::collections::BTreeMap::new(),
            failover_until_us: std::collections::BTreeMap::new(),
            leads: (0..layout.leads())
                .map(|l| LeadMachine::new(layout.cluster(l), anchor, params))
                .collect(),
            hosts: (0..layout.hosts())
                .map(|h| HostedAgents::new(NodeId(u64::from(h) + 1), environment.clone()))
                .collect(),
            members: Members::new(config, plans)?,
            waves: std::collections::BTreeMap::new(),
            watch: InvariantChecker::new(kind.hedge_budget_ppm()),
            gathered: RunStats::default(),
            cascades: config.at_once.then(CascadeRecorder::default),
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
        let link = self.layout.link(agent);
        let cluster = self.layout.cluster(self.layout.lead_of(agent));
        let spec = HostedAgent {
            agent: link.agent,
            class: link.class,
            capabilities: link.capabilities,
            cluster,
        };
        self.hosts[self.layout.host_of(agent) as usize].add(self.now_us, spec);
    }
}
