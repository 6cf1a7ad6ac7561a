//! Events for attached programs. Each host runs the production [`Subscribers`] state machine for
//! one modelled program, and each event has a sender in another city.

use mesh30k_arrival_core::event::{
    ClassSet, DEFAULT_CONFIDENCE_PPM, Delivery, Event, EventId, HostMessage, Miss, MissReason,
    ParentMachine, PlanInputs, Preparation, Strategy,
};
use mesh30k_arrival_core::hosted::{
    AgentEnvironment as _, AttachedAgents, Handler, HostTime, Instruction, Report, ReportState,
    SessionId, Subscribers,
};
use mesh30k_ledger::types::{AgentId, Hash, NodeId, Scope};
use mesh30k_types::time::MeshTimeUs;

use super::machines::Machine;
use super::{START_US, SimEvent, World, build};
use crate::environment::SimAgentEnvironment;
use crate::environment::tree_link::TreeLink;
use crate::invariants::Fact;
use crate::schedule::AHEAD_US;
use crate::steps::Step;

/// A sender connects to the coordinators this long before its target time. It then gets at least
/// one lead-time report from each of them.
pub(super) const CONNECT_BEFORE_US: i64 = 30_000_000;
/// The only process of each program.
const SESSION: SessionId = SessionId {
    token: Hash::ZERO,
    name: Hash::ZERO,
};

/// One host's program, and the host's link to its cluster lead.
#[derive(Debug)]
pub(super) struct Program {
    pub(super) link: TreeLink,
    /// The error of the host's mesh time.
    error_us: i64,
    environment: SimAgentEnvironment,
    /// The time to prepare that the host states in its heartbeats.
    work_us: u64,
    subscribers: Subscribers,
    /// The latest event that the host received.
    event: Option<Event>,
    /// The sequence number of the latest notice that the program received.
    seen: u64,
}

impl Program {
    pub(super) fn new(link: TreeLink, error_us: i64, mut environment: SimAgentEnvironment) -> Self {
        // The 95th percentile of 20 earlier events.
        let earlier = (0..20).filter_map(|_| environment.work_us(START_US, 1.0));
        let mut earlier_us: Vec<i64> = earlier.collect();
        earlier_us.sort_unstable();

        Self {
            work_us: earlier_us.get(18).map_or(0, |us| us.unsigned_abs()),
            link,
            error_us,
            environment,
            subscribers: Subscribers::new(0),
            event: None,
            seen: 0,
        }
    }

    /// Returns the true time at which to poll next.
    pub(super) fn next_wakeup_us(&self) -> Option<i64> {
        self.subscribers
            .next_wakeup()
            .map(|at| at.0 - self.error_us)
    }

    /// Reads the host's clocks. Its wall clock shows true time.
    const fn time(&self, now_us: i64) -> HostTime {
        HostTime {
            mesh: MeshTimeUs(now_us + self.error_us),
            wall_us: now_us,
            monotonic_us: (now_us - START_US) as u64,
        }
    }

    /// Runs the host's timers, and returns the reports that the program will send, each with its
    /// time.
    fn poll(&mut self, now_us: i64) -> Vec<(i64, Report)> {
        let now = self.time(now_us);
        self.subscribers.poll(now.mesh, &Subscribed);
        if self.subscribers.take_notified().is_empty() {
            return Vec::new();
        }

        let mut reports = Vec::new();
        for notice in self.subscribers.deliver(now, SESSION) {
            if notice.seq <= self.seen {
                continue;
            }
            self.seen = notice.seq;

            let (at_us, state) = match notice.instruction {
                Instruction::Prepare { .. } => match self.environment.work_us(now_us, 1.0) {
                    Some(work_us) => (now_us + work_us, ReportState::Ready),
                    None => continue,
                },
                Instruction::Go { at_us } => {
                    let due_us = at_us.max(now_us);
                    let late_us = self.environment.timer_late_us(due_us);
                    (due_us + late_us, ReportState::Done)
                }
                Instruction::Cancel => continue,
            };
            for agent in notice.agents {
                let report = Report {
                    event: notice.event,
                    agent,
                    state,
                    started_us: state.requires_start().then_some(at_us),
                    text: None,
                };
                reports.push((at_us, report));
            }
        }
        reports
    }
}

/// Admits every agent. Simulated events have no context to switch to.
struct Subscribed;

impl AttachedAgents for Subscribed {
    fn admit(&self, _: EventId, _: AgentId) -> Result<Handler, Miss> {
        Ok(Handler::Program {
            token: SESSION.token,
            events_per_hour: u32::MAX,
        })
    }

    fn switch(&self, _: EventId, _: AgentId) -> Result<MeshTimeUs, Miss> {
        Err(MissReason::ContextUnavailable.into())
    }
}

impl World<'_> {
    /// Replaces the orchestrator with the sender of event `index`.
    pub(super) fn connect_sender(&mut self, index: u32) {
        let site = build::sender_site(self.config.seed, &self.layout, index);
        self.sector_links = build::sector_links(self.config.seed, &self.layout, index);
        self.orchestrator = ParentMachine::new(Scope::Global, self.orchestrator.params());
        self.connected_us = self.now_us;
        self.latencies.begin(&self.layout.wide_area.city(site).name);

        let target_us = self.plans[index as usize].target_us;
        self.event_queue
            .push(target_us - AHEAD_US, SimEvent::Plan(index));
    }

    /// Schedules the dispatch of event `index`, with the lead time that a node would choose.
    pub(super) fn plan_dispatch(&mut self, index: u32) {
        let lead_us = self
            .config
            .lead_us
            .unwrap_or_else(|| self.planned_lead_us());
        let at_us = self.plans[index as usize].target_us - lead_us.clamp(0, AHEAD_US);
        self.event_queue.push(at_us, SimEvent::Dispatch(index));
    }

    fn planned_lead_us(&self) -> i64 {
        let now = self.mesh_now(Machine::Orchestrator);
        let inputs = PlanInputs {
            target: None,
            classes: ClassSet::MACHINES,
            strategy: Strategy::AtOnce,
            confidence_ppm: DEFAULT_CONFIDENCE_PPM,
            weight_milli: 0,
            slack_us: 0,
        };
        let tree = self.orchestrator.plan(now, &inputs).ok();
        let delivery = Delivery {
            tree_us: tree.map(|tree| tree.needs_us),
            paths: self.orchestrator.host_paths(),
        };
        let hosts = (1..).map(NodeId);
        let work = hosts.zip(self.programs.iter().map(|program| program.work_us));
        Preparation::of(now, work, delivery, None).ample_us
    }

    /// Records that an event reached a coordinator or a cluster lead.
    pub(super) fn note_arrival(&mut self, machine: Machine) {
        let (step, leads) = match machine {
            _ if self.programs.is_empty() => return,
            Machine::Coordinator(sector) => {
                let leads = self.layout.sectors[sector as usize].leads.clone();
                (Step::AtCoordinator, leads)
            }
            Machine::Lead(lead) => (Step::AtLead, lead..lead + 1),
            Machine::Orchestrator | Machine::Host(_) => return,
        };
        let agents = leads.flat_map(|lead| self.layout.agents_of(lead)).count();
        let scope = self.scope_of(machine);
        self.latencies
            .note_count(step, scope, agents as u32, self.now_us);
    }

    /// Records that a cluster lead has heard that a program is ready.
    pub(super) fn note_armed(&mut self, lead: u32, agent: u32) {
        if self.programs.is_empty() {
            return;
        }
        let sector = self.layout.sector_of(lead);
        let rtt_us = self.lead_links[lead as usize].min_rtt_us()
            + self.sector_links[sector as usize].min_rtt_us();
        self.latencies
            .note_agent(Step::LeadKnowsReady, agent, self.now_us);
        self.latencies
            .note_agent(Step::UnbatchedReady, agent, self.now_us + rtt_us / 2);
    }

    /// Delivers a cluster lead's message to the host of a program.
    pub(super) fn reach_host(&mut self, host: u32, message: &HostMessage) {
        let program = &mut self.programs[host as usize];
        if program.environment.is_dead(self.now_us) {
            return;
        }

        let hosted = &mut self.hosts[host as usize];
        hosted.on_message(self.now_us, message);

        let now = program.time(self.now_us);
        match message {
            HostMessage::Stage(signed) => {
                program.event = Some(signed.event.clone());
                // The program always has a poll open. One session cannot exceed the limit.
                let wait_us = signed.event.expires().since_us(now.mesh);
                let subscribers = &mut program.subscribers;
                let _ = subscribers.on_poll(now.mesh, SESSION, program.seen, wait_us);
            }
            HostMessage::Prepare(prepare) => {
                for entry in &prepare.entries {
                    if let Some(event) = &program.event
                        && hosted.has_program_slot(event.id, entry.agent)
                    {
                        program.subscribers.enrol(now, event, entry.agent);
                        self.latencies.note_agent(Step::AtHost, host, self.now_us);
                    }
                }
            }
            HostMessage::Probe(_) | HostMessage::Rights(_) | HostMessage::Cancel { .. } => {}
        }
        self.poll(Machine::Host(host));
    }

    /// Delivers a program's report to its host, and records it as ground truth.
    pub(super) fn on_report(&mut self, host: u32, report: &Report) {
        let now_us = self.now_us;
        let program = &mut self.programs[host as usize];
        program
            .subscribers
            .on_report(program.time(now_us), SESSION, report);

        let wave = self.waves.get_mut(&report.event);
        if let Some(slot) = wave.and_then(|wave| wave.slot_mut(report.agent)) {
            if report.state == ReportState::Ready {
                slot.armed_us = Some(now_us);
                self.latencies.note_agent(Step::Ready, host, now_us);
            } else {
                slot.released_us = Some(now_us);
                // The program's host, and not its cluster lead, bounds its clock error.
                self.watch.see(&Fact::Released {
                    event: report.event,
                    agent: report.agent,
                    slot: report.agent,
                    error_us: 0,
                    bound_us: None,
                });
            }
        }
        self.poll(Machine::Host(host));
    }

    /// Lets a host's program, if it has one, act on its notices, and passes its progress to the
    /// host.
    pub(super) fn poll_program(&mut self, host: u32) {
        let Some(program) = self.programs.get_mut(host as usize) else {
            return;
        };
        for (at_us, report) in program.poll(self.now_us) {
            self.event_queue
                .push(at_us, SimEvent::Report(host, Box::new(report)));
        }
        for (event, agent, progress) in program.subscribers.take_progress() {
            self.hosts[host as usize].on_progress(self.now_us, event, agent, progress);
        }
    }
}
