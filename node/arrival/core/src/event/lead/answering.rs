//! Validation of agents' answers. The cluster lead accepts an answer only if it asked the agent, the answer is not a
//! duplicate, and the timestamps are plausible.
//!
//! The host of an attached agent is the only witness of what the program did, so its answers are always accepted. They
//! may follow a retransmission, or the prepare message of an earlier cluster lead.

use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};
use thiserror::Error;

use super::super::aggregate::ConflictReport;
use super::super::id::EventId;
use super::super::message::{AgentAnswer, AnswerBody};
use super::super::spec::class_index;
use super::dispatch::SlotDispatch;
use super::{LeadAction, LeadCounters, LeadMachine};
use crate::clock::{MAX_OUTSIDE_US, outside_bracket_us};
use crate::delay::kappa;
use crate::event::PREDICTED_WITHIN_US;

/// The reason why an agent's answer is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum AnswerFault {
    /// The event is not in progress at this cluster lead.
    #[error("event {event} is not in progress")]
    UnknownEvent { event: EventId },
    /// The agent is neither the primary nor the standby for `slot`.
    #[error("agent {agent} was not asked for slot {slot}")]
    NotAsked { agent: AgentId, slot: AgentId },
    /// The answer repeats or contradicts an earlier one.
    #[error("agent {agent} answered twice for slot {slot}")]
    Twice { agent: AgentId, slot: AgentId },
    /// The reported timestamps are impossible.
    #[error("agent {agent} claims an impossible time for slot {slot}")]
    Impossible { agent: AgentId, slot: AgentId },
}

impl LeadMachine {
    /// Returns the only node that may send this answer. A program may detach before its last report arrives.
    pub(super) fn host_of(&self, answer: &AgentAnswer) -> Option<NodeId> {
        match answer.body.event().and_then(|event| self.attached_slot(event, answer.agent)) {
            Some(dispatch) => Some(dispatch.host),
            None => self.members.get(&answer.agent).map(|member| member.link.host),
        }
    }

    fn attached_slot(&self, event: EventId, agent: AgentId) -> Option<&SlotDispatch> {
        self.runs.get(&event)?.agents.get(&agent).filter(|dispatch| dispatch.is_attached)
    }

    /// Handles one answer about an event. Returns any resulting commands that grant or revoke permission to release.
    pub(super) fn on_event_answer(
        &mut self,
        now: MeshTimeUs,
        (agent, slot): (AgentId, AgentId),
        event: EventId,
        body: &AnswerBody,
    ) -> Result<Vec<LeadAction>, AnswerFault> {
        if agent == slot && self.attached_slot(event, agent).is_some() {
            self.note(now, event, (agent, slot), body);
            return Ok(Vec::new());
        }
        // The audit comes first, so that reports large enough to be rejected also count towards the lock.
        let is_false = matches!(*body, AnswerBody::Armed { started, armed, .. }
            if agent == slot && self.audit_report(now, agent, event, armed.since_us(started)));
        self.check_answer(now, (agent, slot), event, body)?;
        self.note(now, event, (agent, slot), body);
        if let AnswerBody::Armed { received, started, armed, .. } = *body
            && agent == slot
            && !is_false
            && !self.lock.holds(agent)
        {
            self.learn_from_armed(now, agent, event, received, armed.since_us(started));
        }
        Ok(self.settle_rights(event, slot))
    }

    fn check_answer(
        &mut self,
        now: MeshTimeUs,
        (agent, slot): (AgentId, AgentId),
        event: EventId,
        body: &AnswerBody,
    ) -> Result<(), AnswerFault> {
        let run = self.runs.get_mut(&event).ok_or(AnswerFault::UnknownEvent { event })?;
        let party = run.agents.get_mut(&slot).and_then(|d| d.party_mut(agent, slot));
        let asked = party.and_then(|p| p.sent_at.map(|at| (p, at)));
        let (party, sent_at) = asked.ok_or(AnswerFault::NotAsked { agent, slot })?;
        let (again, claims, in_order) = match *body {
            AnswerBody::Armed { received, started, armed, .. } => {
                let in_order = received <= started && started <= armed;
                (party.armed.is_some(), [Some(received), Some(armed)], in_order)
            }
            AnswerBody::Released { released, .. } => {
                let before_armed = party.armed.is_some_and(|armed| released < armed);
                (party.released.is_some() || party.ended, [Some(released), None], !before_armed)
            }
            AnswerBody::Conflict { .. } | AnswerBody::GaveUp { .. } => (!party.is_awaited(), [None, None], true),
            AnswerBody::Probe { .. }
            | AnswerBody::Received { .. }
            | AnswerBody::Finished { .. }
            | AnswerBody::Missed { .. } => (false, [None, None], true),
        };
        if again {
            return Err(AnswerFault::Twice { agent, slot });
        }
        let Some(clock) = self.members.get(&agent).and_then(|m| m.clock.estimate(now)) else { return Ok(()) };
        let outside_us = |at: &LocalTimeUs| outside_bracket_us(&clock, sent_at, *at, now);
        let worst_us = claims.iter().flatten().map(outside_us).max().unwrap_or(0);
        if !in_order || worst_us > MAX_OUTSIDE_US {
            return Err(AnswerFault::Impossible { agent, slot });
        }
        if worst_us > 0 {
            LeadCounters::bump(&mut self.counters.unbracketed);
        }
        Ok(())
    }

    fn note(&mut self, now: MeshTimeUs, event: EventId, (agent, slot): (AgentId, AgentId), body: &AnswerBody) {
        let Some(run) = self.runs.get_mut(&event) else { return };
        let Some(dispatch) = run.agents.get_mut(&slot) else { return };
        let Some(party) = dispatch.party_mut(agent, slot) else { return };
        if party.record(now, body) {
            // After T, a release or a miss follows ARMED at once. A correction now would only delay that news.
            if now >= run.target && matches!(body, AnswerBody::Armed { .. }) {
                run.schedule.note_minor_change();
            } else {
                run.schedule.note_change();
            }
        }
        if let AnswerBody::Conflict { kind, detail, .. } = *body
            && agent == slot
        {
            dispatch.conflict = Some(ConflictReport { agent, kind, detail });
        }
    }

    /// Updates the agent's delay model and its class's tail distribution from an ARMED answer.
    fn learn_from_armed(
        &mut self,
        now: MeshTimeUs,
        agent: AgentId,
        event: EventId,
        received: LocalTimeUs,
        work_us: i64,
    ) {
        let p = self.params.lead_probability(self.params.hedge);
        let Some(run) = self.runs.get_mut(&event) else { return };
        let kappa = kappa(run.signed.event.weight_milli, 0);
        let Some((dispatch, member)) = run.agents.get_mut(&agent).zip(self.members.get_mut(&agent)) else { return };
        let Some(sent_at) = dispatch.primary.sent_at else { return };
        let clock = member.clock.estimate(now);
        member.delay.record_delay(sent_at, received, clock.as_ref());
        let work_us = work_us as f64;
        member.delay.record_work(work_us, kappa);
        member.delay.learn(work_us > dispatch.start_us, p);
        let Some(clock) = clock.filter(|_| dispatch.summary.warm) else { return };
        let way_us = clock.to_mesh(received).since_us(sent_at) as f64;
        let predicted_way_us = dispatch.summary.median_us - dispatch.summary.work_us;
        dispatch.matched_prediction = Some((way_us - predicted_way_us).abs() <= PREDICTED_WITHIN_US);
        dispatch.was_work_predicted = (work_us - dispatch.summary.work_us).abs() <= PREDICTED_WITHIN_US;
        let summary = &dispatch.summary;
        let index = class_index(dispatch.class);
        if let (Some(delays), Some(works)) = (self.tails.get_mut(index), self.work_tails.get_mut(index)) {
            delays.record((way_us + work_us - summary.median_us) / summary.spread_us);
            works.record((work_us - summary.work_us) / summary.work_spread_us);
        }
    }

    /// Records a rejected answer in the cluster lead's counters and in the agent's fault count.
    pub(super) fn refuse_answer(&mut self, agent: AgentId, fault: AnswerFault) {
        let counter = match fault {
            AnswerFault::UnknownEvent { .. } => &mut self.counters.unknown,
            AnswerFault::NotAsked { .. } => &mut self.counters.not_asked,
            AnswerFault::Twice { .. } => &mut self.counters.twice,
            AnswerFault::Impossible { .. } => &mut self.counters.impossible,
        };
        LeadCounters::bump(counter);
        // The agent is not at fault if this cluster lead has already forgotten the event.
        if let Some(member) = self.members.get_mut(&agent)
            && !matches!(fault, AnswerFault::UnknownEvent { .. })
        {
            member.faults = member.faults.saturating_add(1);
        }
    }
}
