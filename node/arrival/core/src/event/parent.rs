//! The state machine of a parent in the event tree. A parent is either a sector coordinator, whose
//! children are clusters, or the orchestrator, whose children are sectors.
//!
//! A parent does not schedule. It forwards an event to its children at once, merges their reports,
//! and sends the sum up the tree when its `ReportSchedule` says so. Between events, it merges the
//! children's lead-time reports, from which the orchestrator plans T.

mod run;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mesh30k_ledger::types::{NodeId, Scope};
use mesh30k_types::time::MeshTimeUs;
use tracing::debug;

use self::run::{ChildRun, ParentRun};
use super::aggregate::{AggregatedAck, Tally};
use super::direct::DirectOrder;
use super::hop_delays::HopDelays;
use super::host_paths::HostPaths;
use super::id::EventId;
use super::lead::AgentLink;
use super::lead_time_report::LeadTimeReport;
use super::message::{DownMessage, HostReply, Prepare, UpMessage};
use super::milestone::Milestone;
use super::minimum::Shortfall;
use super::params::{ArrivalParams, MAX_RUNS};
use super::plan::{Plan, PlanError, PlanInputs, plan};
use super::schedule::DueReport;
use super::spec::Reach;

/// Maximum number of children whose lead-time reports a parent stores. An event reaches every child
/// on the ledger.
pub const MAX_CHILDREN: usize = 4_096;
/// Number of finished event ids kept for duplicate detection.
const MAX_ENDED: usize = 256;
/// Intervals between this node's lead-time reports. The first applies if a child has sent a new
/// report, and the second otherwise.
const REPORT_PERIOD_US: i64 = 1_000_000;
const REPORT_AGAIN_US: i64 = 15_000_000;
/// A report from a cluster or sector is stale after this time. An idle cluster reports every 15
/// seconds, so this tolerates one lost report.
const REPORT_STALE_US: i64 = 35_000_000;
/// Longer delay samples indicate an outage and are ignored.
const MAX_HOP_US: f64 = 5_000_000.0;
/// Allowance for the time that aggregation takes.
const AGGREGATE_MARGIN_US: i64 = 5_000;
/// Cap on how much earlier a child's summary deadline is than its parent's. The unit is tenths of
/// the interval from the target time to the parent's deadline.
///
/// A child gets an earlier deadline so that its summary has time to reach the parent. Without the
/// cap, a slow mesh could move that deadline back to the target time, when no agent has answered
/// yet.
const RETURN_DELAY_TENTHS: i64 = 3;

/// An action that the caller must perform for the parent.
#[derive(Clone, Debug, PartialEq)]
#[expect(
    clippy::large_enum_variant,
    reason = "there is only one value per subtree and event, and it is moved only once"
)]
pub enum ParentAction {
    /// Send a message to the node currently responsible for `child`.
    ToChild { child: Scope, message: DownMessage },
    /// Send an order from the orchestrator to a host of attached agents.
    ToHost {
        host: NodeId,
        order: Box<DirectOrder>,
    },
    /// Send a message up the tree. At the orchestrator, this is the event's result.
    ToParent(UpMessage),
    /// Record that the orchestrator has cancelled an event because too few agents were ready. A
    /// summary follows.
    BelowMinimum {
        event: EventId,
        shortfall: Shortfall,
    },
    /// Record the time at which the orchestrator learned of a milestone. Each comes at most once,
    /// and before the report that contains it.
    Reached {
        event: EventId,
        milestone: Milestone,
    },
}

/// Number of agents enrolled in one cluster or sector for an event. It is fixed at dispatch and is
/// the denominator of all rates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Enrolment {
    pub child: Scope,
    /// Agents by class, in the order of [`super::class_index`].
    pub agents: [u32; 6],
    /// Whether any of the agents is attached. An action is then retransmitted until its target
    /// time.
    pub has_attached: bool,
}

/// Counters of dropped messages at a parent, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ParentCounters {
    pub repeated: u64,
    /// Number of events rejected because they had expired or [`MAX_RUNS`] was reached.
    pub refused: u64,
    /// Number of summaries for an unknown event, or from a cluster or sector outside the event.
    pub foreign: u64,
    /// Number of summaries with inconsistent counts.
    pub inconsistent: u64,
}

impl ParentCounters {
    /// Returns every counter with its name.
    pub const fn rows(&self) -> [(&'static str, u64); 4] {
        [
            ("parent_repeated", self.repeated),
            ("parent_refused", self.refused),
            ("parent_foreign", self.foreign),
            ("parent_inconsistent", self.inconsistent),
        ]
    }
}

#[derive(Debug, Default)]
struct Child {
    report: Option<(MeshTimeUs, LeadTimeReport)>,
    delays: HopDelays,
}

/// Sans-IO state machine of a coordinator or orchestrator. The caller supplies the time and sends
/// the returned messages.
#[derive(Debug)]
pub struct ParentMachine {
    scope: Scope,
    params: ArrivalParams,
    children: BTreeMap<Scope, Child>,
    paths: HostPaths,
    runs: BTreeMap<EventId, ParentRun>,
    /// Recently ended events, so that a repeated message does not start one again.
    ended: VecDeque<EventId>,
    /// Send time of the last lead-time report. `has_updates` records whether a child has reported
    /// since.
    last_report: Option<MeshTimeUs>,
    has_updates: bool,
    counters: ParentCounters,
}

impl ParentMachine {
    /// Creates the parent of `scope`: a sector for a coordinator, or [`Scope::Global`] for the
    /// orchestrator.
    pub fn new(scope: Scope, params: ArrivalParams) -> Self {
        Self {
            scope,
            params,
            children: BTreeMap::new(),
            paths: HostPaths::default(),
            runs: BTreeMap::new(),
            ended: VecDeque::new(),
            last_report: None,
            has_updates: false,
            counters: ParentCounters::default(),
        }
    }

    /// Applies new parameters after a governance vote.
    pub fn set_params(&mut self, params: ArrivalParams) {
        self.params = params;
    }

    /// Returns the current parameters.
    pub fn params(&self) -> ArrivalParams {
        self.params
    }

    /// Forgets children that are no longer in the tree.
    pub fn retain_children(&mut self, keep: impl Fn(Scope) -> bool) {
        self.children.retain(|child, _| keep(*child));
    }

    /// Records the lead-time report of a cluster or sector.
    pub fn on_lead_times(&mut self, now: MeshTimeUs, report: LeadTimeReport) {
        if !self.children.contains_key(&report.from) && self.children.len() >= MAX_CHILDREN {
            self.counters.foreign = self.counters.foreign.saturating_add(1);
            return;
        }

        let child = self.children.entry(report.from).or_default();
        let delay_us = now.since_us(report.sent_at) as f64;
        if (-MAX_HOP_US..MAX_HOP_US).contains(&delay_us) {
            child.delays.push(now, delay_us.max(0.0));
        }

        child.report = Some((now, report));
        self.has_updates = true;
    }

    /// Forwards an event immediately to every child (cluster or sector) that has enrolled agents.
    pub fn on_prepare(
        &mut self,
        now: MeshTimeUs,
        prepare: &Prepare,
        enrolments: &[Enrolment],
    ) -> Vec<ParentAction> {
        let event = &prepare.event.event;

        // The level above repeats events, so this one may be known already.
        if self.runs.contains_key(&event.id) || self.ended.contains(&event.id) {
            self.counters.repeated = self.counters.repeated.saturating_add(1);
            return self.enrol_late(now, prepare, enrolments);
        }

        let prepare_delay_us = now.since_us(prepare.sent_at);

        // In a wave cascade, the first event stops at the coordinators.
        if event.reach == Reach::Sectors && matches!(self.scope, Scope::Sector(_)) {
            self.mark_ended(event.id);
            let tally = self.confirm(now, enrolments);
            let aggregate =
                AggregatedAck::confirming(event.id, self.scope, now, prepare_delay_us, tally);
            return vec![ParentAction::ToParent(UpMessage::Aggregate(Box::new(
                aggregate,
            )))];
        }

        let mut run = ParentRun::new(self.scope, prepare, now);
        let mut actions = Vec::new();
        for enrolment in enrolments
            .iter()
            .filter(|enrolment| enrolment.agents != [0; 6])
        {
            actions.extend(run.enrol(
                now,
                enrolment,
                self.child_deadline(prepare, enrolment.child),
            ));
        }

        // Without a run, report at once, so that the level above does not wait for this subtree.
        let refused = self.runs.len() >= MAX_RUNS || now > event.expires();
        if refused || run.children.is_empty() {
            let _span = event.id.span().entered();
            if refused {
                debug!(
                    scope = %self.scope,
                    in_progress = self.runs.len(),
                    limit = MAX_RUNS,
                    expires_in_us = event.expires().since_us(now),
                    "event refused: it has expired or too many are in progress"
                );
            } else {
                debug!(scope = %self.scope, "event selects no known agent");
            }
            self.counters.refused = self.counters.refused.saturating_add(u64::from(refused));

            // Do not mark an action as ended. It may be repeated once this node's ledger has its
            // agents.
            if refused || !event.is_action() {
                self.mark_ended(event.id);
            }

            return vec![run.report(now, DueReport::Summary { revision: 0 }, true)];
        }

        self.runs.insert(event.id, run);
        actions
    }

    /// Also sends an action straight to the hosts of `programs`. The orchestrator calls it after
    /// [`Self::on_prepare`].
    pub fn open_direct(
        &mut self,
        now: MeshTimeUs,
        event: EventId,
        programs: &[AgentLink],
    ) -> Vec<ParentAction> {
        let Some(run) = self.runs.get_mut(&event) else {
            return Vec::new();
        };
        run.open_direct(now, programs)
    }

    /// Handles a host's copy of its answers. The caller must have authenticated `reply.host`.
    pub fn on_direct_reply(&mut self, now: MeshTimeUs, reply: &HostReply) -> Vec<ParentAction> {
        let mut changed = BTreeSet::new();
        for answer in &reply.answers {
            if let Some(event) = answer.body.event()
                && let Some(run) = self.runs.get_mut(&event)
                && run.direct.record(now, reply.host, answer)
            {
                changed.insert(event);
            }
        }

        changed
            .into_iter()
            .flat_map(|event| self.on_change(now, event))
            .collect()
    }

    /// Handles a repeated event. Enrols the attached agents that were missing from this node's
    /// ledger when the event first arrived.
    fn enrol_late(
        &mut self,
        now: MeshTimeUs,
        prepare: &Prepare,
        enrolments: &[Enrolment],
    ) -> Vec<ParentAction> {
        let mut actions = Vec::new();
        for enrolment in enrolments.iter().filter(|enrolment| enrolment.has_attached) {
            let deadline = self.child_deadline(prepare, enrolment.child);
            if let Some(run) = self
                .runs
                .get_mut(&prepare.event.event.id)
                .filter(|run| run.is_enrolling(now))
            {
                actions.extend(run.enrol(now, enrolment, deadline));
            }
        }
        actions
    }

    /// Returns the time by which a child must send its summary.
    fn child_deadline(&self, prepare: &Prepare, child: Scope) -> MeshTimeUs {
        let back_us = self.hop_us(child).saturating_add(AGGREGATE_MARGIN_US);
        let timeout_us = prepare.deadline.since_us(prepare.event.event.target).max(0);
        let most_us = timeout_us.saturating_mul(RETURN_DELAY_TENTHS) / 10;
        prepare.deadline.minus_us(back_us.min(most_us))
    }

    /// Forwards a cancellation to the event's clusters or sectors. The summary still follows,
    /// because the cancellation may reach some agents too late.
    pub fn on_cancel(&mut self, event: EventId) -> Vec<ParentAction> {
        let Some(run) = self.runs.get_mut(&event) else {
            return Vec::new();
        };
        run.cancel()
    }

    /// Handles the first or a corrected summary of a cluster or sector.
    pub fn on_aggregate(&mut self, now: MeshTimeUs, aggregate: AggregatedAck) -> Vec<ParentAction> {
        let AggregatedAck {
            event,
            from,
            revision,
            prepare_delay_us,
            ..
        } = aggregate;
        let Some(child) = self.sender_of(&aggregate) else {
            return Vec::new();
        };

        // Ignore an empty summary if the event will be retransmitted. The child's ledger is lagging
        // and does not list its agents yet.
        if child.will_retry() && aggregate.tally.sum(|counts| counts.enrolled) == 0 {
            return Vec::new();
        }

        // Corrections may arrive out of order.
        if child
            .summary
            .as_ref()
            .is_some_and(|stored| stored.revision >= revision)
        {
            self.counters.repeated = self.counters.repeated.saturating_add(1);
            return Vec::new();
        }

        child.progress = None;
        let is_first = child.summary.replace(aggregate).is_none();

        // Only a first summary is a new measurement of the hop's delay.
        let delay_us = prepare_delay_us as f64;
        if is_first
            && (0.0..MAX_HOP_US).contains(&delay_us)
            && let Some(link) = self.children.get_mut(&from)
        {
            link.delays.push(now, delay_us);
        }

        self.on_change(now, event)
    }

    /// Records the provisional counts of a cluster or sector. They are used until its summary
    /// arrives.
    pub fn on_progress(&mut self, now: MeshTimeUs, progress: AggregatedAck) -> Vec<ParentAction> {
        let event = progress.event;
        let Some(child) = self.sender_of(&progress) else {
            return Vec::new();
        };

        // Progress reports have no revision, so the one with more answers is the newer one. A batch
        // of answers can cause two reports of readiness at the same time.
        let order = |AggregatedAck { tally, sent_at, .. }: &AggregatedAck| {
            (tally.trinary().answered(), *sent_at, tally.ready)
        };
        if child.summary.is_some()
            || child
                .progress
                .as_ref()
                .is_some_and(|stored| order(stored) >= order(&progress))
        {
            self.counters.repeated = self.counters.repeated.saturating_add(1);
            return Vec::new();
        }

        child.progress = Some(progress);
        self.on_change(now, event)
    }

    /// Returns the child that sent a report. Counts the report as dropped if it is unexpected or
    /// inconsistent.
    fn sender_of(&mut self, report: &AggregatedAck) -> Option<&mut ChildRun> {
        let Some(child) = self
            .runs
            .get_mut(&report.event)
            .and_then(|run| run.children.get_mut(&report.from))
        else {
            self.counters.foreign = self.counters.foreign.saturating_add(1);
            return None;
        };

        if !report.tally.is_consistent() {
            let _span = report.event.span().entered();
            debug!(child = %report.from, "report dropped: its counts are inconsistent");
            self.counters.inconsistent = self.counters.inconsistent.saturating_add(1);
            return None;
        }
        Some(child)
    }

    fn on_change(&mut self, now: MeshTimeUs, event: EventId) -> Vec<ParentAction> {
        if let Some(run) = self.runs.get_mut(&event) {
            run.schedule.note_change();
        }
        self.report_if_due(now, event)
    }

    /// Returns the messages that are due: reports, cancellations, retransmissions and the periodic
    /// lead-time report.
    pub fn poll(&mut self, now: MeshTimeUs) -> Vec<ParentAction> {
        let ids: Vec<EventId> = self.runs.keys().copied().collect();
        let mut actions: Vec<ParentAction> = ids
            .into_iter()
            .flat_map(|id| self.report_if_due(now, id))
            .collect();
        actions.extend(self.runs.values_mut().flat_map(|run| run.resend(now)));

        if self.next_report().is_some_and(|due| now >= due) {
            self.last_report = Some(now);
            self.has_updates = false;
            actions.push(ParentAction::ToParent(UpMessage::LeadTimes(Box::new(
                self.lead_time_report(now),
            ))));
        }
        actions
    }

    /// Returns the time at which to call [`Self::poll`] next.
    pub fn next_wakeup(&self) -> Option<MeshTimeUs> {
        let runs = self.runs.values().map(ParentRun::next_wakeup);
        runs.chain(self.next_report()).min()
    }

    fn next_report(&self) -> Option<MeshTimeUs> {
        if self.scope == Scope::Global {
            return None;
        }
        let period_us = if self.has_updates {
            REPORT_PERIOD_US
        } else {
            REPORT_AGAIN_US
        };
        let due = self
            .last_report
            .map_or(MeshTimeUs(i64::MIN), |last| last.plus_us(period_us));
        Some(due)
    }

    /// Computes the subtree's lead-time report from the children's reports and hop delays.
    pub fn lead_time_report(&self, now: MeshTimeUs) -> LeadTimeReport {
        let mut sum = LeadTimeReport::empty(self.scope, now);
        for child in self.children.values() {
            let Some((received, report)) = &child.report else {
                continue;
            };

            if now.since_us(*received) <= REPORT_STALE_US {
                sum.merge_shifted(report, child.delays.hop());
            } else {
                // The agents of a silent child still count, but none of them is expected on time.
                for (own, theirs) in sum.classes.iter_mut().zip(&report.classes) {
                    own.agents = own.agents.saturating_add(theirs.agents);
                }
                sum.down = sum
                    .down
                    .saturating_add(report.agents(super::ClassSet::MACHINES));
            }
        }
        sum
    }

    /// Plans an event over this subtree.
    ///
    /// # Errors
    /// See [`plan`].
    pub fn plan(&self, now: MeshTimeUs, request: &PlanInputs) -> Result<Plan, PlanError> {
        plan(now, &self.lead_time_report(now), &self.params, request)
    }

    /// Returns what the orchestrator's direct lines have measured.
    pub const fn host_paths(&self) -> &HostPaths {
        &self.paths
    }

    /// Returns the counters of dropped messages.
    pub fn counters(&self) -> ParentCounters {
        self.counters
    }

    /// Returns whether `event` is in progress here.
    pub fn is_in_progress(&self, event: EventId) -> bool {
        self.runs.contains_key(&event)
    }

    /// Returns the number of events in progress.
    pub fn active(&self) -> usize {
        self.runs.len()
    }

    /// Returns the time to allow for one hop to `child`.
    fn hop_us(&self, child: Scope) -> i64 {
        match self.children.get(&child) {
            Some(child) => child.delays.hop().long_us,
            None => HopDelays::default().hop().long_us,
        }
    }

    /// Counts the available agents. An agent counts as available if its cluster has reported
    /// recently.
    fn confirm(&self, now: MeshTimeUs, enrolments: &[Enrolment]) -> Tally {
        let mut tally = Tally::default();
        for enrolment in enrolments {
            let report = self
                .children
                .get(&enrolment.child)
                .and_then(|child| child.report.as_ref());
            let is_recent = report.is_some_and(|(at, _)| now.since_us(*at) <= REPORT_STALE_US);
            let confirmed = if is_recent { enrolment.agents } else { [0; 6] };
            tally.merge(&Tally::confirmed(&enrolment.agents, &confirmed));
        }
        tally
    }

    /// Checks the event's minimum, emits the report that is due, and forgets the event if it is
    /// over.
    fn report_if_due(&mut self, now: MeshTimeUs, id: EventId) -> Vec<ParentAction> {
        let Some(run) = self.runs.get_mut(&id) else {
            return Vec::new();
        };

        let status = run.status();
        let is_over = run.schedule.is_over(now, &status);
        let mut actions = run.check_minimum(now, &status);
        actions.extend(run.take_milestones(&status));

        if let Some(report) = run.schedule.take_if_due(now, &status) {
            if matches!(report, DueReport::Summary { revision: 0 }) {
                run.log_missing_summaries();
                for sample in run.path_samples() {
                    self.paths.record(now, sample);
                }
            }
            actions.push(run.report(now, report, is_over));
        }

        if is_over {
            self.runs.remove(&id);
            self.mark_ended(id);
        }
        actions
    }

    fn mark_ended(&mut self, id: EventId) {
        if self.ended.len() >= MAX_ENDED {
            self.ended.pop_front();
        }
        self.ended.push_back(id);
    }
}
