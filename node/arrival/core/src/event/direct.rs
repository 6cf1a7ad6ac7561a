//! Direct delivery from the orchestrator to the hosts of attached agents, bypassing the event tree.
//!
//! Replacing a coordinator or a cluster lead takes longer than the usual lead time, and no standby
//! can act for a program. The orchestrator therefore also sends an action straight to these hosts,
//! which send it a copy of their answers. A host keeps one slot per agent, however the action
//! arrives.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentClass, AgentId, NodeId};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};
use tracing::debug;

use super::agent_progress::AgentProgress;
use super::aggregate::Tally;
use super::host_paths::PathSample;
use super::lead::AgentLink;
use super::message::{AgentAnswer, AnswerBody};
use super::minimum::MINIMUM_CHECK_US;
use super::outcome::{AgentOutcome, Miss, MissReason, Stage};
use super::resend::ResendTimer;
use super::spec::{Event, SignedEvent, class_index};

/// An action with programs on more hosts uses only the tree.
pub const MAX_DIRECT_HOSTS: usize = 256;
/// Hosts are asked for outstanding answers this long after the target time, and then at doubling
/// intervals.
const FIRST_REMINDER_US: i64 = 800_000;
/// Time before the target time at which the orchestrator of an event with a minimum asks all hosts
/// to repeat their answers (the roll call). A host that has gone offline since its programs became
/// ready then does not count towards the minimum.
const ROLL_CALL_US: i64 = MINIMUM_CHECK_US + 1_500_000;

/// What the orchestrator has decided about an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Decision {
    /// Programs prepare. They also act, unless the event has a minimum.
    Prepare,
    /// The minimum is met.
    Go,
    /// The event is cancelled.
    Cancel,
}

/// A message from the orchestrator to a host. It carries the full state, so it does not matter if
/// earlier messages were lost.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct DirectOrder {
    pub event: SignedEvent,
    /// The host enrols these agents, or repeats their answers.
    pub agents: Vec<AgentId>,
    pub decision: Decision,
}

#[derive(Debug)]
struct Program {
    class: AgentClass,
    progress: AgentProgress,
}

/// Numbers of programs by state. They are updated with each answer, because the orchestrator reads
/// them after every message, and an action may have tens of thousands of programs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ProgramCounts {
    /// Those that have not reported their end.
    open: u32,
    /// The open ones that are not known to have received the event.
    unconfirmed: u32,
    /// Those that are known to be preparing, ready or running.
    busy: u32,
    ready: u32,
    started: u32,
}

impl ProgramCounts {
    fn of(progress: &AgentProgress) -> Self {
        let is_open = !progress.is_final();
        let is_active = (Stage::Received..Stage::Finished).contains(&progress.stage);
        Self {
            open: is_open.into(),
            unconfirmed: (is_open && progress.stage == Stage::Selected).into(),
            busy: (is_active && progress.miss.is_none()).into(),
            ready: progress.holds().into(),
            started: progress.has_started().into(),
        }
    }

    /// Replaces one program's contribution.
    fn replace(&mut self, before: Self, after: Self) {
        for (count, before, after) in [
            (&mut self.open, before.open, after.open),
            (&mut self.unconfirmed, before.unconfirmed, after.unconfirmed),
            (&mut self.busy, before.busy, after.busy),
            (&mut self.ready, before.ready, after.ready),
            (&mut self.started, before.started, after.started),
        ] {
            *count = count.saturating_add(after).saturating_sub(before);
        }
    }
}

#[derive(Debug)]
struct HostLine {
    programs: BTreeMap<AgentId, Program>,
    counts: ProgramCounts,
    /// When the host last confirmed that it had told another program to prepare.
    confirmed_at: Option<MeshTimeUs>,
    resend: ResendTimer,
    /// False from the roll call until the host answers.
    is_present: bool,
}

impl HostLine {
    /// Returns the agents that have not reported their end, with their stages.
    fn open(&self) -> impl Iterator<Item = (AgentId, Stage)> {
        let open = self
            .programs
            .iter()
            .filter(|(_, program)| !program.progress.is_final());
        open.map(|(agent, program)| (*agent, program.progress.stage))
    }

    const fn is_open(&self) -> bool {
        self.counts.open > 0
    }

    fn has_confirmed(&self, decision: Decision) -> bool {
        decision == Decision::Prepare && self.is_present && self.counts.unconfirmed == 0
    }

    /// Builds an order for the open agents that have not passed stage `up_to`.
    fn order(&self, event: &SignedEvent, decision: Decision, up_to: Stage) -> DirectOrder {
        let agents = self
            .open()
            .filter(|(_, stage)| *stage <= up_to)
            .map(|(agent, _)| agent)
            .collect();
        DirectOrder {
            event: event.clone(),
            agents,
            decision,
        }
    }
}

/// The orchestrator's direct delivery state for one event, by host. A coordinator has none.
#[derive(Debug)]
pub(super) struct DirectLines {
    target: MeshTimeUs,
    hosts: BTreeMap<NodeId, HostLine>,
    decision: Decision,
    roll_call: Option<MeshTimeUs>,
    next_reminder: MeshTimeUs,
}

impl DirectLines {
    pub(super) fn new(now: MeshTimeUs, event: &Event, programs: &[AgentLink]) -> Self {
        let target = event.target;
        let roll_call =
            Some(target.minus_us(ROLL_CALL_US)).filter(|at| event.minimum > 0 && *at > now);

        let mut hosts: BTreeMap<NodeId, HostLine> = BTreeMap::new();
        for link in programs {
            let new_line = || HostLine {
                programs: BTreeMap::new(),
                counts: ProgramCounts::default(),
                confirmed_at: None,
                resend: ResendTimer::new(now, target),
                is_present: true,
            };
            let progress = AgentProgress {
                target: LocalTimeUs(target.0),
                ..AgentProgress::default()
            };
            let counts = ProgramCounts::of(&progress);
            let program = Program {
                class: link.class,
                progress,
            };
            let line = hosts.entry(link.host).or_insert_with(new_line);
            if line.programs.insert(link.agent, program).is_none() {
                line.counts.replace(ProgramCounts::default(), counts);
            }
        }

        Self {
            target,
            hosts,
            decision: Decision::Prepare,
            roll_call,
            next_reminder: target.plus_us(FIRST_REMINDER_US),
        }
    }

    /// Records a decision, and returns the orders that announce it.
    pub(super) fn decide(
        &mut self,
        event: &SignedEvent,
        decision: Decision,
    ) -> Vec<(NodeId, DirectOrder)> {
        self.decision = decision;
        self.orders(event, self.listed_up_to())
    }

    /// Returns the retransmissions that are due.
    pub(super) fn resend(
        &mut self,
        now: MeshTimeUs,
        event: &SignedEvent,
    ) -> Vec<(NodeId, DirectOrder)> {
        // The roll call: every host counts as absent until it answers again.
        if self.roll_call.take_if(|at| *at <= now).is_some() {
            for line in self.hosts.values_mut() {
                line.is_present = false;
                line.resend = ResendTimer::new(now, self.target);
            }
            return self.orders(event, Stage::Started);
        }

        // After T, ask again for missing reports, at intervals that double.
        if self.next_reminder <= now {
            self.next_reminder = now.plus_us(now.since_us(self.target));
            for line in self.hosts.values_mut() {
                line.resend = ResendTimer::new(now, self.target);
            }
            return self.orders(event, Stage::Started);
        }

        let up_to = self.listed_up_to();
        let mut orders = Vec::new();
        for (host, line) in self.hosts.iter_mut().filter(|(_, line)| line.is_open()) {
            let is_confirmed = line.has_confirmed(self.decision);
            if line.resend.take_if_due(now, is_confirmed) {
                if !line.is_present {
                    let _span = event.event.id.span().entered();
                    debug!(%host, "host has not answered the roll call; sending again");
                }
                orders.push((*host, line.order(event, self.decision, up_to)));
            }
        }
        orders
    }

    /// Returns the last stage for which an order lists an agent, and so asks for its answers again.
    /// A go lists only unconfirmed agents, because hosts should not be busy repeating answers just
    /// before the target time.
    fn listed_up_to(&self) -> Stage {
        if self.decision == Decision::Go {
            Stage::Selected
        } else {
            Stage::Started
        }
    }

    fn orders(&self, event: &SignedEvent, up_to: Stage) -> Vec<(NodeId, DirectOrder)> {
        let open = self.hosts.iter().filter(|(_, line)| line.is_open());
        open.map(|(host, line)| (*host, line.order(event, self.decision, up_to)))
            .collect()
    }

    pub(super) fn next_wakeup(&self) -> Option<MeshTimeUs> {
        let due = |line: &HostLine| {
            line.resend
                .due(line.has_confirmed(self.decision))
                .unwrap_or(self.next_reminder)
        };
        self.hosts
            .values()
            .filter(|line| line.is_open())
            .map(due)
            .chain(self.roll_call)
            .min()
    }

    /// Records an answer about one of the sender's own agents. Returns whether it was new.
    pub(super) fn record(&mut self, now: MeshTimeUs, host: NodeId, answer: &AgentAnswer) -> bool {
        let Some(line) = self.hosts.get_mut(&host) else {
            return false;
        };
        line.is_present = true;
        let Some(Program { progress, .. }) = line.programs.get_mut(&answer.agent) else {
            return false;
        };

        let before = ProgramCounts::of(progress);
        let is_new = progress.record(now, &answer.body);
        line.counts.replace(before, ProgramCounts::of(progress));
        if is_new && matches!(answer.body, AnswerBody::Received { .. }) {
            line.confirmed_at = Some(now);
        }
        is_new
    }

    /// Returns a sample for each host that has told a program to prepare, or was too late for that.
    /// `dispatched` is the start of the round trips, if the action measured any.
    pub(super) fn path_samples(
        &self,
        dispatched: Option<MeshTimeUs>,
        is_below_minimum: bool,
    ) -> Vec<PathSample> {
        let mut samples = Vec::new();
        for (host, line) in &self.hosts {
            let programs = line.programs.values();
            let prepared = programs
                .clone()
                .filter(|program| program.progress.stage >= Stage::Prepared)
                .count();
            let was_too_slow = programs
                .clone()
                .any(|program| program.was_too_slow(is_below_minimum));

            if line.confirmed_at.is_some() || was_too_slow {
                let round_trip = line.confirmed_at.zip(dispatched);
                samples.push(PathSample {
                    host: *host,
                    round_trip_us: round_trip.map(|(end, start)| end.since_us(start)),
                    prepared: u32::try_from(prepared).unwrap_or(u32::MAX),
                    was_too_slow,
                });
            }
        }
        samples
    }

    /// Returns the number of programs that have started their action.
    pub(super) fn started(&self) -> u32 {
        let counts = self.hosts.values().map(|line| line.counts.started);
        counts.fold(0, u32::saturating_add)
    }

    /// Returns the number of ready agents among the `enrolled` ones, given the tree's count.
    pub(super) fn ready(&self, enrolled: u64, by_tree: u32) -> u32 {
        let present = self.hosts.values().filter(|line| line.is_present);
        let ready = present
            .map(|line| line.counts.ready)
            .fold(0, u32::saturating_add);

        // The tree also counts programs that would get no go, because their hosts do not answer on
        // the direct line.
        let programs: usize = self.hosts.values().map(|line| line.programs.len()).sum();
        let others = enrolled.saturating_sub(programs as u64);
        let most = ready.saturating_add(u32::try_from(others).unwrap_or(u32::MAX));
        by_tree.clamp(ready, most)
    }

    /// Returns whether a program is known to be preparing, ready or running.
    pub(super) fn is_busy(&self) -> bool {
        self.hosts.values().any(|line| line.counts.busy > 0)
    }

    pub(super) fn is_open(&self) -> bool {
        self.hosts.values().any(HostLine::is_open)
    }

    /// Adds the directly reported outcomes that are missing from the tree's `tally`. Its outcomes
    /// must be sorted by agent.
    pub(super) fn complete(&self, tally: &mut Tally) {
        let mut added = Vec::new();
        for (agent, program) in self.hosts.values().flat_map(|line| &line.programs) {
            let outcome = program.outcome(*agent);

            let index = tally
                .outcomes
                .binary_search_by_key(agent, |from_tree| from_tree.agent)
                .ok();
            let is_counted = index
                .and_then(|index| tally.outcomes.get(index))
                .is_some_and(AgentOutcome::has_started);
            if outcome.has_started() && !is_counted {
                program.count_start(outcome.start_error_us, tally);
            }

            match index.and_then(|index| tally.outcomes.get_mut(index)) {
                Some(from_tree) if certainty(from_tree) < certainty(&outcome) => {
                    *from_tree = outcome
                }
                Some(_) => {}
                None => added.push(outcome),
            }
        }

        tally.outcomes.extend(added);
        tally.outcomes.sort_by_key(|outcome| outcome.agent);
        tally.unattended = tally.unattended.min(tally.sum(|counts| counts.transit));
    }
}

impl Program {
    /// Returns whether more lead time might have let the program act.
    fn was_too_slow(&self, is_below_minimum: bool) -> bool {
        let progress = &self.progress;
        match progress.miss.as_ref().map(|miss| miss.reason) {
            Some(MissReason::NotReady) => true,
            // It was ready, but did not fetch its go before T.
            Some(MissReason::NoProgram) => progress.stage == Stage::Prepared,
            Some(MissReason::Cancelled) => is_below_minimum && progress.stage == Stage::Received,
            _ => false,
        }
    }

    fn outcome(&self, agent: AgentId) -> AgentOutcome {
        let progress = &self.progress;
        let silence = (!progress.has_started()).then(|| Miss::from(MissReason::NoAnswer));
        AgentOutcome {
            agent,
            stage: progress.stage,
            start_error_us: progress.start_error_us(progress.target),
            miss: progress.miss.clone().or(silence),
            by_standby: false,
        }
    }

    fn count_start(&self, error_us: Option<i64>, tally: &mut Tally) {
        tally.clock_bound_us = tally.clock_bound_us.max(self.progress.clock_bound_us);
        let counts = tally.classes.get_mut(class_index(self.class));
        let Some(counts) = counts.filter(|counts| counts.transit > 0) else {
            return;
        };
        counts.transit = counts.transit.saturating_sub(1);
        counts.released = counts.released.saturating_add(1);
        if let Some(error_us) = error_us {
            tally.errors.record(error_us);
        }
    }
}

/// Returns a sort key for two outcomes of one agent. The more informative outcome is greater.
fn certainty(outcome: &AgentOutcome) -> (Stage, Option<bool>) {
    (
        outcome.stage,
        outcome
            .miss
            .as_ref()
            .map(|miss| miss.reason != MissReason::NoAnswer),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::{EventKind, Strategy};

    const T: MeshTimeUs = MeshTimeUs(5_000_000);
    const LINK: AgentLink = AgentLink {
        agent: AgentId(1),
        host: NodeId(1),
        class: AgentClass::A,
        capabilities: 0,
    };

    fn open() -> (DirectLines, Event) {
        let event = EventKind::Broadcast.event(Strategy::Hold, T, Vec::new(), &[0; 32]);
        (DirectLines::new(MeshTimeUs(0), &event, &[LINK]), event)
    }

    #[test]
    fn unreachable_program_is_not_ready_beside_emulated_agents() {
        assert_eq!(open().0.ready(3, 3), 2);
    }

    #[test]
    fn later_answers_correct_a_row_and_its_start_counts_once() {
        let (mut lines, Event { id: event, .. }) = open();
        let released = LocalTimeUs(T.0);
        let started = AnswerBody::Released {
            event,
            released,
            late: false,
            is_running: true,
            clock_bound_us: None,
        };
        let silent = AnswerBody::Missed {
            event,
            miss: MissReason::NoAnswer.into(),
        };
        let mut tally = Tally::all_transit(&[2; 6]);
        for (body, has_miss) in [
            (started, false),
            (silent, true),
            (AnswerBody::Finished { event }, false),
        ] {
            lines.record(
                T,
                LINK.host,
                &AgentAnswer {
                    agent: LINK.agent,
                    slot: LINK.agent,
                    body,
                },
            );
            lines.complete(&mut tally);
            assert_eq!(tally.outcomes[0].miss.is_some(), has_miss);
            assert_eq!(tally.sum(|counts| counts.released), 1);
        }
    }
}
