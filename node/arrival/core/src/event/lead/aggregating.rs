//! Aggregation at the cluster lead: turns the agents' answers into counts and, for an action, one outcome per agent.

use std::collections::VecDeque;

use mesh30k_ledger::types::AgentId;
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};

use super::super::agent_progress::AgentProgress;
use super::super::aggregate::{MAX_CONFLICTS, Slowest, Tally};
use super::super::id::EventId;
use super::super::outcome::{AgentOutcome, Miss, MissReason};
use super::super::spec::class_index;
use super::dispatch::SlotDispatch;
use super::run::EventRun;
use super::{LeadAction, LeadMachine, Member};
use crate::clock::bracketed;

/// Number of finished event ids kept for duplicate detection.
const MAX_ENDED: usize = 256;

/// The reported times of a primary or standby, relative to the target time.
#[derive(Clone, Copy, Default)]
struct Timing {
    armed_us: Option<i64>,
    released_us: Option<i64>,
    clock_bound_us: Option<f64>,
}

impl LeadMachine {
    /// Emits the report that is due, and forgets the event if it is over.
    pub(super) fn settle(&mut self, now: MeshTimeUs, id: EventId) -> Option<LeadAction> {
        let run = self.runs.get_mut(&id)?;
        let status = run.status(now);
        let is_over = run.schedule.is_over(now, &status);
        let report = run.schedule.admit(now, &status);
        let run = self.runs.get(&id)?;
        let is_final = is_over || status.is_complete && !run.has_open_programs();
        let message = report.map(|report| run.schedule.message(now, report, is_final, self.tally(now, run)));
        if is_over && let Some(run) = self.runs.remove(&id) {
            self.last_report = None;
            self.learn_from_silence(&run);
            self.tails.iter_mut().chain(&mut self.work_tails).for_each(crate::delay::ClassTail::decay);
            self.end(id);
        }
        message.map(LeadAction::ToParent)
    }

    /// Computes the current counts. Release errors use the latest clock estimates, so they benefit from measurements
    /// made after the target time.
    pub(super) fn tally(&self, now: MeshTimeUs, run: &EventRun) -> Tally {
        let mut tally = Tally::default();
        for (slot, dispatch) in &run.agents {
            let started = self.count_slot(now, run, *slot, dispatch, &mut tally);
            if run.signed.event.is_action() {
                tally.outcomes.push(started.unwrap_or_else(|| self.missed(now, run, *slot, dispatch)));
            }
        }
        tally
    }

    /// Returns the outcome of an agent that is not known to have started.
    fn missed(&self, now: MeshTimeUs, run: &EventRun, agent: AgentId, dispatch: &SlotDispatch) -> AgentOutcome {
        let stage = dispatch.primary.stage;
        let withheld = dispatch.withheld.filter(|_| now >= run.target);
        let is_down = self.members.get(&agent).is_some_and(Member::is_down);
        let miss = match (&dispatch.primary.miss, withheld) {
            (Some(reported), _) => reported.clone(),
            (None, Some(reason)) => reason.into(),
            (None, None) if self.frozen.contains(&agent) => Miss::new(MissReason::NoAnswer, "it appears to be frozen"),
            (None, None) if is_down => Miss::new(MissReason::NoAnswer, "it appears to be offline"),
            (None, None) => MissReason::NoAnswer.into(),
        };
        AgentOutcome { agent, stage, start_error_us: None, miss: Some(miss), by_standby: false }
    }

    fn timing(&self, now: MeshTimeUs, run: &EventRun, agent: AgentId, party: &AgentProgress) -> Timing {
        if run.agents.get(&agent).is_some_and(|dispatch| dispatch.is_attached) {
            let target = LocalTimeUs(run.signed.event.target.0);
            return Timing {
                armed_us: party.armed.map(|armed| armed.since_us(target)),
                released_us: party.start_error_us(target),
                clock_bound_us: party.clock_bound_us.map(f64::from),
            };
        }
        let Some((clock, sent_at)) = self.clock_of(agent, now).zip(party.sent_at) else { return Timing::default() };
        let released = party.released.map(|(claimed, heard)| bracketed(&clock, sent_at, claimed, heard));
        Timing {
            armed_us: party.armed.map(|armed| clock.to_mesh(armed).since_us(run.target)),
            released_us: released.map(|released| released.since_us(run.target)),
            clock_bound_us: Some(clock.bound_us),
        }
    }

    /// Adds one enrolled agent to the tally, and returns its outcome if it started. If both the agent and its standby
    /// released a result, the earlier release counts.
    fn count_slot(
        &self,
        now: MeshTimeUs,
        run: &EventRun,
        slot: AgentId,
        dispatch: &SlotDispatch,
        tally: &mut Tally,
    ) -> Option<AgentOutcome> {
        let counts = tally.classes.get_mut(class_index(dispatch.class))?;
        counts.enrolled = counts.enrolled.saturating_add(1);
        tally.ready = tally.ready.saturating_add(u32::from(dispatch.is_ready()));
        tally.hedged = tally.hedged.saturating_add(u32::from(dispatch.standby.is_some()));
        tally.unhedged = tally.unhedged.saturating_add(u32::from(dispatch.unhedged));
        tally.timed = tally.timed.saturating_add(u32::from(dispatch.matched_prediction.is_some()));
        tally.predicted = tally.predicted.saturating_add(u32::from(dispatch.matched_prediction == Some(true)));
        tally.work_predicted = tally.work_predicted.saturating_add(u32::from(dispatch.was_work_predicted));
        let primary = (slot, &dispatch.primary, self.timing(now, run, slot, &dispatch.primary));
        let standby = dispatch.standby.as_ref().map(|s| (s.agent, &s.party, self.timing(now, run, s.agent, &s.party)));
        let parties = || std::iter::once(primary).chain(standby);
        if parties().any(|(.., timing)| timing.armed_us.is_some_and(|armed_us| armed_us <= 0)) {
            counts.armed_by_target = counts.armed_by_target.saturating_add(1);
        }
        if dispatch.is_conflict() {
            counts.conflict = counts.conflict.saturating_add(1);
            if tally.conflicts.len() < MAX_CONFLICTS {
                tally.conflicts.extend(dispatch.conflict);
            }
            return None;
        }
        let started = || parties().filter(|(_, party, _)| party.has_started());
        let Some((agent, party, timing)) = started().min_by_key(|(.., timing)| timing.released_us) else {
            counts.transit = counts.transit.saturating_add(1);
            tally.unattended = tally.unattended.saturating_add(u32::from(run.is_unattended(now, dispatch)));
            return None;
        };
        counts.released = counts.released.saturating_add(1);
        counts.late = counts.late.saturating_add(u32::from(timing.armed_us.is_some_and(|armed_us| armed_us > 0)));
        tally.running = tally.running.saturating_add(u32::from(dispatch.is_running()));
        tally.duplicates = tally.duplicates.saturating_add(u32::from(started().count() > 1));
        if let Some(error_us) = timing.released_us {
            tally.errors.record(error_us);
            tally.note_slowest(Slowest { agent, error_us });
            tally.clock_bound_us = tally.clock_bound_us.max(timing.clock_bound_us.map(|us| us.ceil() as u32));
            self.grade(tally, error_us as f64, timing.clock_bound_us.unwrap_or(f64::INFINITY));
        }
        Some(AgentOutcome {
            agent: slot,
            stage: party.stage,
            start_error_us: timing.released_us,
            miss: party.miss.clone(),
            by_standby: agent != slot,
        })
    }

    /// Counts a release as certainly (`proved`), probably (`estimated`) or possibly (`possible`) within the window,
    /// given its estimated error and the clock error bound.
    fn grade(&self, tally: &mut Tally, error_us: f64, bound_us: f64) {
        let omega = self.params.omega_us as f64;
        let grades = [
            (&mut tally.proved, error_us.abs() + bound_us),
            (&mut tally.estimated, error_us.abs()),
            (&mut tally.possible, error_us.abs() - bound_us),
        ];
        for (count, distance_us) in grades {
            if distance_us <= omega {
                *count = count.saturating_add(1);
            }
        }
    }

    /// Updates the delay models when an event ends. An agent counts as unresponsive if it never answered, and as late
    /// if it gave up. Cancelled events and attached agents are ignored.
    fn learn_from_silence(&mut self, run: &EventRun) {
        if run.cancelled {
            return;
        }
        let p = self.params.lead_probability(self.params.hedge);
        for (agent, dispatch) in run.agents.iter().filter(|(_, dispatch)| !dispatch.is_attached) {
            let Some(member) = self.members.get_mut(agent) else { continue };
            if dispatch.went_unanswered() {
                member.delay.record_silence();
            } else if dispatch.primary.ended && dispatch.primary.armed.is_none() && dispatch.primary.miss.is_none() {
                // The agent was reachable, but had to give up before it was ARMED.
                member.delay.learn(true, p);
            }
        }
    }

    pub(super) fn end(&mut self, id: EventId) {
        remember(&mut self.ended, id);
    }
}

fn remember(ended: &mut VecDeque<EventId>, id: EventId) {
    if ended.len() >= MAX_ENDED {
        ended.pop_front();
    }
    ended.push_back(id);
}
