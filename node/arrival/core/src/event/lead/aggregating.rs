//! Aggregation at the cluster lead. It sends one summary when all agents have finished or at the deadline, and at most
//! one corrected summary later.

use std::collections::VecDeque;

use mesh30k_ledger::types::AgentId;
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};

use super::super::aggregate::{AggregatedAck, MAX_CONFLICTS, Slowest, Tally};
use super::super::id::EventId;
use super::super::message::UpMessage;
use super::super::spec::class_index;
use super::run::{AgentProgress, EventRun, SlotDispatch};
use super::{LeadAction, LeadMachine};
use crate::clock::bracketed;

/// Number of finished event ids kept for duplicate detection.
const MAX_ENDED: usize = 256;

impl LeadMachine {
    /// Emits the first summary on completion or at the deadline. If the counts change after that, emits a corrected
    /// summary when the event ends.
    pub(super) fn settle(&mut self, now: MeshTimeUs, id: EventId) -> Option<LeadAction> {
        let run = self.runs.get_mut(&id)?;
        let each = |is: fn(&SlotDispatch) -> bool| run.agents.values().all(|d| is(d) || run.is_unattended(now, d));
        let first = !run.reported && (each(SlotDispatch::is_over) || now >= run.deadline);
        let ends = each(SlotDispatch::is_closed) || now >= run.ends;
        let correct = run.reported && ends && run.changed;
        let correction = run.reported;
        if first || correct {
            run.reported = true;
            run.changed = false;
        }
        if !ends && !first {
            let counts = run.counts();
            if run.reported || !run.progress.admit(now, counts) {
                return None;
            }
            let progress = self.aggregate(now, id, self.runs.get(&id)?, false);
            return Some(LeadAction::ToParent(UpMessage::Progress(Box::new(progress))));
        }
        let run = self.runs.get(&id)?;
        let aggregate = (first || correct).then(|| self.aggregate(now, id, run, correction));
        if ends && let Some(run) = self.runs.remove(&id) {
            self.last_report = None;
            self.learn_from_silence(&run);
            self.tails.iter_mut().chain(&mut self.work_tails).for_each(crate::delay::ClassTail::decay);
            self.end(id);
        }
        aggregate.map(|aggregate| LeadAction::ToParent(UpMessage::Aggregate(Box::new(aggregate))))
    }

    /// Builds a summary of the current counts. Release errors use the latest clock estimates, so they benefit from
    /// measurements made after the target time.
    pub(super) fn aggregate(&self, now: MeshTimeUs, event: EventId, run: &EventRun, correction: bool) -> AggregatedAck {
        let mut tally = Tally::default();
        for (slot, dispatch) in &run.agents {
            self.count_slot(now, run, *slot, dispatch, &mut tally);
        }
        AggregatedAck {
            event,
            from: self.scope(),
            correction,
            sent_at: now,
            prepare_delay_us: run.prepare_delay_us,
            tally,
        }
    }

    /// Adds one enrolled agent to the tally. If both the agent and its standby released a result, the earlier release
    /// counts.
    fn count_slot(&self, now: MeshTimeUs, run: &EventRun, slot: AgentId, dispatch: &SlotDispatch, tally: &mut Tally) {
        let Some(counts) = tally.classes.get_mut(class_index(dispatch.class)) else { return };
        counts.enrolled = counts.enrolled.saturating_add(1);
        tally.hedged = tally.hedged.saturating_add(u32::from(dispatch.standby.is_some()));
        tally.unhedged = tally.unhedged.saturating_add(u32::from(dispatch.unhedged));
        tally.timed = tally.timed.saturating_add(u32::from(dispatch.matched_prediction.is_some()));
        tally.predicted = tally.predicted.saturating_add(u32::from(dispatch.matched_prediction == Some(true)));
        tally.work_predicted = tally.work_predicted.saturating_add(u32::from(dispatch.was_work_predicted));
        let standby = dispatch.standby.as_ref().map(|s| (s.agent, &s.party));
        let parties = || std::iter::once((slot, &dispatch.primary)).chain(standby);
        let clock_of = |agent: AgentId| self.members.get(&agent).and_then(|m| m.clock.estimate(now));
        let error_of = |agent, at: Option<LocalTimeUs>| Some(clock_of(agent)?.to_mesh(at?).since_us(run.target));
        if parties().any(|(agent, party)| error_of(agent, party.armed).is_some_and(|e| e <= 0)) {
            counts.armed_by_target = counts.armed_by_target.saturating_add(1);
        }
        let release_error = |agent, party: &AgentProgress| {
            let (claimed, heard) = party.released?;
            let at = bracketed(&clock_of(agent)?, party.sent_at?, claimed, heard);
            Some(at.since_us(run.target))
        };
        let released = parties().filter(|(_, party)| party.released.is_some());
        let first = released.min_by_key(|(agent, party)| release_error(*agent, party));
        if let Some(conflict) = dispatch.conflict {
            counts.conflict = counts.conflict.saturating_add(1);
            if tally.conflicts.len() < MAX_CONFLICTS {
                tally.conflicts.push(conflict);
            }
            return;
        }
        let Some((agent, party)) = first else {
            counts.transit = counts.transit.saturating_add(1);
            tally.unattended = tally.unattended.saturating_add(u32::from(run.is_unattended(now, dispatch)));
            return;
        };
        counts.released = counts.released.saturating_add(1);
        if error_of(agent, party.armed).is_some_and(|e| e > 0) {
            counts.late = counts.late.saturating_add(1);
        }
        let twice = parties().all(|(_, party)| party.released.is_some()) && standby.is_some();
        tally.duplicates = tally.duplicates.saturating_add(u32::from(twice));
        if let (Some(error_us), Some(clock)) = (release_error(agent, party), clock_of(agent)) {
            tally.errors.record(error_us);
            tally.note_slowest(Slowest { agent, error_us });
            self.grade(tally, error_us as f64, clock.bound_us);
        }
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
    /// if it gave up. Cancelled events are ignored.
    fn learn_from_silence(&mut self, run: &EventRun) {
        if run.cancelled {
            return;
        }
        let p = self.params.lead_probability(self.params.hedge);
        for (agent, dispatch) in &run.agents {
            let Some(member) = self.members.get_mut(agent) else { continue };
            if dispatch.went_unanswered() {
                member.delay.record_silence();
            } else if dispatch.primary.ended && dispatch.primary.armed.is_none() && dispatch.conflict.is_none() {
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
