//! Scheduling of one event at a cluster lead: when to send each prepare message and when to dispatch each standby.
//!
//! A *slot* is the work of one enrolled agent (the primary) and is identified by that agent's id. A standby may do the
//! work instead.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{AgentId, NodeId, Scope};
use mesh30k_types::time::{MeshTimeUs, round_us};

use super::super::agent_progress::AgentProgress;
use super::super::id::EventId;
use super::super::message::{HostMessage, HostPrepare, MAX_BATCH, Prepare, PrepareEntry, UpMessage};
use super::super::minimum::MINIMUM_LEAD_US;
use super::super::outcome::MissReason;
use super::super::params::MAX_RUNS;
use super::super::resend::ResendTimer;
use super::super::schedule::{DueReport, ReportSchedule, RunStatus};
use super::super::spec::{Reach, SignedEvent, Strategy};
use super::dispatch::SlotDispatch;
use super::lead_time::{BUCKET_US, LeadTime};
use super::survey::ClusterSnapshot;
use super::{LeadAction, LeadCounters, LeadMachine, Member};
use crate::delay::kappa;
use crate::quorum::TrinaryCounts;

/// Standbys that are due within this interval are dispatched together. They do not need more precise timing, and
/// batching saves wake-ups.
const HEDGE_BUCKET_US: i64 = 10_000;

/// An event in progress.
#[derive(Debug)]
pub(super) struct EventRun {
    /// The target time on this cluster lead's own clock.
    pub(super) target: MeshTimeUs,
    pub(super) signed: SignedEvent,
    pub(super) received: MeshTimeUs,
    /// Maps each enrolled agent to the state of its work.
    pub(super) agents: BTreeMap<AgentId, SlotDispatch>,
    pub(super) hosts: BTreeSet<NodeId>,
    /// For an action, the retransmission timer of each host with attached agents.
    pub(super) resends: BTreeMap<NodeId, ResendTimer>,
    /// Maps each (send time, host) to its pending prepare messages. Each entry holds the agent and its start time, as
    /// an interval before the target time.
    queue: BTreeMap<(MeshTimeUs, NodeId), Vec<(AgentId, i64)>>,
    /// Maps each hedge deadline to its agents. An agent gets a standby if it has not reported ARMED by the deadline.
    pub(super) hedges: BTreeMap<MeshTimeUs, Vec<AgentId>>,
    pub(super) cancelled: bool,
    pub(super) schedule: ReportSchedule,
}

impl EventRun {
    fn new(scope: Scope, prepare: &Prepare, target: MeshTimeUs, now: MeshTimeUs) -> Self {
        Self {
            target,
            signed: prepare.event.clone(),
            received: now,
            agents: BTreeMap::new(),
            hosts: BTreeSet::new(),
            resends: BTreeMap::new(),
            queue: BTreeMap::new(),
            hedges: BTreeMap::new(),
            cancelled: false,
            schedule: ReportSchedule::new(scope, prepare, target, now),
        }
    }

    pub(super) fn status(&self, now: MeshTimeUs) -> RunStatus {
        let count = |is: fn(&SlotDispatch) -> bool| self.agents.values().filter(|d| is(d)).count() as u64;
        let each = |is: fn(&SlotDispatch) -> bool| self.agents.values().all(|d| is(d) || self.is_unattended(now, d));
        let counts = TrinaryCounts {
            ready: count(|d| d.is_over() && !d.is_conflict()),
            conflict: count(SlotDispatch::is_conflict),
            transit: count(|d| !d.is_over()),
        };
        RunStatus {
            counts,
            ready: u32::try_from(count(SlotDispatch::is_ready)).unwrap_or(u32::MAX),
            must_confirm: !self.resends.is_empty(),
            is_complete: each(|d| d.is_over() && !d.is_running()),
            is_closed: each(SlotDispatch::is_closed) && !self.has_open_programs(),
        }
    }

    /// Returns whether a program may still report on its action, even if the summary does not wait for it.
    pub(super) fn has_open_programs(&self) -> bool {
        self.signed.event.is_action() && self.agents.values().any(SlotDispatch::is_open_program)
    }

    /// Returns the message that delivers the signed event to a host.
    pub(super) fn stage(&self, host: NodeId) -> LeadAction {
        LeadAction::ToHost { host, message: HostMessage::Stage(self.signed.clone()) }
    }

    /// Schedules a substitute for the primary of `slot`. The substitute is dispatched immediately after the event is
    /// sent to the hosts.
    fn substitute(&mut self, now: MeshTimeUs, slot: AgentId) {
        if let Some(dispatch) = self.agents.get_mut(&slot) {
            dispatch.is_substituted = true;
            self.hedges.entry(now).or_default().push(slot);
        }
    }

    /// Returns whether a slot can no longer produce a result. Before the target time, this needs a reported miss,
    /// because the agent or a standby may still be dispatched.
    pub(super) fn is_unattended(&self, now: MeshTimeUs, dispatch: &SlotDispatch) -> bool {
        let is_dispatched = now >= self.target && self.queue.is_empty();
        (is_dispatched || dispatch.primary.miss.is_some()) && dispatch.is_unattended()
    }

    pub(super) fn next_wakeup(&self) -> Option<MeshTimeUs> {
        let due = self.queue.keys().next().map(|(at, _)| *at);
        let hedge = self.hedges.keys().next().copied();
        let status = self.status(self.target);
        // No further answer will arrive to trigger the summary, so wake at the target time.
        let summary = (status.is_complete && !self.schedule.has_summary()).then_some(self.target);
        let report = Some(self.schedule.next_wakeup(&status));
        [due, hedge, summary, report, self.next_resend()].into_iter().flatten().min()
    }
}

impl LeadMachine {
    /// Handles an event from the sector coordinator. Sends the event to the hosts immediately and schedules each
    /// agent's prepare message.
    pub fn on_prepare(&mut self, now: MeshTimeUs, prepare: &Prepare) -> Vec<LeadAction> {
        let event = &prepare.event.event;
        if self.runs.contains_key(&event.id) || self.ended.contains(&event.id) {
            LeadCounters::bump(&mut self.counters.repeated);
            return if event.is_action() { self.enrol_late(now, event.id) } else { Vec::new() };
        }
        if event.reach != Reach::Agents {
            self.end(event.id);
            return vec![LeadAction::ToParent(UpMessage::Aggregate(Box::new(self.confirm(now, prepare))))];
        }
        self.mark_busy(now);
        let refused = self.runs.len() >= MAX_RUNS || now > event.expires();
        let mut run = self.enrol(now, prepare);
        if refused || run.agents.is_empty() {
            if refused {
                LeadCounters::bump(&mut self.counters.refused);
            }
            // An action may come again, when this node's ledger has its agents.
            if refused || !event.is_action() {
                self.end(event.id);
            }
            let summary = run.schedule.message(now, DueReport::Summary { revision: 0 }, true, self.tally(now, &run));
            return vec![LeadAction::ToParent(summary)];
        }
        if !run.hedges.is_empty() {
            self.budget.open_run(run.agents.len(), self.params.hedge_budget_ppm);
        }
        let mut actions: Vec<LeadAction> = run.hosts.iter().map(|host| run.stage(*host)).collect();
        actions.extend(self.dispatch_attached(now, &mut run));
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
        for dispatch in run.agents.values_mut().filter(|d| d.primary.sent_at.is_none() && d.standby.is_none()) {
            dispatch.withheld.get_or_insert(MissReason::Cancelled);
        }
        let cluster = self.cluster;
        let cancel =
            |host: &NodeId| LeadAction::ToHost { host: *host, message: HostMessage::Cancel { cluster, event } };
        run.hosts.iter().map(cancel).collect()
    }

    /// Selects the participating agents and schedules their prepare messages.
    fn enrol(&mut self, now: MeshTimeUs, prepare: &Prepare) -> EventRun {
        let event = &prepare.event.event;
        let kappa = kappa(event.weight_milli, 0);
        let cluster = self.cluster;
        let selects =
            |id: AgentId, member: &Member| event.selects(id, member.link.class, member.link.capabilities, cluster);
        // An action for attached agents is repeated after a failover. The new cluster lead cannot know which primaries
        // its predecessor dispatched, so a standby could duplicate their side effects.
        let may_be_repeated =
            event.is_action() && self.members.iter().any(|(id, m)| m.link.is_attached() && selects(*id, m));
        let hedged = self.params.hedge && event.strategy == Strategy::Hold && !(may_be_repeated && event.effects);
        let minimum_lead_us = if event.minimum > 0 { MINIMUM_LEAD_US } else { 0 };
        let margin_us = self.params.hold_margin_us.saturating_add(minimum_lead_us);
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
            // A program may have got the action another way, so only its host can say that a freeze stopped it.
            let withheld = self.exclusion(*id).filter(|_| !(event.is_action() && member.link.is_attached()));
            run.agents.insert(*id, SlotDispatch::new(member, reading, withheld));
            unmeasured = unmeasured.saturating_add(u64::from(reading.clock.is_none() && !member.link.is_attached()));
            if withheld.is_some() {
                continue;
            }
            run.hosts.insert(member.link.host);
            if member.link.is_attached() {
                continue;
            }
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
                    LeadTime::of_hold(reading, start_us, margin_us)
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
            .map(|(id, run)| (std::cmp::Reverse(run.signed.event.priority), *id))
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
    let plan = survey.hedge(link.agent, link.host, link.class, run.signed.event.effects)?;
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
