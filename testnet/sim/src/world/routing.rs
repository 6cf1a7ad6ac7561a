//! Routes messages between the state machines and executes their actions.

use mesh30k_arrival_core::event::{
    AnswerBody, DownMessage, HostMessage, HostReply, LeadAction, ParentAction, ParentMachine,
    UpMessage,
};
use mesh30k_arrival_core::hosted::HostedAction;
use mesh30k_ledger::types::{Scope, SectorId};
use mesh30k_types::time::MeshTimeUs;

use super::machines::Machine;
use super::programs::Program;
use super::{START_US, SimEvent, World};
use crate::config::{InjectedBug, Scenario};
use crate::environment::{false_reports, lead_stall};
use crate::invariants::Fact;
use crate::layout::position;

impl World<'_> {
    /// Returns mesh time as seen by the state machine's node, including its clock error.
    pub(super) fn mesh_now(&self, machine: Machine) -> MeshTimeUs {
        MeshTimeUs(self.now_us + self.error_us(machine))
    }

    fn error_us(&self, machine: Machine) -> i64 {
        match machine {
            Machine::Orchestrator | Machine::Host(_) => 0,
            Machine::Coordinator(sector) => self.sector_errors_us[sector as usize],
            Machine::Lead(lead) => self.lead_errors_us[lead as usize],
        }
    }

    /// Returns the end of the stall if the cluster lead is stalled at `at_us`.
    pub(super) fn stalled_until_us(&self, lead: u32, at_us: i64) -> Option<i64> {
        let draws = self.node_draws(Machine::Lead(lead));
        if self.config.scenario == Scenario::LeadStalled
            && let Some(end_us) = self.event_stall_us(lead, at_us)
        {
            return Some(end_us);
        }
        lead_stall::end_us(draws, self.stall_share, at_us)
    }

    pub(super) fn on_down(&mut self, machine: Machine, message: DownMessage) {
        self.trace.message(self.now_us, machine, 1);
        match machine {
            Machine::Lead(lead) => {
                if let Some(end_us) = self.stalled_until_us(lead, self.now_us) {
                    return self
                        .event_queue
                        .push(end_us, SimEvent::Down(machine, Box::new(message)));
                }

                self.note_arrival(machine);
                let now = self.mesh_now(machine);
                let target = &mut self.leads[lead as usize];
                let actions = match &message {
                    DownMessage::Prepare(prepare) => target.on_prepare(now, prepare),
                    DownMessage::Cancel(event) | DownMessage::BelowMinimum(event) => {
                        target.on_cancel(*event)
                    }
                };
                self.lead_actions(lead, actions);
            }
            Machine::Coordinator(sector) => self.coordinate(sector, &message),
            Machine::Orchestrator | Machine::Host(_) => {}
        }
    }

    fn coordinate(&mut self, sector: u32, message: &DownMessage) {
        let machine = Machine::Coordinator(sector);
        self.note_arrival(machine);
        let now = self.mesh_now(machine);
        let actions = match message {
            DownMessage::Prepare(prepare) => {
                let mut enrolments = self.enrolments(sector);
                let event = &prepare.event.event;
                let children: Vec<(Scope, u32)> = enrolments
                    .iter()
                    .map(|e| (e.child, e.agents.iter().sum()))
                    .collect();
                self.watch.see(&Fact::Dispatched {
                    event: event.id,
                    at: Scope::Sector(SectorId(sector)),
                    children: &children,
                    effects: event.effects,
                });

                if self.config.injected_bug == Some(InjectedBug::ForgottenCluster) {
                    enrolments.pop();
                }
                if self.config.scenario == Scenario::CoordinatorKilled {
                    self.backup_events
                        .entry(sector)
                        .or_default()
                        .push((prepare.clone(), enrolments.clone()));
                }
                self.coordinators[sector as usize].on_prepare(now, prepare, &enrolments)
            }
            DownMessage::Cancel(event) | DownMessage::BelowMinimum(event) => {
                self.coordinators[sector as usize].on_cancel(*event)
            }
        };
        self.parent_actions(machine, actions);
    }

    pub(super) fn on_up(&mut self, machine: Machine, message: UpMessage) {
        if let Machine::Coordinator(sector) = machine
            && let Some(until_us) = self
                .failover_until_us
                .get(&sector)
                .filter(|until| **until > self.now_us)
        {
            // The sector has no coordinator. Deliver the message after failover, when the stream is
            // reopened.
            return self
                .event_queue
                .push(*until_us, SimEvent::Up(machine, message));
        }

        // A report for the previous sender says nothing about the paths of this one.
        if let (Machine::Orchestrator, UpMessage::LeadTimes(report)) = (machine, &message)
            && report.sent_at.0 < self.connected_us
        {
            return;
        }

        self.trace.message(self.now_us, machine, 2);
        let now = self.mesh_now(machine);
        if let UpMessage::Aggregate(fold) | UpMessage::Progress(fold) = &message {
            self.watch.see(&Fact::Delivered {
                parent: self.scope_of(machine),
                fold,
            });
            if let (UpMessage::Aggregate(_), Some(cascades)) = (&message, &mut self.cascades) {
                cascades.delivered(fold.from, self.now_us);
            }
            if !self.programs.is_empty() {
                self.latencies.note_report(fold, self.now_us);
            }
        }

        let parent = match machine {
            Machine::Coordinator(sector) => &mut self.coordinators[sector as usize],
            _ => &mut self.orchestrator,
        };
        let actions = match message {
            UpMessage::LeadTimes(report) => {
                parent.on_lead_times(now, *report);
                Vec::new()
            }
            UpMessage::Aggregate(fold) => parent.on_aggregate(now, *fold),
            UpMessage::Progress(fold) => parent.on_progress(now, *fold),
        };
        self.parent_actions(machine, actions);
    }

    /// Delivers a host's answers to their cluster lead.
    pub(super) fn reach_lead(&mut self, lead: u32, reply: HostReply) {
        if let Some(end_us) = self.stalled_until_us(lead, self.now_us) {
            return self.event_queue.push(end_us, SimEvent::ToLead(lead, reply));
        }

        let machine = Machine::Lead(lead);
        let now = self.mesh_now(machine);
        let scope = self.scope_of(machine);
        let mut has_results = false;
        for answer in &reply.answers {
            if let AnswerBody::Armed { .. } = answer.body {
                self.note_armed(lead, position(answer.agent));
                if let Some(cascades) = &mut self.cascades {
                    cascades.heard(position(answer.agent), self.now_us);
                }
            }

            let (AnswerBody::Released { event, .. } | AnswerBody::Conflict { event, .. }) =
                answer.body
            else {
                continue;
            };
            has_results = true;

            // A cluster lead may reject answers from agents that have left its roster.
            let counts = self.knows(answer.agent) && self.knows(answer.slot);
            if let Some(wave) = self.waves.get(&event)
                && counts
            {
                let after_us = now.0 - wave.plan.target_us;
                self.watch.see(&Fact::Answered {
                    event,
                    lead: scope,
                    agent: answer.slot,
                    after_us,
                });
            }
        }

        if has_results
            && self.config.injected_bug == Some(InjectedBug::LostAck)
            && lead.is_multiple_of(4)
        {
            return;
        }

        let actions = self.leads[lead as usize].on_reply(now, &reply);
        self.lead_actions(lead, actions);
    }

    pub(super) fn poll(&mut self, machine: Machine) {
        let now = self.mesh_now(machine);
        match machine {
            Machine::Orchestrator => {
                let actions = self.orchestrator.poll(now);
                self.parent_actions(machine, actions);
            }
            Machine::Coordinator(sector) => {
                let actions = self.coordinators[sector as usize].poll(now);
                self.parent_actions(machine, actions);
            }
            Machine::Lead(lead) => match self.stalled_until_us(lead, self.now_us) {
                Some(end_us) => self.wake_at(machine, end_us),
                None => {
                    let actions = self.leads[lead as usize].poll(now);
                    self.lead_actions(lead, actions);
                }
            },
            Machine::Host(host) => {
                self.poll_program(host);
                let actions = self.hosts[host as usize].poll(self.now_us);
                self.host_actions(host, actions);
            }
        }
    }

    pub(super) fn plan_wake(&mut self, machine: Machine) {
        let local = match machine {
            Machine::Orchestrator => self.orchestrator.next_wakeup(),
            Machine::Coordinator(sector) => self.coordinators[sector as usize].next_wakeup(),
            Machine::Lead(lead) => self.leads[lead as usize].next_wakeup(),
            Machine::Host(host) => {
                let program = self.programs.get(host as usize);
                let program_us = program.and_then(Program::next_wakeup_us);
                let hosted_us = self.hosts[host as usize].next_wakeup_us();
                hosted_us
                    .into_iter()
                    .chain(program_us)
                    .min()
                    .map(MeshTimeUs)
            }
        };
        if let Some(at) = local {
            let true_us = at.0.max(START_US).saturating_sub(self.error_us(machine));
            self.wake_at(machine, true_us);
        }
    }

    fn wake_at(&mut self, machine: Machine, at_us: i64) {
        let at_us = at_us.max(self.now_us);
        if self.wakes.plan(machine, at_us) {
            self.event_queue.push(at_us, SimEvent::Wake(machine));
        }
    }

    pub(super) fn parent_actions(&mut self, machine: Machine, actions: Vec<ParentAction>) {
        for action in actions {
            match action {
                ParentAction::ToChild { child, message } => self.send_down(child, message),
                ParentAction::ToParent(message) => self.send_up(machine, message),
                ParentAction::Reached { milestone, .. } => {
                    self.latencies.note_announced(milestone, self.now_us);
                }
                // Simulated events have no minimum.
                ParentAction::BelowMinimum { .. } | ParentAction::ToHost { .. } => {}
            }
        }
        self.plan_wake(machine);
    }

    fn send_down(&mut self, child: Scope, message: DownMessage) {
        let (target, link) = match child {
            Scope::Sector(sector) => (
                Machine::Coordinator(sector.0),
                self.sector_links.get_mut(sector.0 as usize),
            ),
            Scope::Cluster(cluster) => match self.layout.lead_at(cluster) {
                Some(lead) => (Machine::Lead(lead), self.lead_links.get_mut(lead as usize)),
                None => return,
            },
            Scope::Global | Scope::Agent(_) => return,
        };
        if let Some(link) = link {
            self.event_queue.push(
                link.down_us(self.now_us),
                SimEvent::Down(target, Box::new(message)),
            );
        }
    }

    pub(super) fn send_up(&mut self, from: Machine, message: UpMessage) {
        if let UpMessage::Aggregate(fold) = &message {
            self.watch.see(&Fact::Folded { fold });
            if let Some(cascades) = &mut self.cascades {
                cascades.folded(fold.from, self.now_us, fold.tally.sum(|c| c.released));
            }
        }

        let (to, link) = match (from, message) {
            (Machine::Orchestrator, UpMessage::Aggregate(fold)) => {
                if let Some(wave) = self.waves.get_mut(&fold.event) {
                    wave.fold = Some(*fold);
                }
                return;
            }
            (Machine::Coordinator(sector), message) => (
                (Machine::Orchestrator, message),
                &mut self.sector_links[sector as usize],
            ),
            (Machine::Lead(lead), message) => {
                let parent = Machine::Coordinator(self.layout.sector_of(lead));
                ((parent, message), &mut self.lead_links[lead as usize])
            }
            (Machine::Orchestrator | Machine::Host(_), _) => return,
        };
        self.event_queue
            .push(link.up_us(self.now_us), SimEvent::Up(to.0, to.1));
    }

    pub(super) fn lead_actions(&mut self, lead: u32, actions: Vec<LeadAction>) {
        for action in actions {
            match action {
                LeadAction::ToHost { host, mut message } => {
                    if let HostMessage::Prepare(prepare) = &mut message {
                        self.note_prepares(lead, prepare);
                    }
                    let host = u32::try_from(host.0).unwrap_or(u32::MAX).saturating_sub(1);
                    self.send_to_host(host, message);
                }
                LeadAction::ToParent(message) => self.send_up(Machine::Lead(lead), message),
            }
        }
        self.plan_wake(Machine::Lead(lead));
    }

    fn send_to_host(&mut self, host: u32, message: HostMessage) {
        if let Some(program) = self.programs.get_mut(host as usize) {
            let at_us = program.link.down_us(self.now_us);
            self.event_queue
                .push(at_us, SimEvent::ToHost(host, Box::new(message)));
        } else if let Some(hosted) = self.hosts.get_mut(host as usize) {
            // An emulated agent's environment already models the last hop.
            hosted.on_message(self.now_us, &message);
            self.plan_wake(Machine::Host(host));
        }
    }

    fn send_to_lead(&mut self, host: u32, lead: u32, reply: HostReply) {
        match self.programs.get_mut(host as usize) {
            Some(program) => {
                let at_us = program.link.up_us(self.now_us);
                self.event_queue.push(at_us, SimEvent::ToLead(lead, reply));
            }
            None => self.reach_lead(lead, reply),
        }
    }

    fn host_actions(&mut self, host: u32, actions: Vec<HostedAction>) {
        for action in actions {
            match action {
                HostedAction::Reply(mut reply) => {
                    if self.is_under_attack() {
                        false_reports::inflate(&mut reply);
                    }
                    if let Some(lead) = self.layout.lead_at(reply.cluster) {
                        self.send_to_lead(host, lead, reply);
                    }
                }
                HostedAction::Record(record) => self.note_record(&record),
            }
        }
        self.plan_wake(Machine::Host(host));
    }

    /// Returns whether the timing attack has begun. It begins once half of the events have passed
    /// their target time.
    fn is_under_attack(&self) -> bool {
        let passed = || {
            self.plans
                .partition_point(|plan| plan.target_us < self.now_us)
        };
        self.config.scenario == Scenario::TimingAttack && passed() >= self.plans.len() / 2
    }

    pub(super) fn scope_of(&self, machine: Machine) -> Scope {
        match machine {
            Machine::Orchestrator | Machine::Host(_) => Scope::Global,
            Machine::Coordinator(sector) => Scope::Sector(SectorId(sector)),
            Machine::Lead(lead) => Scope::Cluster(self.layout.cluster(lead)),
        }
    }

    /// Kills a sector's coordinator and promotes its backup, which knows the open events.
    pub(super) fn kill(&mut self, sector: u32) {
        /// Time for leases to expire and the sector's Raft group to elect a leader.
        const FAILOVER_US: i64 = 1_000_000;

        let now = self.mesh_now(Machine::Coordinator(sector));
        let dead: &mut ParentMachine = &mut self.coordinators[sector as usize];
        let mut backup = ParentMachine::new(Scope::Sector(SectorId(sector)), dead.params());
        for (prepare, enrolments) in self.backup_events.get(&sector).into_iter().flatten() {
            // Discard the actions, because the old coordinator has already sent them.
            let _sent = backup.on_prepare(now, prepare, enrolments);
        }

        *dead = backup;
        self.failover_until_us
            .insert(sector, self.now_us + FAILOVER_US);
        self.watch.see(&Fact::Died {
            at: Scope::Sector(SectorId(sector)),
        });
        self.plan_wake(Machine::Coordinator(sector));
    }
}
