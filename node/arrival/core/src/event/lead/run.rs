//! Scheduling of one event at a cluster lead: when to send each prepare message and when to dispatch each standby.
//!
//! A *slot* is the work of one enrolled agent (the primary) and is identified by that agent's id. A standby may do the
//! work instead.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{AgentClass, AgentId, NodeId, Scope};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs, round_us};

use super::super::aggregate::ConflictReport;
use super::super::id::EventId;
use super::super::message::{HostMessage, HostPrepare, MAX_BATCH, Prepare, PrepareEntry, UpMessage};
use super::super::parent::{MAX_RUNS, run_end};
use super::super::progress::ProgressLimiter;
use super::super::spec::{Reach, Strategy};
use super::lead_time::{AgentTimings, BUCKET_US, LeadTime};
use super::survey::ClusterSnapshot;
use super::{LeadAction, LeadCounters, LeadMachine, Member};
use crate::delay::{DelaySummary, kappa};
use crate::quorum::TrinaryCounts;

/// Standbys that are due within this interval are dispatched together. They do not need more precise timing, and
/// batching saves wake-ups.
const HEDGE_BUCKET_US: i64 = 10_000;

/// Progress of one primary or standby, as seen by the cluster lead.
#[derive(Debug, Default)]
pub(super) struct AgentProgress {
    pub(super) sent_at: Option<MeshTimeUs>,
    /// The target time on the agent's clock, as sent in the prepare message.
    pub(super) target: LocalTimeUs,
    /// The start time of a primary's work on its clock, as sent in the prepare message.
    pub(super) start: LocalTimeUs,
    pub(super) armed: Option<LocalTimeUs>,
    /// Release time on the agent's clock, and the time at which the cluster lead received the report.
    pub(super) released: Option<(LocalTimeUs, MeshTimeUs)>,
    /// Whether the agent gave up or reported a conflict, so that no further answer will come.
    pub(super) ended: bool,
    /// Whether the agent was instructed to give up.
    pub(super) dismissed: bool,
}

impl AgentProgress {
    /// Returns whether the agent may release: it was ARMED by the target time on its own clock and has not given up or
    /// reported a conflict.
    pub(super) fn holds(&self) -> bool {
        !self.ended && self.armed.is_some_and(|armed| armed <= self.target)
    }

    /// Returns whether the agent was sent a prepare message and its final answer is still outstanding.
    pub(super) fn is_awaited(&self) -> bool {
        self.sent_at.is_some() && self.released.is_none() && !self.ended
    }
}

/// A standby and its progress on another agent's work.
#[derive(Debug)]
pub(super) struct StandbyProgress {
    pub(super) agent: AgentId,
    pub(super) party: AgentProgress,
    pub(super) granted: bool,
}

/// The state of one slot. A slot is the work of one enrolled agent in one event, and may also have a standby.
#[derive(Debug)]
pub(super) struct SlotDispatch {
    pub(super) class: AgentClass,
    pub(super) summary: DelaySummary,
    /// Predicted upper bound on the processing time. The delay model counts a miss if the work takes longer, even if it
    /// still finishes by the target time.
    pub(super) start_us: f64,
    pub(super) primary: AgentProgress,
    pub(super) standby: Option<StandbyProgress>,
    pub(super) conflict: Option<ConflictReport>,
    /// Whether the agent needed a standby but the hedge budget was exhausted.
    pub(super) unhedged: bool,
    /// Whether the network delay of the prepare message was predicted accurately. `None` until it has been measured.
    pub(super) matched_prediction: Option<bool>,
    /// Whether the processing time was predicted accurately.
    pub(super) was_work_predicted: bool,
    /// Whether another agent does the work because the enrolled agent is down or unmeasured. The enrolled agent then
    /// gets no prepare message.
    pub(super) is_substituted: bool,
    /// Whether the agent is down. Without hedging, the agent still gets a prepare message, but the summary does not
    /// wait for its answer.
    is_down: bool,
}

impl SlotDispatch {
    fn new(member: &Member, reading: &AgentTimings) -> Self {
        Self {
            class: member.link.class,
            summary: reading.summary,
            start_us: reading.start_us,
            primary: AgentProgress::default(),
            standby: None,
            conflict: None,
            unhedged: false,
            matched_prediction: None,
            was_work_predicted: false,
            is_substituted: false,
            is_down: member.is_down(),
        }
    }

    /// Returns whether the agent or its standby has released a result, or the agent has reported a conflict.
    pub(super) fn is_over(&self) -> bool {
        let standby = self.standby.as_ref().is_some_and(|s| s.party.released.is_some());
        self.primary.released.is_some() || self.conflict.is_some() || standby
    }

    /// Returns whether there is a result and no further answer is expected from the agent or its standby.
    pub(super) fn is_closed(&self) -> bool {
        self.is_over() && !self.primary.is_awaited() && !self.standby.as_ref().is_some_and(|s| s.party.is_awaited())
    }

    /// Returns whether no agent is working on this slot. This is the case if there is no active standby and the primary
    /// is down, has given up or was never dispatched.
    fn is_unattended(&self) -> bool {
        let primary = self.primary.is_awaited() && !self.is_down;
        let standby = self.standby.as_ref().is_some_and(|s| s.party.is_awaited());
        !self.is_over() && !primary && !standby
    }

    pub(super) fn went_unanswered(&self) -> bool {
        self.primary.is_awaited() && self.primary.armed.is_none() && self.conflict.is_none()
    }

    pub(super) fn party_mut(&mut self, agent: AgentId, slot: AgentId) -> Option<&mut AgentProgress> {
        if agent == slot {
            return Some(&mut self.primary);
        }
        self.standby.as_mut().filter(|s| s.agent == agent).map(|s| &mut s.party)
    }
}

/// An event in progress.
#[derive(Debug)]
pub(super) struct EventRun {
    /// The target time on this cluster lead's own clock.
    pub(super) target: MeshTimeUs,
    pub(super) effects: bool,
    pub(super) reaches_programs: bool,
    pub(super) weight_milli: u32,
    priority: u8,
    pub(super) deadline: MeshTimeUs,
    pub(super) ends: MeshTimeUs,
    pub(super) prepare_delay_us: i64,
    /// Maps each enrolled agent to the state of its work.
    pub(super) agents: BTreeMap<AgentId, SlotDispatch>,
    hosts: BTreeSet<NodeId>,
    /// Maps each (send time, host) to its pending prepare messages. Each entry holds the agent and its start time, as
    /// an interval before the target time.
    queue: BTreeMap<(MeshTimeUs, NodeId), Vec<(AgentId, i64)>>,
    /// Maps each hedge deadline to its agents. An agent gets a standby if it has not reported ARMED by the deadline.
    pub(super) hedges: BTreeMap<MeshTimeUs, Vec<AgentId>>,
    pub(super) cancelled: bool,
    pub(super) reported: bool,
    pub(super) changed: bool,
    pub(super) progress: ProgressLimiter,
}

impl EventRun {
    fn new(scope: Scope, prepare: &Prepare, target: MeshTimeUs, now: MeshTimeUs) -> Self {
        let event = &prepare.event.event;
        Self {
            target,
            effects: event.effects,
            reaches_programs: event.reaches_programs(),
            weight_milli: event.weight_milli,
            priority: event.priority,
            deadline: prepare.deadline,
            ends: run_end(scope, event.target, event.expires()).max(prepare.deadline),
            prepare_delay_us: now.since_us(prepare.sent_at),
            agents: BTreeMap::new(),
            hosts: BTreeSet::new(),
            queue: BTreeMap::new(),
            hedges: BTreeMap::new(),
            cancelled: false,
            reported: false,
            changed: false,
            progress: ProgressLimiter::new(target),
        }
    }

    /// Returns the ready, conflict and transit counts, without the cost of a full tally.
    pub(super) fn counts(&self) -> TrinaryCounts {
        let count = |is: fn(&SlotDispatch) -> bool| self.agents.values().filter(|d| is(d)).count() as u64;
        TrinaryCounts {
            ready: count(|d| d.is_over() && d.conflict.is_none()),
            conflict: count(|d| d.conflict.is_some()),
            transit: count(|d| !d.is_over()),
        }
    }

    /// Schedules a substitute for the primary of `slot`. The substitute is dispatched immediately after the event is
    /// sent to the hosts.
    fn substitute(&mut self, now: MeshTimeUs, slot: AgentId) {
        if let Some(dispatch) = self.agents.get_mut(&slot) {
            dispatch.is_substituted = true;
            self.hedges.entry(now).or_default().push(slot);
        }
    }

    /// Returns whether a slot can no longer produce a result. Always `false` before the target time, because a standby
    /// may still be dispatched.
    pub(super) fn is_unattended(&self, now: MeshTimeUs, dispatch: &SlotDispatch) -> bool {
        now >= self.target && self.queue.is_empty() && dispatch.is_unattended()
    }

    pub(super) fn next_wakeup(&self) -> Option<MeshTimeUs> {
        let due = self.queue.keys().next().map(|(at, _)| *at);
        let hedge = self.hedges.keys().next().copied();
        let summary = match self.reported {
            true => self.ends,
            // No further answer will arrive to trigger the summary, so wake at the target time.
            false if self.agents.values().all(|d| d.is_over() || d.is_unattended()) => self.deadline.min(self.target),
            false => self.deadline,
        };
        let progress = if self.reported { None } else { self.progress.due(&self.counts()) };
        due.into_iter().chain(hedge).chain(progress).chain([summary]).min()
    }
}

impl LeadMachine {
    /// Handles an event from the sector coordinator. Sends the event to the hosts immediately and schedules each
    /// agent's prepare message.
    pub fn on_prepare(&mut self, now: MeshTimeUs, prepare: &Prepare) -> Vec<LeadAction> {
        let event = &prepare.event.event;
        if self.runs.contains_key(&event.id) || self.ended.contains(&event.id) {
            LeadCounters::bump(&mut self.counters.repeated);
            return Vec::new();
        }
        if event.reach != Reach::Agents {
            self.end(event.id);
            return vec![LeadAction::ToParent(UpMessage::Aggregate(Box::new(self.confirm(now, prepare))))];
        }
        self.mark_busy(now);
        let refused = self.runs.len() >= MAX_RUNS || now > event.expires();
        let run = self.enrol(now, prepare);
        if refused || run.agents.is_empty() {
            if refused {
                LeadCounters::bump(&mut self.counters.refused);
            }
            self.end(event.id);
            return vec![LeadAction::ToParent(UpMessage::Aggregate(Box::new(
                self.aggregate(now, event.id, &run, false),
            )))];
        }
        if !run.hedges.is_empty() {
            self.budget.open_run(run.agents.len(), self.params.hedge_budget_ppm);
        }
        let stage =
            |host: &NodeId| LeadAction::ToHost { host: *host, message: HostMessage::Stage(prepare.event.clone()) };
        let mut actions: Vec<LeadAction> = run.hosts.iter().map(stage).collect();
        self.runs.insert(event.id, run);
        actions.extend(self.dispatch_due(now));
        actions
    }

    /// Cancels an event. Drops the unsent prepare messages and tells the hosts to stop their agents, unless the target
    /// time has passed.
    pub fn on_cancel(&mut self, event: EventId) -> Vec<LeadAction> {
        let Some(run) = self.runs.get_mut(&event) else { return Vec::new() };
        run.queue.clear();
        run.hedges.clear();
        run.cancelled = true;
        let cluster = self.cluster;
        let cancel =
            |host: &NodeId| LeadAction::ToHost { host: *host, message: HostMessage::Cancel { cluster, event } };
        run.hosts.iter().map(cancel).collect()
    }

    /// Selects the participating agents and schedules their prepare messages.
    fn enrol(&mut self, now: MeshTimeUs, prepare: &Prepare) -> EventRun {
        let event = &prepare.event.event;
        let hedged = self.params.hedge && event.strategy == Strategy::Hold;
        let kappa = kappa(event.weight_milli, 0);
        let cluster = self.cluster;
        let selects =
            |id: AgentId, member: &Member| event.selects(id, member.link.class, member.link.capabilities, cluster);
        let mut survey = self.survey(now, kappa, hedged, |m| selects(m.link.agent, m));
        for (id, reading) in survey.readings.iter_mut().filter(|(_, r)| r.summary.warm) {
            if let Some(member) = self.members.get_mut(id) {
                // Divide out the event's work weight, so that a heavier event does not trigger the limit on lead-time
                // growth.
                reading.start_us = member.growth.grant(reading.start_us / kappa) * kappa;
            }
        }
        let mut run = EventRun::new(self.scope(), prepare, self.own_target(event.target), now);
        let mut unmeasured = 0_u64;
        for (id, member) in self.members.iter().filter(|(id, m)| selects(**id, m)) {
            let Some(reading) = survey.readings.get(id) else { continue };
            run.agents.insert(*id, SlotDispatch::new(member, reading));
            unmeasured = unmeasured.saturating_add(u64::from(reading.clock.is_none()));
            if self.frozen.contains(id) {
                continue;
            }
            run.hosts.insert(member.link.host);
            if hedged && (reading.clock.is_none() || member.is_down()) {
                run.substitute(now, *id);
                continue;
            }
            let hedged_start_us = plan_hedge(&mut run, now, &survey, &member.link);
            if reading.clock.is_none() {
                continue;
            }
            let lead_time = match event.strategy {
                Strategy::Hold => {
                    let start_us = hedged_start_us.unwrap_or(reading.start_us);
                    LeadTime::of_hold(reading, start_us, self.params.hold_margin_us)
                }
                Strategy::Throw | Strategy::AtOnce => LeadTime::of_throw(reading),
            };
            let slot = floor(run.target.minus_us(lead_time.send_us), BUCKET_US);
            run.queue.entry((slot, member.link.host)).or_default().push((*id, lead_time.start_us));
        }
        self.counters.unmeasured = self.counters.unmeasured.saturating_add(unmeasured);
        run
    }

    /// Returns the prepare messages that are due for agents and standbys, higher-priority events first.
    pub(super) fn dispatch_due(&mut self, now: MeshTimeUs) -> Vec<LeadAction> {
        let due = |run: &EventRun| {
            let queued = run.queue.keys().next().is_some_and(|(at, _)| *at <= now);
            queued || run.hedges.keys().next().is_some_and(|at| *at <= now)
        };
        let mut order: Vec<(std::cmp::Reverse<u8>, EventId)> = self
            .runs
            .iter()
            .filter(|(_, run)| due(run))
            .map(|(id, run)| (std::cmp::Reverse(run.priority), *id))
            .collect();
        order.sort_unstable();
        let mut actions = Vec::new();
        for (_, id) in order {
            actions.extend(self.dispatch_run(now, id));
            actions.extend(self.hedge_run(now, id));
        }
        actions
    }

    fn dispatch_run(&mut self, now: MeshTimeUs, id: EventId) -> Vec<LeadAction> {
        let Some(run) = self.runs.get_mut(&id) else { return Vec::new() };
        let mut by_host: BTreeMap<NodeId, Vec<PrepareEntry>> = BTreeMap::new();
        while let Some(first) = run.queue.first_entry().filter(|e| e.key().0 <= now) {
            let ((_, host), agents) = first.remove_entry();
            for (agent, start_us) in agents {
                let clock = self.members.get(&agent).and_then(|m| m.clock.estimate(now));
                let (Some(clock), Some(dispatch)) = (clock, run.agents.get_mut(&agent)) else { continue };
                let target = clock.to_local(run.target);
                let start = target.minus_us(start_us);
                dispatch.primary = AgentProgress { sent_at: Some(now), target, start, ..AgentProgress::default() };
                let entry = PrepareEntry { agent, slot: agent, target, start };
                by_host.entry(host).or_default().push(entry);
            }
        }
        self.prepares(now, id, by_host)
    }

    /// Returns the predicted upper bound on an agent's processing time in a running event. The bound holds with the
    /// target probability.
    ///
    /// Returns `None` if the agent is down, because the prediction does not apply then.
    #[must_use]
    pub fn promised_work_us(&self, event: EventId, agent: AgentId) -> Option<f64> {
        let dispatch = self.runs.get(&event)?.agents.get(&agent)?;
        let down = self.members.get(&agent).is_none_or(Member::is_down);
        (!down).then_some(dispatch.start_us)
    }

    pub(super) fn prepares(
        &self,
        now: MeshTimeUs,
        event: EventId,
        by_host: BTreeMap<NodeId, Vec<PrepareEntry>>,
    ) -> Vec<LeadAction> {
        let mut actions = Vec::new();
        for (host, entries) in by_host {
            for part in entries.chunks(MAX_BATCH) {
                let prepare = HostPrepare { cluster: self.cluster, event, sent_at: now, entries: part.to_vec() };
                actions.push(LeadAction::ToHost { host, message: HostMessage::Prepare(prepare) });
            }
        }
        actions
    }
}

/// Sets the hedge timer for one agent. Returns the start time that lets the agent finish before the timer fires, as an
/// interval before the target time.
fn plan_hedge(run: &mut EventRun, now: MeshTimeUs, survey: &ClusterSnapshot, link: &super::AgentLink) -> Option<f64> {
    let plan = survey.hedge(link.agent, link.host, link.class, run.effects)?;
    let reading = survey.readings.get(&link.agent)?;
    let at = floor(run.target.minus_us(round_us(plan.ahead_us)), HEDGE_BUCKET_US);
    // Skip the hedge if the timer would fire before the agent can normally answer. The standby would almost certainly
    // be wasted.
    let usual_us = round_us(reading.summary.median_us + reading.summary.way_us);
    if at.since_us(now) >= usual_us {
        run.hedges.entry(at).or_default().push(link.agent);
    }
    Some(plan.start_us)
}

fn floor(at: MeshTimeUs, bucket_us: i64) -> MeshTimeUs {
    MeshTimeUs(at.0.saturating_sub(at.0.checked_rem_euclid(bucket_us).unwrap_or(0)))
}
