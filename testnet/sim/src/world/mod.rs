//! The simulation loop: runs the production state machines and routes their messages in virtual
//! time.

mod build;
mod machines;
mod members;
mod programs;
mod routing;
mod trace;
mod waves;

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_arrival_core::event::{
    DownMessage, Enrolment, EventId, HostMessage, HostReply, LeadMachine, ParentMachine, Prepare,
    UpMessage,
};
use mesh30k_arrival_core::hosted::{HostedAgents, Report};
use mesh30k_ledger::signing::ChainContext;

pub(crate) use self::build::{environment, lead_links, sector_links};
pub(crate) use self::machines::Machine;
use self::machines::WakeTimes;
use self::members::Members;
pub(crate) use self::members::rostered_at;
use self::programs::{CONNECT_BEFORE_US, Program};
use self::trace::Trace;
use crate::cascade::{CascadeRecorder, CascadeReport};
use crate::config::{SimConfig, SimError, Workload};
use crate::environment::SimEnvironment;
use crate::environment::draw::Draws;
use crate::environment::tree_link::TreeLink;
use crate::event_queue::EventQueue;
use crate::invariants::InvariantChecker;
use crate::layout::Layout;
use crate::report::{RunStats, StrategyReport};
use crate::schedule::{self, AHEAD_US, WavePlan};
use crate::steps::{EventTimes, StepRecorder};
use crate::strategy::StrategyKind;
use crate::truth::WaveTruth;

/// Virtual start time, a date in 2026, in microseconds since the Unix epoch.
pub(crate) const START_US: i64 = 1_780_000_000_000_000;
/// Deadline for the summary, measured from the target time. Late answers are accepted for `TTL_MS`.
const DEADLINE_US: i64 = 2_000_000;
const TTL_MS: u32 = 6_000;
/// Delay from an event's target time until it is scored. All corrected summaries have arrived by
/// then.
const CLOSING_US: i64 = 8_000_000;

#[derive(Clone, Debug)]
enum SimEvent {
    Wake(Machine),
    Down(Machine, Box<DownMessage>),
    Up(Machine, UpMessage),
    /// A reply from the host of a program, or one that waited for a stalled cluster lead.
    ToLead(u32, HostReply),
    /// A message for the host of a program.
    ToHost(u32, Box<HostMessage>),
    /// A program's report to its host.
    Report(u32, Box<Report>),
    /// The sender of this event for programs connects to the coordinators.
    Connect(u32),
    /// The sender of this event for programs chooses the lead time.
    Plan(u32),
    Dispatch(u32),
    Close(EventId),
    Kill(u32),
    Member(members::Change),
}

/// A simulated mesh that runs one strategy.
pub(crate) struct World<'a> {
    config: &'a SimConfig,
    kind: StrategyKind,
    target_p: f64,
    layout: Arc<Layout>,
    context: ChainContext,
    plans: &'a [WavePlan],
    now_us: i64,
    event_queue: EventQueue<SimEvent>,
    wakes: WakeTimes,
    /// The link of each coordinator and each cluster lead to its parent.
    sector_links: Vec<TreeLink>,
    lead_links: Vec<TreeLink>,
    sector_errors_us: Vec<i64>,
    lead_errors_us: Vec<i64>,
    stall_share: f64,
    orchestrator: ParentMachine,
    /// Time at which the current orchestrator connected to the coordinators.
    connected_us: i64,
    coordinators: Vec<ParentMachine>,
    /// Maps each sector to the open events that its backup coordinator knows about. Used only when
    /// coordinators are killed.
    backup_events: BTreeMap<u32, Vec<(Prepare, Vec<Enrolment>)>>,
    /// Maps each sector to the time at which its coordinator failover ends.
    failover_until_us: BTreeMap<u32, i64>,
    leads: Vec<LeadMachine>,
    hosts: Vec<HostedAgents<SimEnvironment>>,
    /// The program of each host; empty if the agents are emulated.
    programs: Vec<Program>,
    members: Members,
    waves: BTreeMap<EventId, WaveTruth>,
    watch: InvariantChecker,
    gathered: RunStats,
    /// Latency recorder; present only for immediate cascades.
    cascades: Option<CascadeRecorder>,
    /// Used only with programs.
    latencies: StepRecorder,
    steps: u64,
    trace: Trace,
}

/// Simulates one strategy on all events, calling `progress` after each event is scored.
pub(crate) fn run(
    config: &SimConfig,
    kind: StrategyKind,
    progress: &(dyn Fn(StrategyKind, u32) + Sync),
) -> Result<StrategyReport, SimError> {
    let plans = schedule::waves(config, START_US)?;
    let mut world = World::new(config, kind, &plans)?;
    let end_us = world.drive(progress);
    Ok(world.report(end_us))
}

/// Like [`run`], but for programs. Also returns the steps of each event.
pub(crate) fn run_programs(
    config: &SimConfig,
    progress: &(dyn Fn(StrategyKind, u32) + Sync),
) -> Result<(StrategyReport, Vec<EventTimes>), SimError> {
    let plans = schedule::waves(config, START_US)?;
    let mut world = World::new(config, StrategyKind::HoldHedge, &plans)?;
    let end_us = world.drive(progress);
    let events = std::mem::take(&mut world.latencies.events);
    Ok((world.report(end_us), events))
}

/// Like [`run`], but for immediate cascades.
pub(crate) fn run_cascades(
    config: &SimConfig,
    kind: StrategyKind,
    progress: &(dyn Fn(StrategyKind, u32) + Sync),
) -> Result<CascadeReport, SimError> {
    let plans = schedule::waves(config, START_US)?;
    let mut world = World::new(config, kind, &plans)?;
    world.drive(progress);
    Ok(world.cascades.take().unwrap_or_default().report(config))
}

impl World<'_> {
    /// Runs until the last event is scored and returns the end time.
    fn drive(&mut self, progress: &(dyn Fn(StrategyKind, u32) + Sync)) -> i64 {
        for (index, plan) in (0..).zip(self.plans) {
            let (ahead_us, first) = match self.config.workload {
                Workload::Emulated => {
                    let lead_us = self.config.lead_us.unwrap_or(AHEAD_US);
                    (lead_us.clamp(0, AHEAD_US), SimEvent::Dispatch(index))
                }
                Workload::Immediate => (0, SimEvent::Dispatch(index)),
                Workload::Programs => (CONNECT_BEFORE_US, SimEvent::Connect(index)),
            };
            self.event_queue.push(plan.target_us - ahead_us, first);
        }

        let end_us = self.plans.last().map_or(START_US, |plan| plan.target_us) + CLOSING_US + 1;
        let mut notified = 0;
        while let Some((at_us, happening)) = self.event_queue.pop(end_us) {
            self.now_us = at_us;
            self.happen(happening);

            let counted = self.gathered.per_wave.len() as u32;
            if counted > notified {
                notified = counted;
                progress(self.kind, notified);
            }
        }
        end_us
    }

    fn report(self, end_us: i64) -> StrategyReport {
        let locks = self.leads.iter().map(|it| it.counters().calibration_locks);
        StrategyReport {
            calibration_locks: locks.sum(),
            steps: self.steps,
            trace_hash: self.trace.hex(),
            violations: self.watch.into_violations(),
            mesh_s: (end_us - START_US) / 1_000_000,
            ..self.gathered.report(self.target_p)
        }
    }

    fn happen(&mut self, happening: SimEvent) {
        self.steps += 1;

        match happening {
            SimEvent::Wake(machine) => {
                if self.wakes.take_due(machine, self.now_us) {
                    self.trace.wake(self.now_us, machine);
                    self.poll(machine);
                }
            }
            SimEvent::Down(machine, message) => self.on_down(machine, *message),
            SimEvent::Up(machine, message) => self.on_up(machine, message),
            SimEvent::ToLead(lead, reply) => self.reach_lead(lead, reply),
            SimEvent::ToHost(host, message) => self.reach_host(host, &message),
            SimEvent::Report(host, report) => self.on_report(host, &report),
            SimEvent::Connect(index) => self.connect_sender(index),
            SimEvent::Plan(index) => self.plan_dispatch(index),
            SimEvent::Dispatch(index) => self.dispatch(index),
            SimEvent::Close(event) => self.close(event),
            SimEvent::Kill(sector) => self.kill(sector),
            SimEvent::Member(change) => self.member(change),
        }
    }

    /// Returns the random streams of a tree node. They are separate from those of the agents.
    fn node_draws(&self, machine: Machine) -> Draws {
        Draws::new(self.config.seed, machine.owner())
    }
}
