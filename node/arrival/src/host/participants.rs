//! Attached agents in events. The host sends the work to their programs and holds the prepared answers until the target
//! time.
//!
//! Programs are called only for councils, and for cascades and broadcasts that list their agents by id. The node itself
//! answers probes and all other events, so those never wait for a language model or a person.

use std::collections::BTreeMap;

use mesh30k_arrival_core::council::{
    Absence, Barrier, BarrierAction, Candidate, CouncilQuestion, ParticipantId, ToConvener, ToHost,
};
use mesh30k_arrival_core::event::{HostMessage, SignedEvent};
use mesh30k_arrival_core::hosted::{HostedAgent, ProgramState};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::types::{AgentId, ClusterId, Hash, NodeId, Scope};
use tokio::sync::watch;

use super::super::context::Context;
use super::super::programs::{Cue, EventWork};
use super::super::refusal::Refusal;
use super::super::view::Now;
use super::super::wire::Message;
use super::Host;

#[derive(Default)]
pub(super) struct Participants {
    barrier: Barrier,
    /// For each active participant, the channel that cues its program to act at T. Dropping a sender stops the
    /// program.
    cues: BTreeMap<ParticipantId, watch::Sender<Option<i64>>>,
}

impl Participants {
    /// Returns the time of the next timer (wall clock).
    pub(super) fn next_wakeup_us(&self, context: &Context) -> Option<i64> {
        self.barrier.next_wakeup().map(|at| context.clock.now().wall_at(at))
    }
}

impl Host {
    /// Handles a message from a council's convener.
    pub(in super::super) fn on_convener(
        &mut self,
        context: &mut Context,
        now: &Now,
        from: NodeId,
        message: ToHost,
    ) -> Result<(), Refusal> {
        match message {
            ToHost::LivenessPoll { call } => {
                let candidates = self.list.values().filter_map(|agent| self.candidate(context, agent)).collect();
                context.transport.send(from, Message::ToConvener(ToConvener::Present { call, candidates }));
            }
            ToHost::AskQuestion(signed) => self.on_question(context, now, from, &signed)?,
            ToHost::Close { event, commitments } => {
                let actions = self.participants.barrier.on_close(now.mesh, from, event, &commitments);
                self.run_barrier_actions(context, actions);
            }
        }
        Ok(())
    }

    fn candidate(&self, context: &Context, hosted: &HostedAgent) -> Option<Candidate> {
        if !hosted.is_attached() || self.frozen.contains(&hosted.agent) || context.quarantined.contains(&hosted.agent) {
            return None;
        }
        let program = context.shared.programs.get()?.program(hosted.agent)?;
        let needs_us = self.participants.barrier.needs_us(hosted.agent, program.work_us);
        Some(Candidate { agent: hosted.agent, needs_us })
    }

    fn on_question(
        &mut self,
        context: &mut Context,
        now: &Now,
        from: NodeId,
        signed: &SignedEvent,
    ) -> Result<(), Refusal> {
        // If this node is the convener, it has already validated the event.
        if from != context.me {
            context.check_event(signed, now)?;
        }
        let event = &signed.event;
        let motion = CouncilQuestion::of(event).ok().filter(|motion| motion.convener == from);
        let motion = motion.ok_or(Refusal::NoRight { scope: Scope::Global })?;
        self.quiet.expect(now.wall_at(event.target));
        context.shared.expect(event.id, event.target, now.mesh);
        for &agent in &event.agents {
            if self.list.contains_key(&agent)
                && let Err(why) = self.register(context, signed, agent, Some(from), &motion.question)
            {
                context.transport.send(from, Message::ToConvener(ToConvener::Absent { event: event.id, agent, why }));
            }
        }
        Ok(())
    }

    /// Starts or cancels the work of a cluster's attached programs in response to a message from the cluster lead.
    pub(super) fn notify_programs(
        &mut self,
        context: &mut Context,
        now: &Now,
        cluster: ClusterId,
        message: &HostMessage,
    ) {
        if let HostMessage::Cancel { event, .. } = message {
            let meant = |participant: ParticipantId| {
                participant.event == *event && context.topology.cluster_of(participant.agent) == Some(cluster)
            };
            let actions = self.participants.barrier.cancel(meant);
            self.run_barrier_actions(context, actions);
        }
        let HostMessage::Stage(signed) = message else { return };
        let event = &signed.event;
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
            let state = match self.register(context, signed, agent, None, &String::from_utf8_lossy(&event.payload)) {
                Ok(false) => continue,
                Ok(true) => ProgramState::Working,
                Err(_) => ProgramState::Failed,
            };
            self.agents.on_program(now.wall_us, event.id, agent, state);
        }
    }

    /// Offers the event's work to an agent's program. Returns `false` if it was already offered.
    fn register(
        &mut self,
        context: &Context,
        signed: &SignedEvent,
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
        // A council that this node signed itself comes from the agent's owner, who is always allowed.
        let event = &signed.event;
        let authority = signed.authority();
        let is_own = convener == Some(context.me) && authority == context.transport.key().public();
        let caller = (!is_own).then(|| KeyPolicy::single(authority).account());
        if caller.is_some_and(|caller| !programs.allows(agent, &caller)) {
            return Err(Absence::NotAllowed);
        }
        let now = context.clock.now();
        let barrier = &mut self.participants.barrier;
        let registered = barrier.register(now.mesh, event, (agent, &name), convener, convener == Some(context.me));
        if !registered.inspect_err(|_| context.shared.count("no_seat"))? {
            return Ok(false);
        }
        let participant = ParticipantId { event: event.id, agent };
        let (cue, waits) = watch::channel(None);
        let target_us = now.wall_at(event.target);
        let work = EventWork { participant, caller, input: input.to_owned(), target_us, cue: Cue(waits) };
        // If the offer fails, discard the barrier's actions. There is no running work to stop, and the caller reports
        // the failure.
        programs.offer(work).inspect_err(|why| drop(barrier.mark_absent(*why, |other| other == participant)))?;
        self.participants.cues.insert(participant, cue);
        Ok(true)
    }

    /// Handles a program's answer, which is `None` if the program failed.
    pub(in super::super) fn on_answer(
        &mut self,
        context: &mut Context,
        participant: ParticipantId,
        answer: Option<String>,
    ) {
        let mut salt = [0; 32];
        let barrier = &mut self.participants.barrier;
        let actions = match answer.filter(|_| getrandom::fill(&mut salt).is_ok()) {
            Some(answer) => barrier.on_ready(context.clock.now().mesh, participant, answer, Hash(salt)),
            None => Ok(barrier.mark_absent(Absence::Failed, |other| other == participant)),
        };
        match actions {
            Ok(actions) => self.run_barrier_actions(context, actions),
            Err(_) => context.shared.count("late_answer"),
        }
    }

    /// Returns the signal that cues the participant's program to act at T, or `None` if the participation has ended.
    pub(in super::super) fn cue(&self, participant: ParticipantId) -> Option<Cue> {
        self.participants.cues.get(&participant).map(|cue| Cue(cue.subscribe()))
    }

    /// Stops the programs of frozen agents and runs the barrier's due timers.
    pub(super) fn poll_participants(&mut self, context: &mut Context) {
        let Participants { barrier, cues } = &mut self.participants;
        if barrier.next_wakeup().is_none() {
            return;
        }
        let mut actions = barrier.mark_absent(Absence::Frozen, |participant| self.frozen.contains(&participant.agent));
        actions.extend(
            barrier
                .poll(context.clock.now().mesh, |participant| self.agents.holds(participant.event, participant.agent)),
        );
        cues.retain(|participant, _| barrier.contains(*participant));
        self.run_barrier_actions(context, actions);
    }

    fn run_barrier_actions(&mut self, context: &mut Context, actions: Vec<BarrierAction>) {
        let now = context.clock.now();
        for action in actions {
            match action {
                BarrierAction::SendToConvener { convener, message } => {
                    context.transport.send(convener, Message::ToConvener(message))
                }
                BarrierAction::Reveal { convener, event, statement } => {
                    let reveal = Box::new(statement.sign(&context.chain, &context.transport.key()));
                    context.transport.send(convener, Message::ToConvener(ToConvener::Reveal { event, reveal }));
                }
                BarrierAction::Arm(participant) => {
                    self.agents.on_program(now.wall_us, participant.event, participant.agent, ProgramState::Done)
                }
                BarrierAction::Cue { participant, target } => {
                    if let Some(cue) = self.participants.cues.get(&participant) {
                        cue.send_replace(Some(now.wall_at(target)));
                    }
                }
                BarrierAction::Stop(participant) => {
                    self.participants.cues.remove(&participant);
                    self.agents.on_program(now.wall_us, participant.event, participant.agent, ProgramState::Failed);
                }
            }
        }
    }
}
