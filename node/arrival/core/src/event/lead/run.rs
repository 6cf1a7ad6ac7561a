//! One event at a cluster lead: its prepare messages, its standbys and its agents' answers.
//!
//! A *slot* is the work of one enrolled agent (the primary) and is identified by that agent's id.
//!
//! # Hedging
//!
//! A standby may do a slot's work instead, and the cluster lead decides which of the two may
//! release the result (ADR 0008). A *substitute* is a standby that is dispatched immediately
//! because the primary is down or unmeasured.
//!
//! # Attached agents
//!
//! An attached agent's clock is its host's mesh time, and its host decides when the program
//! prepares. The cluster lead therefore needs no measurements. It sends the prepare message at
//! once, even to a host that looks down, and repeats an action until the target time.
//!
//! # Answers
//!
//! The cluster lead accepts an answer only if it asked the agent, the answer is not a duplicate,
//! and the timestamps are plausible.
//!
//! The host of an attached agent is the only witness of what the program did, so its answers are
//! always accepted. They may follow a retransmission, or the prepare message of an earlier cluster
//! lead.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{AgentId, ClusterId, NodeId, Scope};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs, round_us};
use thiserror::Error;
use tracing::debug;

use super::super::agent_progress::AgentProgress;
use super::super::aggregate::ConflictReport;
use super::super::hedge::HedgeBudget;
use super::super::id::EventId;
use super::super::message::{
    AgentAnswer, AnswerBody, HostMessage, HostPrepare, MAX_BATCH, Prepare, PrepareEntry, SlotRights,
};
use super::super::minimum::MINIMUM_LEAD_US;
use super::super::outcome::{MissReason, Stage};
use super::super::resend::{LATE_ENROLMENT_US, ResendTimer};
use super::super::schedule::{ReportSchedule, RunStatus};
use super::super::spec::{SignedEvent, Strategy};
use super::calibration_lock::is_false_report;
use super::dispatch::{SlotDispatch, StandbyProgress};
use super::lead_time::{BUCKET_US, LeadTime};
use super::model::{ClusterModel, ClusterSnapshot, Member};
use super::{AgentLink, LeadAction, LeadCounters};
use crate::clock::{MAX_OUTSIDE_US, outside_bracket_us};
use crate::delay::kappa;
use crate::quorum::TrinaryCounts;

/// Maximum number of primaries per standby in one event. With more, work would queue up at the
/// standby.
const MAX_STANDBY_SLOTS: usize = 2;
/// Standbys that are due within this interval are dispatched together. They do not need more
/// precise timing, and batching saves wake-ups.
const HEDGE_BUCKET_US: i64 = 10_000;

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

/// An event in progress.
#[derive(Debug)]
pub(super) struct LeadRun {
    /// The target time on this cluster lead's own clock.
    pub(super) target: MeshTimeUs,
    pub(super) signed: SignedEvent,
    received: MeshTimeUs,
    /// Maps each enrolled agent to the state of its work.
    pub(super) agents: BTreeMap<AgentId, SlotDispatch>,
    hosts: BTreeSet<NodeId>,
    /// For an action, the retransmission timer of each host with attached agents.
    resends: BTreeMap<NodeId, ResendTimer>,
    /// Maps each (send time, host) to its pending prepare messages. Each entry holds the agent and
    /// its start time, as an interval before the target time.
    queue: BTreeMap<(MeshTimeUs, NodeId), Vec<(AgentId, i64)>>,
    /// Maps each hedge deadline to its agents. An agent gets a standby if it has not reported ARMED
    /// by the deadline.
    hedges: BTreeMap<MeshTimeUs, Vec<AgentId>>,
    pub(super) cancelled: bool,
    pub(super) schedule: ReportSchedule,
}

impl LeadRun {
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
        let count =
            |is: fn(&SlotDispatch) -> bool| self.agents.values().filter(|d| is(d)).count() as u64;
        let each = |is: fn(&SlotDispatch) -> bool| {
            self.agents
                .values()
                .all(|d| is(d) || self.is_unattended(now, d))
        };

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

    /// Returns whether a program may still report on its action, even if the summary does not wait
    /// for it.
    pub(super) fn has_open_programs(&self) -> bool {
        self.signed.event.is_action() && self.agents.values().any(SlotDispatch::is_open_program)
    }

    /// Returns the message that delivers the signed event to a host.
    fn stage(&self, host: NodeId) -> LeadAction {
        LeadAction::ToHost {
            host,
            message: HostMessage::Stage(self.signed.clone()),
        }
    }

    /// Schedules a substitute for the primary of `slot`. The substitute is dispatched immediately
    /// after the event is sent to the hosts.
    fn substitute(&mut self, now: MeshTimeUs, slot: AgentId) {
        if let Some(dispatch) = self.agents.get_mut(&slot) {
            dispatch.is_substituted = true;
            self.hedges.entry(now).or_default().push(slot);
        }
    }

    /// Returns whether a slot can no longer produce a result. Before the target time, this needs a
    /// reported miss, because the agent or a standby may still be dispatched.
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
        [due, hedge, summary, report, self.next_resend()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Selects the participating agents and schedules their prepare messages.
    pub(super) fn enrol(
        now: MeshTimeUs,
        prepare: &Prepare,
        target: MeshTimeUs,
        model: &mut ClusterModel,
        counters: &mut LeadCounters,
    ) -> Self {
        let event = &prepare.event.event;
        let kappa = kappa(event.weight_milli, 0);
        let cluster = model.cluster;
        let selects = |id: AgentId, member: &Member| {
            event.selects(id, member.link.class, member.link.capabilities, cluster)
        };

        // An action for attached agents is repeated after a failover. The new cluster lead cannot
        // know which primaries its predecessor dispatched, so a standby could duplicate their side
        // effects.
        let may_be_repeated = event.is_action()
            && model
                .members
                .iter()
                .any(|(id, m)| m.link.is_attached() && selects(*id, m));
        let hedged = model.params.hedge
            && event.strategy == Strategy::Hold
            && !(may_be_repeated && event.effects);

        let minimum_lead_us = if event.minimum > 0 {
            MINIMUM_LEAD_US
        } else {
            0
        };
        let margin_us = model.params.hold_margin_us.saturating_add(minimum_lead_us);

        let mut survey = model.survey(now, kappa, hedged, |m| selects(m.link.agent, m));
        for (id, reading) in survey.readings.iter_mut().filter(|(_, r)| r.summary.warm) {
            if let Some(member) = model.members.get_mut(id) {
                // Divide out the event's work weight, so that a heavier event does not trigger the
                // limit on lead-time growth.
                reading.start_us = member.growth.grant(reading.start_us / kappa) * kappa;
            }
        }

        let mut run = Self::new(Scope::Cluster(cluster), prepare, target, now);
        let mut unmeasured = 0_u64;
        for (member, path) in model.measured().filter(|(m, _)| selects(m.link.agent, m)) {
            let id = &member.link.agent;
            let Some(reading) = survey.readings.get(id) else {
                continue;
            };

            // Do not exclude a frozen program from an action. It may also get the action directly,
            // so only its host can report that the freeze stopped it.
            let withheld = if event.is_action() && member.link.is_attached() {
                None
            } else {
                model.exclusion(*id)
            };
            run.agents
                .insert(*id, SlotDispatch::new((member, path), reading, withheld));
            unmeasured = unmeasured.saturating_add(u64::from(
                reading.clock.is_none() && !member.link.is_attached(),
            ));

            // Excluded agents get no message. Attached agents get theirs in `start`, because they
            // need no schedule.
            if withheld.is_some() {
                continue;
            }
            run.hosts.insert(member.link.host);
            if member.link.is_attached() {
                continue;
            }

            // Do not wait for a hedge timer if the primary is known to be unable to answer.
            if hedged && (reading.clock.is_none() || path.is_down()) {
                let _span = event.id.span().entered();
                debug!(
                    agent = %id,
                    down = path.is_down(),
                    clock_known = reading.clock.is_some(),
                    "agent is unavailable and needs a substitute"
                );
                run.substitute(now, *id);
                continue;
            }

            let hedged_start_us = run.plan_hedge(now, &survey, &member.link);
            if reading.clock.is_none() {
                let _span = event.id.span().entered();
                debug!(agent = %id, "agent skipped: its clock offset is unknown");
                continue;
            }

            // Round the send time down, so that one message serves many agents of a host.
            let lead_time = match event.strategy {
                Strategy::Hold => {
                    let start_us = hedged_start_us.unwrap_or(reading.start_us);
                    LeadTime::of_hold(reading, start_us, margin_us)
                }
                Strategy::Throw | Strategy::AtOnce => LeadTime::of_throw(reading),
            };
            let send_at = floor(run.target.minus_us(lead_time.send_us), BUCKET_US);
            run.queue
                .entry((send_at, member.link.host))
                .or_default()
                .push((*id, lead_time.start_us));
        }

        counters.unmeasured = counters.unmeasured.saturating_add(unmeasured);
        run
    }

    /// Sets the hedge timer for one agent. Returns the start time that lets the agent finish before
    /// the timer fires, as an interval before the target time.
    fn plan_hedge(
        &mut self,
        now: MeshTimeUs,
        survey: &ClusterSnapshot,
        link: &AgentLink,
    ) -> Option<f64> {
        let plan = survey.hedge(link.agent, link.host, link.class, self.signed.event.effects)?;
        let reading = survey.readings.get(&link.agent)?;
        let at = floor(
            self.target.minus_us(round_us(plan.ahead_us)),
            HEDGE_BUCKET_US,
        );

        // Skip the hedge if the timer would fire before the agent can normally answer. The standby
        // would almost certainly be wasted.
        let usual_us = round_us(reading.summary.median_us + reading.summary.way_us);
        if at.since_us(now) >= usual_us {
            self.hedges.entry(at).or_default().push(link.agent);
        }
        Some(plan.start_us)
    }

    /// Refills the hedge budget. Returns the event for each host, then the first prepare messages
    /// for attached agents.
    pub(super) fn start(
        &mut self,
        now: MeshTimeUs,
        model: &ClusterModel,
        budget: &mut HedgeBudget,
    ) -> Vec<LeadAction> {
        if !self.hedges.is_empty() {
            budget.open_run(self.agents.len(), model.params.hedge_budget_ppm);
        }

        let mut actions: Vec<LeadAction> =
            self.hosts.iter().map(|host| self.stage(*host)).collect();
        for host in self.open_hosts().into_keys() {
            if self.signed.event.is_action() {
                self.resends
                    .insert(host, ResendTimer::new(now, self.target));
            }
            actions.extend(self.prepare_attached(now, model.cluster, host));
        }
        actions
    }

    /// Drops the unsent prepare messages, and returns a cancellation for each host.
    pub(super) fn cancel(&mut self, cluster: ClusterId) -> Vec<LeadAction> {
        self.queue.clear();
        self.hedges.clear();
        self.cancelled = true;

        for dispatch in self
            .agents
            .values_mut()
            .filter(|d| d.primary.sent_at.is_none() && d.standby.is_none())
        {
            dispatch.withheld.get_or_insert(MissReason::Cancelled);
        }

        let event = self.signed.event.id;
        self.hosts
            .iter()
            .map(|&host| LeadAction::ToHost {
                host,
                message: HostMessage::Cancel { cluster, event },
            })
            .collect()
    }

    /// Returns whether a prepare message or a standby is due.
    pub(super) fn is_due(&self, now: MeshTimeUs) -> bool {
        let queued = self.queue.keys().next().is_some_and(|(at, _)| *at <= now);
        queued || self.hedges.keys().next().is_some_and(|at| *at <= now)
    }

    /// Returns the prepare messages that are due for primaries.
    pub(super) fn dispatch_due(
        &mut self,
        now: MeshTimeUs,
        model: &ClusterModel,
    ) -> Vec<LeadAction> {
        let mut by_host: BTreeMap<NodeId, Vec<PrepareEntry>> = BTreeMap::new();
        while let Some(first) = self.queue.first_entry().filter(|e| e.key().0 <= now) {
            let ((_, host), agents) = first.remove_entry();
            for (agent, start_us) in agents {
                let clock = model.clock_of(agent, now);
                let (Some(clock), Some(dispatch)) = (clock, self.agents.get_mut(&agent)) else {
                    continue;
                };

                // The agent gets both times on its own clock, so it needs no estimate of its
                // offset.
                let target = clock.to_local(self.target);
                let start = target.minus_us(start_us);
                dispatch.primary = AgentProgress {
                    sent_at: Some(now),
                    target,
                    start,
                    ..AgentProgress::default()
                };

                let entry = PrepareEntry {
                    agent,
                    slot: agent,
                    target,
                    start,
                };
                by_host.entry(host).or_default().push(entry);
            }
        }

        self.prepares(now, model.cluster, by_host)
    }

    fn prepares(
        &self,
        now: MeshTimeUs,
        cluster: ClusterId,
        by_host: BTreeMap<NodeId, Vec<PrepareEntry>>,
    ) -> Vec<LeadAction> {
        let event = self.signed.event.id;
        let mut actions = Vec::new();
        for (host, entries) in by_host {
            for part in entries.chunks(MAX_BATCH) {
                let prepare = HostPrepare {
                    cluster,
                    event,
                    sent_at: now,
                    entries: part.to_vec(),
                };
                actions.push(LeadAction::ToHost {
                    host,
                    message: HostMessage::Prepare(prepare),
                });
            }
        }
        actions
    }

    /// Maps each host with unfinished attached agents to whether all of them have confirmed the
    /// last message.
    fn open_hosts(&self) -> BTreeMap<NodeId, bool> {
        let mut hosts = BTreeMap::new();
        for dispatch in self
            .agents
            .values()
            .filter(|dispatch| dispatch.is_open_program())
        {
            let is_confirmed = dispatch.primary.stage >= Stage::Received && !self.cancelled;
            *hosts.entry(dispatch.host).or_insert(true) &= is_confirmed;
        }
        hosts
    }

    fn next_resend(&self) -> Option<MeshTimeUs> {
        let due = |(host, is_confirmed): (NodeId, bool)| self.resends.get(&host)?.due(is_confirmed);
        self.open_hosts().into_iter().filter_map(due).min()
    }

    /// Returns the prepare message for a host's attached agents, unless all of them are excluded or
    /// have ended.
    fn prepare_attached(
        &mut self,
        now: MeshTimeUs,
        cluster: ClusterId,
        host: NodeId,
    ) -> Option<LeadAction> {
        let event = &self.signed.event;
        let target = LocalTimeUs(event.target.0);
        let mut entries = Vec::new();

        for (agent, dispatch) in &mut self.agents {
            if dispatch.host != host || !dispatch.is_open_program() || dispatch.withheld.is_some() {
                continue;
            }

            if dispatch.primary.sent_at.is_some() {
                dispatch.resends = dispatch.resends.saturating_add(1);
            }
            dispatch.primary.sent_at.get_or_insert(now);
            dispatch.primary.target = target;

            // The host decides when a program prepares, so the entry has no start time.
            entries.push(PrepareEntry {
                agent: *agent,
                slot: *agent,
                target,
                start: LocalTimeUs(i64::MIN),
            });
        }
        if entries.is_empty() {
            return None;
        }

        self.hosts.insert(host);
        let prepare = HostPrepare {
            cluster,
            event: event.id,
            sent_at: now,
            entries,
        };
        Some(LeadAction::ToHost {
            host,
            message: HostMessage::Prepare(prepare),
        })
    }

    /// Handles a repeated action. Enrols the attached agents that were missing from this node's
    /// ledger when the action first arrived.
    pub(super) fn enrol_late(&mut self, now: MeshTimeUs, model: &ClusterModel) -> Vec<LeadAction> {
        let is_enrolling =
            !self.cancelled && now < self.target.min(self.received.plus_us(LATE_ENROLMENT_US));
        if !is_enrolling {
            return Vec::new();
        }

        let mut hosts = BTreeSet::new();
        for (member, path) in model.measured().filter(|(m, _)| m.link.is_attached()) {
            let link = &member.link;
            let agent = &link.agent;
            let is_selected =
                self.signed
                    .event
                    .selects(*agent, link.class, link.capabilities, model.cluster);
            if is_selected && !self.agents.contains_key(agent) {
                let reading =
                    model.reading((path, link.class), now, 1.0, false, &model.tail_readings());
                self.agents
                    .insert(*agent, SlotDispatch::new((member, path), &reading, None));
                hosts.insert(link.host);
            }
        }

        let mut actions = Vec::new();
        for host in hosts {
            self.schedule.note_change();
            self.resends
                .insert(host, ResendTimer::new(now, self.target));
            if let Some(prepare) = self.prepare_attached(now, model.cluster, host) {
                actions.extend([self.stage(host), prepare]);
            }
        }
        actions
    }

    /// Returns the retransmissions that are due.
    pub(super) fn resend_due(&mut self, now: MeshTimeUs, cluster: ClusterId) -> Vec<LeadAction> {
        let event = self.signed.event.id;
        let mut actions = Vec::new();
        for (host, is_confirmed) in self.open_hosts() {
            if !self
                .resends
                .get_mut(&host)
                .is_some_and(|timer| timer.take_if_due(now, is_confirmed))
            {
                continue;
            }

            if self.cancelled {
                actions.push(LeadAction::ToHost {
                    host,
                    message: HostMessage::Cancel { cluster, event },
                });
            } else if let Some(prepare) = self.prepare_attached(now, cluster, host) {
                actions.extend([self.stage(host), prepare]);
            }
        }
        actions
    }

    /// Dispatches standbys for the agents whose hedge timer is due.
    pub(super) fn hedge_due(
        &mut self,
        now: MeshTimeUs,
        model: &ClusterModel,
        budget: &mut HedgeBudget,
    ) -> Vec<LeadAction> {
        let mut by_host: BTreeMap<NodeId, Vec<PrepareEntry>> = BTreeMap::new();
        while let Some(first) = self.hedges.first_entry().filter(|e| *e.key() <= now) {
            let slots = first.remove();
            for slot in slots {
                if let Some((host, entry)) = self.hedge_slot(now, slot, model, budget) {
                    by_host.entry(host).or_default().push(entry);
                }
            }
        }
        self.prepares(now, model.cluster, by_host)
    }

    fn hedge_slot(
        &mut self,
        now: MeshTimeUs,
        slot: AgentId,
        model: &ClusterModel,
        budget: &mut HedgeBudget,
    ) -> Option<(NodeId, PrepareEntry)> {
        let dispatch = self.agents.get(&slot)?;
        let served = dispatch.primary.armed.is_some() || dispatch.is_over() || now >= self.target;
        if served || model.frozen.contains(&slot) || dispatch.primary.miss.is_some() {
            return None;
        }

        let _span = self.signed.event.id.span().entered();
        let Some((agent, host)) = self.choose_standby(now, slot, model) else {
            debug!(agent = %slot, "agent is not ready, and no standby is available");
            return None;
        };
        let target = model.clock_of(agent, now)?.to_local(self.target);

        // A substitute replaces the primary instead of duplicating its work. It adds no load, so it
        // consumes no hedge budget.
        let has_budget = dispatch.is_substituted || {
            let so_far = self
                .agents
                .values()
                .filter(|d| d.standby.is_some() && !d.is_substituted)
                .count();
            budget.take(so_far)
        };

        // A substitute for an unavailable agent is dispatched early and gets a normal start time. A
        // standby for a late agent must start immediately.
        let start = if dispatch.is_substituted {
            target.minus_us(self.substitute_start_us(now, agent, model)?)
        } else {
            LocalTimeUs(i64::MIN)
        };

        let dispatch = self.agents.get_mut(&slot)?;
        if !has_budget {
            debug!(
                agent = %slot,
                budget_ppm = model.params.hedge_budget_ppm,
                "agent is not ready, and the standby budget is used up"
            );
            dispatch.unhedged = true;
            return None;
        }

        debug!(
            agent = %slot,
            standby = %agent,
            until_t_us = self.target.since_us(now),
            "agent is not ready; sent its work to a standby"
        );
        let party = AgentProgress {
            sent_at: Some(now),
            target,
            ..AgentProgress::default()
        };
        dispatch.standby = Some(StandbyProgress {
            agent,
            party,
            granted: false,
        });

        Some((
            host,
            PrepareEntry {
                agent,
                slot,
                target,
                start,
            },
        ))
    }

    /// Selects a standby of the same class that is enrolled in the same event.
    ///
    /// Prefers, in this order, an agent that is on a different host, is already ARMED in this
    /// event, is standby for the fewest other agents, and has the lowest latency.
    fn choose_standby(
        &self,
        now: MeshTimeUs,
        slot: AgentId,
        model: &ClusterModel,
    ) -> Option<(AgentId, NodeId)> {
        let class = self.agents.get(&slot)?.class;
        let own_host = model.members.get(&slot).map(|m| m.link.host);
        let kappa = kappa(self.signed.event.weight_milli, 0);
        let tails = model.tail_readings();

        let standby_count = |agent: AgentId| {
            self.agents
                .values()
                .filter(|d| d.standby.as_ref().is_some_and(|s| s.agent == agent))
                .count()
        };
        let candidates = self.agents.iter().filter(|(id, d)| {
            **id != slot && d.class == class && !d.is_attached && d.primary.miss.is_none()
        });

        let ranked = candidates.filter_map(|(id, dispatch)| {
            let path = model.path(*id)?;
            let is_available =
                !model.frozen.contains(id) && !path.is_down() && path.clock.estimate(now).is_some();

            let burden = standby_count(*id);
            if !is_available || burden >= MAX_STANDBY_SLOTS {
                return None;
            }

            let same_domain = own_host == Some(path.probed.host);
            let reading = model.reading((path, path.probed.class), now, kappa, true, &tails);
            let standby_us = round_us(reading.standby_us);
            Some((
                same_domain,
                dispatch.primary.armed.is_none(),
                burden,
                standby_us,
                *id,
                path.probed.host,
            ))
        });
        ranked.min().map(|(.., agent, host)| (agent, host))
    }

    /// Returns how long before the target time a substitute must start work.
    fn substitute_start_us(
        &self,
        now: MeshTimeUs,
        agent: AgentId,
        model: &ClusterModel,
    ) -> Option<i64> {
        let path = model.path(agent)?;
        let reading = model.reading(
            (path, path.probed.class),
            now,
            kappa(self.signed.event.weight_milli, 0),
            false,
            &model.tail_readings(),
        );
        Some(round_us(reading.start_us).saturating_add(model.params.hold_margin_us))
    }

    /// Handles one answer. Returns any resulting command that grants or revokes permission to
    /// release.
    pub(super) fn on_answer(
        &mut self,
        now: MeshTimeUs,
        answer: &AgentAnswer,
        model: &mut ClusterModel,
        counters: &mut LeadCounters,
    ) -> Result<Option<LeadAction>, AnswerFault> {
        let AgentAnswer {
            agent,
            slot,
            ref body,
        } = *answer;

        // The host of an attached agent is its only witness, so there is nothing to check.
        if agent == slot
            && self
                .agents
                .get(&agent)
                .is_some_and(|dispatch| dispatch.is_attached)
        {
            self.record_answer(now, answer);
            return Ok(None);
        }

        // The audit comes first, so that reports large enough to be rejected also count towards the
        // lock.
        let is_false = matches!(*body, AnswerBody::Armed { started, armed, .. }
            if agent == slot && self.audit_report(now, agent, armed.since_us(started), model, counters));
        self.check_answer(now, answer, model, counters)?;
        self.record_answer(now, answer);

        // Only the trusted reports of a primary train the model.
        if let AnswerBody::Armed {
            received,
            started,
            armed,
            ..
        } = *body
            && agent == slot
            && !is_false
            && !model.lock.holds(agent)
            && let Some(dispatch) = self.agents.get_mut(&agent)
        {
            let kappa = kappa(self.signed.event.weight_milli, 0);
            model.learn_from_armed(
                now,
                agent,
                dispatch,
                kappa,
                received,
                armed.since_us(started),
            );
        }

        Ok(self.settle_rights(slot, model))
    }

    /// Returns `true`, and counts the report against the agent, if the processing time in an ARMED
    /// answer is false.
    fn audit_report(
        &self,
        now: MeshTimeUs,
        agent: AgentId,
        work_us: i64,
        model: &mut ClusterModel,
        counters: &mut LeadCounters,
    ) -> bool {
        let (Some(dispatch), Some(path)) = (self.agents.get(&agent), model.path(agent)) else {
            return false;
        };
        let is_false = is_false_report(now, dispatch, &path.clock, work_us);
        if is_false {
            let _span = self.signed.event.id.span().entered();
            debug!(%agent, work_us, "agent reported more processing time than has passed");
            LeadCounters::bump(&mut counters.false_reports);
            model.lock.record(now, agent);
            model.lock.update(now, &model.members, counters);
        }
        is_false
    }

    /// Rejects an answer that is unsolicited or repeated, or whose timestamps are impossible.
    fn check_answer(
        &mut self,
        now: MeshTimeUs,
        answer: &AgentAnswer,
        model: &ClusterModel,
        counters: &mut LeadCounters,
    ) -> Result<(), AnswerFault> {
        let AgentAnswer {
            agent,
            slot,
            ref body,
        } = *answer;
        let party = self
            .agents
            .get_mut(&slot)
            .and_then(|d| d.party_mut(agent, slot));
        let asked = party.and_then(|p| p.sent_at.map(|at| (p, at)));
        let (party, sent_at) = asked.ok_or(AnswerFault::NotAsked { agent, slot })?;

        let (is_repeated, claims, in_order) = match *body {
            AnswerBody::Armed {
                received,
                started,
                armed,
                ..
            } => {
                let in_order = received <= started && started <= armed;
                (
                    party.armed.is_some(),
                    [Some(received), Some(armed)],
                    in_order,
                )
            }
            AnswerBody::Released { released, .. } => {
                let before_armed = party.armed.is_some_and(|armed| released < armed);
                (
                    party.released.is_some() || party.ended,
                    [Some(released), None],
                    !before_armed,
                )
            }
            AnswerBody::Conflict { .. } | AnswerBody::GaveUp { .. } => {
                (!party.is_awaited(), [None, None], true)
            }
            AnswerBody::Probe { .. }
            | AnswerBody::Received { .. }
            | AnswerBody::Finished { .. }
            | AnswerBody::Missed { .. } => (false, [None, None], true),
        };
        if is_repeated {
            return Err(AnswerFault::Twice { agent, slot });
        }

        // The agent must have acted between the prepare message and now, give or take the error of
        // its clock.
        let Some(clock) = model.clock_of(agent, now) else {
            return Ok(());
        };
        let outside_us = |at: &LocalTimeUs| outside_bracket_us(&clock, sent_at, *at, now);
        let worst_us = claims.iter().flatten().map(outside_us).max().unwrap_or(0);
        if !in_order || worst_us > MAX_OUTSIDE_US {
            return Err(AnswerFault::Impossible { agent, slot });
        }

        if worst_us > 0 {
            LeadCounters::bump(&mut counters.unbracketed);
        }
        Ok(())
    }

    /// Records an accepted answer, and notifies the report schedule if the answer is new.
    fn record_answer(&mut self, now: MeshTimeUs, answer: &AgentAnswer) {
        let AgentAnswer {
            agent,
            slot,
            ref body,
        } = *answer;
        let Some(dispatch) = self.agents.get_mut(&slot) else {
            return;
        };
        let Some(party) = dispatch.party_mut(agent, slot) else {
            return;
        };

        if party.record(now, body) {
            if let AnswerBody::Armed {
                received,
                started,
                armed,
                ..
            } = *body
                && armed > party.target
                && self.signed.event.strategy == Strategy::Hold
            {
                let _span = self.signed.event.id.span().entered();
                debug!(
                    %agent,
                    late_us = armed.since_us(party.target),
                    had_us = party.target.since_us(received),
                    work_us = armed.since_us(started),
                    "agent became ready after T"
                );
            }

            // After T, a release or a miss follows ARMED at once. Sending a correction now would
            // only delay the report of that result.
            if now >= self.target && matches!(body, AnswerBody::Armed { .. }) {
                self.schedule.note_minor_change();
            } else {
                self.schedule.note_change();
            }
        }

        if let AnswerBody::Conflict { kind, detail, .. } = *body
            && agent == slot
        {
            dispatch.conflict = Some(ConflictReport {
                agent,
                kind,
                detail,
            });
        }
    }

    /// Decides whether the primary or the standby of `slot` may release the result. Called after
    /// each answer. Returns the command to send, if any.
    fn settle_rights(&mut self, slot: AgentId, model: &ClusterModel) -> Option<LeadAction> {
        let event = &self.signed.event;
        let order = self
            .agents
            .get_mut(&slot)?
            .next_command(event.effects, slot)?;
        let host = model.members.get(&order.agent)?.link.host;

        let _span = event.id.span().entered();
        debug!(agent = %order.agent, primary = %slot, command = ?order.right, "decided who may release the result");

        let rights = SlotRights {
            cluster: model.cluster,
            event: event.id,
            orders: vec![order],
        };
        Some(LeadAction::ToHost {
            host,
            message: HostMessage::Rights(rights),
        })
    }
}

fn floor(at: MeshTimeUs, bucket_us: i64) -> MeshTimeUs {
    MeshTimeUs(at.0.saturating_sub(at.0.checked_rem_euclid(bucket_us).unwrap_or(0)))
}
