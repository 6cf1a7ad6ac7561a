//! The state machine of a parent in the event tree. A parent is either a sector coordinator, whose children are
//! clusters, or the orchestrator, whose children are sectors.

use std::collections::{BTreeMap, VecDeque};

use mesh30k_ledger::types::Scope;
use mesh30k_types::time::MeshTimeUs;

use super::aggregate::{AggregatedAck, Tally};
use super::hop_delays::HopDelays;
use super::id::EventId;
use super::lead_time_report::LeadTimeReport;
use super::message::{DownMessage, Prepare, UpMessage};
use super::params::ArrivalParams;
use super::plan::{Plan, PlanError, PlanInputs, plan};
use super::progress::ProgressLimiter;
use super::spec::Reach;
use crate::quorum::TrinaryCounts;

/// Maximum number of concurrent events per parent. Further events get an immediate summary with all agents in TRANSIT.
pub const MAX_RUNS: usize = 64;
/// Maximum number of children whose lead-time reports a parent stores. An event reaches every child on the ledger.
pub const MAX_CHILDREN: usize = 4_096;
/// Number of finished event ids kept for duplicate detection.
const MAX_ENDED: usize = 256;
/// Intervals between this node's lead-time reports. The first applies if a child has sent a new report, and the second
/// otherwise.
const REPORT_PERIOD_US: i64 = 1_000_000;
const REPORT_AGAIN_US: i64 = 15_000_000;
/// A report from a cluster or sector is stale after this time. An idle cluster reports every 15 seconds, so this
/// tolerates one lost report.
const REPORT_STALE_US: i64 = 35_000_000;
/// Longer delay samples indicate an outage and are ignored.
const MAX_HOP_US: f64 = 5_000_000.0;
/// Allowance for the time that aggregation takes.
const AGGREGATE_MARGIN_US: i64 = 5_000;
/// Cap on how much earlier a child's summary deadline is than its parent's. The unit is tenths of the interval from the
/// target time to the parent's deadline.
///
/// A child gets an earlier deadline so that its summary has time to reach the parent. Without the cap, a slow mesh
/// could move that deadline back to the target time, when no agent has answered yet.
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
    /// Send a message up the tree. At the orchestrator, this is the event's result.
    ToParent(UpMessage),
}

/// Number of agents enrolled in one cluster or sector for an event. It is fixed at dispatch and is the denominator of
/// all rates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Enrolment {
    pub child: Scope,
    /// Agents by class, in the order of [`super::class_index`].
    pub agents: [u32; 6],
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
    #[must_use]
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

#[derive(Debug)]
struct ChildRun {
    enrolled: [u32; 6],
    aggregate: Option<AggregatedAck>,
    progress: Option<Tally>,
}

impl ChildRun {
    /// Returns the child's summary or its progress report, whichever covers more answers. Ties go to the summary.
    fn tally(&self) -> Option<&Tally> {
        let summary = self.aggregate.as_ref().map(|aggregate| &aggregate.tally);
        self.progress.iter().chain(summary).max_by_key(|tally| tally.trinary().answered())
    }
}

#[derive(Debug)]
struct EventRun {
    deadline: MeshTimeUs,
    ends: MeshTimeUs,
    prepare_delay_us: i64,
    children: BTreeMap<Scope, ChildRun>,
    reported: bool,
    changed: bool,
    progress: ProgressLimiter,
}

impl EventRun {
    /// Returns the ready, conflict and transit counts, without the cost of merging the tallies.
    fn counts(&self) -> TrinaryCounts {
        let mut sum = TrinaryCounts::default();
        for child in self.children.values() {
            let known = child.tally().map(Tally::trinary).unwrap_or_default();
            let enrolled = child.enrolled.iter().map(|n| u64::from(*n)).sum::<u64>().max(known.enrolled());
            sum.ready = sum.ready.saturating_add(known.ready);
            sum.conflict = sum.conflict.saturating_add(known.conflict);
            sum.transit = sum.transit.saturating_add(enrolled.saturating_sub(known.answered()));
        }
        sum
    }

    fn next_wakeup(&self) -> MeshTimeUs {
        if self.reported {
            return self.ends;
        }
        self.progress.due(&self.counts()).map_or(self.deadline, |due| due.min(self.deadline))
    }
}

/// Sans-IO state machine of a coordinator or orchestrator. The caller supplies the time and sends the returned
/// messages.
#[derive(Debug)]
pub struct ParentMachine {
    scope: Scope,
    params: ArrivalParams,
    children: BTreeMap<Scope, Child>,
    runs: BTreeMap<EventId, EventRun>,
    ended: VecDeque<EventId>,
    /// Send time of the last lead-time report. `has_updates` records whether a child has reported since.
    last_report: Option<MeshTimeUs>,
    has_updates: bool,
    counters: ParentCounters,
}

impl ParentMachine {
    /// Creates the parent of `scope`: a sector for a coordinator, or [`Scope::Global`] for the orchestrator.
    #[must_use]
    pub fn new(scope: Scope, params: ArrivalParams) -> Self {
        Self {
            scope,
            params,
            children: BTreeMap::new(),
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
    #[must_use]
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
    pub fn on_prepare(&mut self, now: MeshTimeUs, prepare: &Prepare, enrolments: &[Enrolment]) -> Vec<ParentAction> {
        let event = &prepare.event.event;
        if self.runs.contains_key(&event.id) || self.ended.contains(&event.id) {
            self.counters.repeated = self.counters.repeated.saturating_add(1);
            return Vec::new();
        }
        let prepare_delay_us = now.since_us(prepare.sent_at);
        if event.reach == Reach::Sectors && matches!(self.scope, Scope::Sector(_)) {
            self.end(event.id);
            let tally = self.confirm(now, enrolments);
            let aggregate = AggregatedAck::confirming(event.id, self.scope, now, prepare_delay_us, tally);
            return vec![ParentAction::ToParent(UpMessage::Aggregate(Box::new(aggregate)))];
        }
        let mut run = EventRun {
            deadline: prepare.deadline,
            ends: run_end(self.scope, event.target, event.expires()).max(prepare.deadline),
            prepare_delay_us,
            children: BTreeMap::new(),
            reported: false,
            changed: false,
            progress: ProgressLimiter::new(event.target),
        };
        for enrolment in enrolments.iter().filter(|e| e.agents.iter().any(|n| *n > 0)) {
            run.children
                .insert(enrolment.child, ChildRun { enrolled: enrolment.agents, aggregate: None, progress: None });
        }
        let refused = self.runs.len() >= MAX_RUNS || now > event.expires();
        if refused || run.children.is_empty() {
            self.counters.refused = self.counters.refused.saturating_add(u64::from(refused));
            self.end(event.id);
            return vec![ParentAction::ToParent(UpMessage::Aggregate(Box::new(
                self.aggregate(now, event.id, &run, false),
            )))];
        }
        let actions = run
            .children
            .keys()
            .map(|child| {
                let back_us = self.hop_us(*child).saturating_add(AGGREGATE_MARGIN_US);
                let most_us = prepare.deadline.since_us(event.target).max(0).saturating_mul(RETURN_DELAY_TENTHS) / 10;
                let deadline = prepare.deadline.minus_us(back_us.min(most_us));
                let message = DownMessage::Prepare(Prepare { event: prepare.event.clone(), deadline, sent_at: now });
                ParentAction::ToChild { child: *child, message }
            })
            .collect();
        self.runs.insert(event.id, run);
        actions
    }

    /// Forwards a cancellation to the event's clusters or sectors. They stop the event unless its target time has
    /// passed.
    pub fn on_cancel(&mut self, event: EventId) -> Vec<ParentAction> {
        let Some(run) = self.runs.get(&event) else { return Vec::new() };
        let message = DownMessage::Cancel(event);
        run.children.keys().map(|child| ParentAction::ToChild { child: *child, message: message.clone() }).collect()
    }

    /// Handles the first or the corrected summary of a cluster or sector.
    pub fn on_aggregate(&mut self, now: MeshTimeUs, aggregate: AggregatedAck) -> Vec<ParentAction> {
        let id = aggregate.event;
        let known =
            self.runs.get_mut(&id).and_then(|run| run.children.get_mut(&aggregate.from).map(|c| (&mut run.changed, c)));
        let Some((changed, child)) = known else {
            self.counters.foreign = self.counters.foreign.saturating_add(1);
            return Vec::new();
        };
        if !aggregate.tally.is_consistent() {
            self.counters.inconsistent = self.counters.inconsistent.saturating_add(1);
            return Vec::new();
        }
        let outdated = child.aggregate.as_ref().is_some_and(|known| known.correction || !aggregate.correction);
        if outdated {
            self.counters.repeated = self.counters.repeated.saturating_add(1);
            return Vec::new();
        }
        if let Some(link) = self.children.get_mut(&aggregate.from) {
            let delay_us = aggregate.prepare_delay_us as f64;
            if (0.0..MAX_HOP_US).contains(&delay_us) {
                link.delays.push(now, delay_us);
            }
        }
        child.aggregate = Some(aggregate);
        *changed = true;
        self.settle(now, id).into_iter().collect()
    }

    /// Records the provisional counts of a cluster or sector. They are used until its summary arrives.
    pub fn on_progress(&mut self, now: MeshTimeUs, progress: AggregatedAck) -> Vec<ParentAction> {
        let AggregatedAck { event, from, tally, .. } = progress;
        let known = self.runs.get_mut(&event).and_then(|run| Some((&mut run.changed, run.children.get_mut(&from)?)));
        let Some((changed, child)) = known else {
            self.counters.foreign = self.counters.foreign.saturating_add(1);
            return Vec::new();
        };
        if !tally.is_consistent() {
            self.counters.inconsistent = self.counters.inconsistent.saturating_add(1);
            return Vec::new();
        }
        if child.tally().is_some_and(|known| known.trinary().answered() >= tally.trinary().answered()) {
            self.counters.repeated = self.counters.repeated.saturating_add(1);
            return Vec::new();
        }
        child.progress = Some(tally);
        *changed = true;
        self.settle(now, event).into_iter().collect()
    }

    /// Returns the messages that are due: summaries, corrected summaries and the periodic lead-time report.
    pub fn poll(&mut self, now: MeshTimeUs) -> Vec<ParentAction> {
        let ids: Vec<EventId> = self.runs.keys().copied().collect();
        let mut actions: Vec<ParentAction> = ids.into_iter().filter_map(|id| self.settle(now, id)).collect();
        if self.next_report().is_some_and(|due| now >= due) {
            self.last_report = Some(now);
            self.has_updates = false;
            actions.push(ParentAction::ToParent(UpMessage::LeadTimes(Box::new(self.lead_time_report(now)))));
        }
        actions
    }

    /// Returns the time at which to call [`Self::poll`] next.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<MeshTimeUs> {
        let runs = self.runs.values().map(EventRun::next_wakeup);
        runs.chain(self.next_report()).min()
    }

    fn next_report(&self) -> Option<MeshTimeUs> {
        let period_us = if self.has_updates { REPORT_PERIOD_US } else { REPORT_AGAIN_US };
        let due = self.last_report.map_or(MeshTimeUs(i64::MIN), |last| last.plus_us(period_us));
        (self.scope != Scope::Global).then_some(due)
    }

    /// Computes the subtree's lead-time report from the children's reports and hop delays.
    #[must_use]
    pub fn lead_time_report(&self, now: MeshTimeUs) -> LeadTimeReport {
        let mut sum = LeadTimeReport::empty(self.scope, now);
        for child in self.children.values() {
            let Some((received, report)) = &child.report else { continue };
            if now.since_us(*received) <= REPORT_STALE_US {
                sum.merge_shifted(report, child.delays.hop());
            } else {
                for (own, theirs) in sum.classes.iter_mut().zip(&report.classes) {
                    own.agents = own.agents.saturating_add(theirs.agents);
                }
                sum.down = sum.down.saturating_add(report.agents(super::ClassSet::MACHINES));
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

    /// Returns the counters of dropped messages.
    #[must_use]
    pub fn counters(&self) -> ParentCounters {
        self.counters
    }

    /// Returns the number of events in progress.
    #[must_use]
    pub fn active(&self) -> usize {
        self.runs.len()
    }

    /// Returns the time to allow for one hop to `child`.
    fn hop_us(&self, child: Scope) -> i64 {
        self.children.get(&child).map_or_else(|| HopDelays::default().hop(), |child| child.delays.hop()).long_us
    }

    /// Counts the available agents. An agent counts as available if its cluster has reported recently.
    fn confirm(&self, now: MeshTimeUs, enrolments: &[Enrolment]) -> Tally {
        let mut tally = Tally::default();
        for enrolment in enrolments {
            let report = self.children.get(&enrolment.child).and_then(|child| child.report.as_ref());
            let is_heard = report.is_some_and(|(at, _)| now.since_us(*at) <= REPORT_STALE_US);
            let confirmed = if is_heard { enrolment.agents } else { [0; 6] };
            tally.merge(&Tally::confirmed(&enrolment.agents, &confirmed));
        }
        tally
    }

    /// Emits the first summary on completion or at the deadline. If the counts change after that, emits a corrected
    /// summary when the event ends.
    fn settle(&mut self, now: MeshTimeUs, id: EventId) -> Option<ParentAction> {
        let run = self.runs.get_mut(&id)?;
        let all_in = run.children.values().all(|c| c.aggregate.is_some());
        let all_final = run.children.values().all(|c| c.aggregate.as_ref().is_some_and(is_final));
        let first = !run.reported && (all_in || now >= run.deadline);
        let ends = all_final || now >= run.ends;
        let correct = run.reported && ends && run.changed;
        if !(first || correct || run.reported && ends) {
            let counts = run.counts();
            if run.reported || !run.progress.admit(now, counts) {
                return None;
            }
            let progress = self.aggregate(now, id, self.runs.get(&id)?, false);
            return Some(ParentAction::ToParent(UpMessage::Progress(Box::new(progress))));
        }
        let correction = run.reported;
        if first || correct {
            run.reported = true;
            run.changed = false;
        }
        let run = self.runs.get(&id)?;
        let aggregate = (first || correct).then(|| self.aggregate(now, id, run, correction));
        if ends {
            self.runs.remove(&id);
            self.end(id);
        }
        aggregate.map(|aggregate| ParentAction::ToParent(UpMessage::Aggregate(Box::new(aggregate))))
    }

    fn aggregate(&self, now: MeshTimeUs, event: EventId, run: &EventRun, correction: bool) -> AggregatedAck {
        let mut tally = Tally::default();
        for child in run.children.values() {
            match child.tally() {
                Some(known) => {
                    let mut counted = known.clone();
                    counted.raise_enrolled(&child.enrolled);
                    tally.merge(&counted);
                }
                None => tally.merge(&Tally::all_transit(&child.enrolled)),
            }
        }
        AggregatedAck {
            event,
            from: self.scope,
            correction,
            sent_at: now,
            prepare_delay_us: run.prepare_delay_us,
            tally,
        }
    }

    fn end(&mut self, id: EventId) {
        if self.ended.len() >= MAX_ENDED {
            self.ended.pop_front();
        }
        self.ended.push_back(id);
    }
}

/// Returns whether no further summary will follow: this one is already the corrected summary, or no agent can still
/// answer.
fn is_final(aggregate: &AggregatedAck) -> bool {
    aggregate.correction || aggregate.tally.awaited() == 0
}

/// Returns the time at which a tree level stops waiting for late answers. Lower levels stop earlier so that their
/// corrected summaries still reach the level above in time.
pub(super) fn run_end(scope: Scope, target: MeshTimeUs, expires: MeshTimeUs) -> MeshTimeUs {
    let fifths = match scope {
        Scope::Global => 5,
        Scope::Sector(_) => 4,
        Scope::Cluster(_) | Scope::Agent(_) => 3,
    };
    let span_us = expires.since_us(target).max(0);
    target.plus_us(span_us.saturating_mul(fifths).checked_div(5).unwrap_or(0))
}
