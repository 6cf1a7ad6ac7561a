//! Attached agents in events: their programs are asked, and what these prepare is kept until T.
//!
//! Only a council, or a cascade or broadcast that names the agent, reaches a program. Probes and all other events are answered by
//! the node, so they cost no model's or person's time and wait for none.

use std::collections::BTreeMap;

use mesh30k_core::council::{Absence, Barrier, BarrierAction, Candidate, Motion, SeatId, ToConvener, ToHost};
use mesh30k_core::event::{Event, HostMessage, SignedEvent};
use mesh30k_core::hosted::{HostedAgent, ProgramState};
use mesh30k_ledger::types::{AgentId, ClusterId, Hash, NodeId, Scope};
use tokio::sync::watch;

use super::super::context::Context;
use super::super::programs::{Cue, EventWork};
use super::super::refusal::Refusal;
use super::super::view::Now;
use super::super::wire::Message;
use super::Host;

#[derive(Default)]
pub(super) struct Seats {
    barrier: Barrier,
    /// Of seats that are not over; dropping one stops its program.
    cues: BTreeMap<SeatId, watch::Sender<Option<i64>>>,
}

impl Seats {
    /// By the machine's clock.
    pub(super) fn next_wakeup_us(&self, context: &Context) -> Option<i64> {
        self.barrier.next_wakeup().map(|at| context.clock.now().wall_at(at))
    }
}

impl Host {
    /// The word of a node that convenes a council.
    pub(in super::super) fn on_convener(
        &mut self,
        context: &mut Context,
        now: &Now,
        from: NodeId,
        message: ToHost,
    ) -> Result<(), Refusal> {
        match message {
            ToHost::RollCall { call } => {
                let candidates = self.list.values().filter_map(|agent| self.candidate(context, agent)).collect();
                context.transport.send(from, Message::ToConvener(ToConvener::Present { call, candidates }));
            }
            ToHost::Summon(signed) => self.on_summon(context, now, from, &signed)?,
            ToHost::Close { event, commitments } => {
                let actions = self.seats.barrier.on_close(now.mesh, from, event, &commitments);
                self.act_for_seats(context, actions);
            }
        }
        Ok(())
    }

    fn candidate(&self, context: &Context, hosted: &HostedAgent) -> Option<Candidate> {
        if !hosted.is_attached() || self.frozen.contains(&hosted.agent) || context.quarantined.contains(&hosted.agent) {
            return None;
        }
        let program = context.shared.programs.get()?.program(hosted.agent)?;
        let needs_us = self.seats.barrier.needs_us(hosted.agent, program.work_us);
        Some(Candidate { agent: hosted.agent, needs_us })
    }

    fn on_summon(
        &mut self,
        context: &mut Context,
        now: &Now,
        from: NodeId,
        signed: &SignedEvent,
    ) -> Result<(), Refusal> {
        // What this node convenes it has checked itself.
        if from != context.me {
            context.check_event(signed, now)?;
        }
        let event = &signed.event;
        let motion = Motion::of(event).ok().filter(|motion| motion.convener == from);
        let motion = motion.ok_or(Refusal::NoRight { scope: Scope::Global })?;
        self.quiet.expect(now.wall_at(event.target));
        context.shared.expect(event.id, event.target, now.mesh);
        for &agent in &event.agents {
            if self.list.contains_key(&agent)
                && let Err(why) = self.seat(context, event, agent, Some(from), &motion.question)
            {
                context.transport.send(from, Message::ToConvener(ToConvener::Absent { event: event.id, agent, why }));
            }
        }
        Ok(())
    }

    /// What a lead's message means to the programs of its cluster.
    pub(super) fn tell_programs(
        &mut self,
        context: &mut Context,
        now: &Now,
        cluster: ClusterId,
        message: &HostMessage,
    ) {
        if let HostMessage::Cancel { event, .. } = message {
            let meant = |seat: SeatId| seat.event == *event && context.topology.cluster_of(seat.agent) == Some(cluster);
            let actions = self.seats.barrier.cancel(meant);
            self.act_for_seats(context, actions);
        }
        let HostMessage::Stage(SignedEvent { event, .. }) = message else { return };
        if !event.reaches_programs() {
            return;
        }
        let is_meant = |a: &HostedAgent| {
            a.is_attached() && a.cluster == cluster && event.selects(a.agent, a.class, a.capabilities, a.cluster)
        };
        for &agent in &event.agents {
            if !self.list.get(&agent).is_some_and(is_meant) {
                continue;
            }
            let state = match self.seat(context, event, agent, None, &String::from_utf8_lossy(&event.payload)) {
                Ok(false) => continue,
                Ok(true) => ProgramState::Working,
                Err(_) => ProgramState::Failed,
            };
            self.agents.on_program(now.wall_us, event.id, agent, state);
        }
    }

    /// Asks an agent's program; false when it was asked before.
    fn seat(
        &mut self,
        context: &Context,
        event: &Event,
        agent: AgentId,
        convener: Option<NodeId>,
        input: &str,
    ) -> Result<bool, Absence> {
        if self.frozen.contains(&agent) {
            return Err(Absence::Frozen);
        }
        if context.quarantined.contains(&agent) {
            return Err(Absence::Quarantined);
        }
        let programs = context.shared.programs.get().ok_or(Absence::NoProgram)?;
        let name = programs.program(agent).ok_or(Absence::NoProgram)?.name;
        let (now, barrier) = (context.clock.now(), &mut self.seats.barrier);
        let seated = barrier.seat(now.mesh, event, (agent, &name), convener, convener == Some(context.me));
        if !seated.inspect_err(|_| context.shared.count("no_seat"))? {
            return Ok(false);
        }
        let (seat, (cue, waits)) = (SeatId { event: event.id, agent }, watch::channel(None));
        let work = EventWork { seat, input: input.to_owned(), target_us: now.wall_at(event.target), cue: Cue(waits) };
        // Nothing has begun that would have to be stopped, and the caller says why.
        programs.offer(work).inspect_err(|why| drop(barrier.excuse(*why, |other| other == seat)))?;
        self.seats.cues.insert(seat, cue);
        Ok(true)
    }

    /// A program's answer; none when it failed.
    pub(in super::super) fn on_answer(&mut self, context: &mut Context, seat: SeatId, answer: Option<String>) {
        let (mut salt, barrier) = ([0; 32], &mut self.seats.barrier);
        let actions = match answer.filter(|_| getrandom::fill(&mut salt).is_ok()) {
            Some(answer) => barrier.on_ready(context.clock.now().mesh, seat, answer, Hash(salt)),
            None => Ok(barrier.excuse(Absence::Failed, |other| other == seat)),
        };
        match actions {
            Ok(actions) => self.act_for_seats(context, actions),
            Err(_) => context.shared.count("late_answer"),
        }
    }

    /// None when the seat is over.
    pub(in super::super) fn cue(&self, seat: SeatId) -> Option<Cue> {
        self.seats.cues.get(&seat).map(|cue| Cue(cue.subscribe()))
    }

    /// Stops who is frozen, and does what is due.
    pub(super) fn poll_seats(&mut self, context: &mut Context) {
        let Seats { barrier, cues } = &mut self.seats;
        if barrier.next_wakeup().is_none() {
            return;
        }
        let mut actions = barrier.excuse(Absence::Frozen, |seat| self.frozen.contains(&seat.agent));
        actions.extend(barrier.poll(context.clock.now().mesh, |seat| self.agents.holds(seat.event, seat.agent)));
        cues.retain(|seat, _| barrier.contains(*seat));
        self.act_for_seats(context, actions);
    }

    fn act_for_seats(&mut self, context: &mut Context, actions: Vec<BarrierAction>) {
        let now = context.clock.now();
        for action in actions {
            match action {
                BarrierAction::Tell { convener, message } => {
                    context.transport.send(convener, Message::ToConvener(message))
                }
                BarrierAction::Reveal { convener, event, statement } => {
                    let reveal = Box::new(statement.sign(&context.chain, &context.transport.key()));
                    context.transport.send(convener, Message::ToConvener(ToConvener::Reveal { event, reveal }));
                }
                BarrierAction::Arm(seat) => {
                    self.agents.on_program(now.wall_us, seat.event, seat.agent, ProgramState::Done)
                }
                BarrierAction::Cue { seat, target } => {
                    if let Some(cue) = self.seats.cues.get(&seat) {
                        cue.send_replace(Some(now.wall_at(target)));
                    }
                }
                BarrierAction::Stop(seat) => {
                    self.seats.cues.remove(&seat);
                    self.agents.on_program(now.wall_us, seat.event, seat.agent, ProgramState::Failed);
                }
            }
        }
    }
}
