//! A parent of subtrees: the coordinator of a sector over its cluster leads, the orchestrator over the sectors.

use std::collections::{BTreeMap, VecDeque};

use mesh30k_ledger::types::Scope;

use super::aggregate::{AggregatedAck, Tally};
use super::hop_delays::HopDelays;
use super::id::EventId;
use super::lead_time_report::LeadTimeReport;
use super::message::{DownMessage, Prepare, UpMessage};
use super::params::ArrivalParams;
use super::plan::{Plan, PlanError, PlanInputs, plan};
use super::spec::Reach;
use crate::time::MeshTimeUs;

/// Events under way at one parent; one more is answered at once with everybody in TRANSIT.
pub const MAX_RUNS: usize = 64;
/// Children of one parent.
pub const MAX_CHILDREN: usize = 128;
/// Names of ended events kept to know a repetition.
const MAX_ENDED: usize = 256;
/// How often a lead-time report goes up while children report, and when none does: the rhythm is theirs.
const REPORT_PERIOD_US: i64 = 1_000_000;
const REPORT_AGAIN_US: i64 = 15_000_000;
/// A child's report older than this promises nothing any more; an idle one reports each fifteen seconds, and one may be lost.
const REPORT_STALE_US: i64 = 35_000_000;
/// Samples above this are not delays but outages.
const MAX_HOP_US: f64 = 5_000_000.0;
/// Allowance for aggregating itself.
const AGGREGATE_MARGIN_US: i64 = 5_000;
/// Of the time between T and its own summary a parent keeps at most three tenths for the way of its children's. A mesh that is slow
/// to prepare would keep all of it, and leads would say at T that everybody is in transit.
const WAY_BACK_TENTHS: i64 = 3;

/// What the parent wants done.
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "one per child and event, moved once")]
pub enum ParentAction {
    /// Send to the node that answers for the child now.
    ToChild { child: Scope, message: DownMessage },
    /// Send up; at the orchestrator this is the result.
    ToParent(UpMessage),
}

/// A child and how many of its agents an event means, by class, as known at dispatch: the denominators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Enrolment {
    pub child: Scope,
    /// Agents by class, in the order of [`super::class_index`].
    pub agents: [u32; 6],
}

/// What was dropped, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ParentCounters {
    pub repeated: u64,
    /// Prepares after their event expired, or beyond [`MAX_RUNS`].
    pub refused: u64,
    /// Aggregates of unknown events or from nobody enrolled.
    pub foreign: u64,
    /// Aggregates whose counts cannot be true.
    pub inconsistent: u64,
}

impl ParentCounters {
    /// Every counter with its name.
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
}

#[derive(Debug)]
struct EventRun {
    deadline: MeshTimeUs,
    ends: MeshTimeUs,
    prepare_delay_us: i64,
    children: BTreeMap<Scope, ChildRun>,
    reported: bool,
    changed: bool,
}

/// The machine. Pure: it is told the time and returns what to send.
#[derive(Debug)]
pub struct ParentMachine {
    scope: Scope,
    params: ArrivalParams,
    children: BTreeMap<Scope, Child>,
    runs: BTreeMap<EventId, EventRun>,
    ended: VecDeque<EventId>,
    /// When the last lead-time report went up, and whether a child reported since.
    last_report: Option<MeshTimeUs>,
    has_news: bool,
    counters: ParentCounters,
}

impl ParentMachine {
    /// A parent of `scope`: a sector for its coordinator, [`Scope::Global`] for the orchestrator.
    #[must_use]
    pub fn new(scope: Scope, params: ArrivalParams) -> Self {
        Self {
            scope,
            params,
            children: BTreeMap::new(),
            runs: BTreeMap::new(),
            ended: VecDeque::new(),
            last_report: None,
            has_news: false,
            counters: ParentCounters::default(),
        }
    }

    /// Parameters changed by a vote.
    pub fn set_params(&mut self, params: ArrivalParams) {
        self.params = params;
    }

    /// What it was told.
    #[must_use]
    pub fn params(&self) -> ArrivalParams {
        self.params
    }

    /// Forgets children that are no longer in the tree.
    pub fn retain_children(&mut self, keep: impl Fn(Scope) -> bool) {
        self.children.retain(|child, _| keep(*child));
    }

    /// A child said what lead time it needs.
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
        self.has_news = true;
    }

    /// An event to be sent down at once to the children that hold somebody it means; they stage and hold.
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
        };
        for enrolment in enrolments.iter().filter(|e| e.agents.iter().any(|n| *n > 0)).take(MAX_CHILDREN) {
            run.children.insert(enrolment.child, ChildRun { enrolled: enrolment.agents, aggregate: None });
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
                let most_us = prepare.deadline.since_us(event.target).max(0).saturating_mul(WAY_BACK_TENTHS) / 10;
                let deadline = prepare.deadline.minus_us(back_us.min(most_us));
                let message = DownMessage::Prepare(Prepare { event: prepare.event.clone(), deadline, sent_at: now });
                ParentAction::ToChild { child: *child, message }
            })
            .collect();
        self.runs.insert(event.id, run);
        actions
    }

    /// The event is called off; children that are before T stop it.
    pub fn on_cancel(&mut self, event: EventId) -> Vec<ParentAction> {
        let Some(run) = self.runs.get(&event) else { return Vec::new() };
        let message = DownMessage::Cancel(event);
        run.children.keys().map(|child| ParentAction::ToChild { child: *child, message: message.clone() }).collect()
    }

    /// A child's summary arrived, the first or its correction.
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

    /// Deadlines, corrections and the periodic lead-time report.
    pub fn poll(&mut self, now: MeshTimeUs) -> Vec<ParentAction> {
        let ids: Vec<EventId> = self.runs.keys().copied().collect();
        let mut actions: Vec<ParentAction> = ids.into_iter().filter_map(|id| self.settle(now, id)).collect();
        if self.next_report().is_some_and(|due| now >= due) {
            self.last_report = Some(now);
            self.has_news = false;
            actions.push(ParentAction::ToParent(UpMessage::LeadTimes(Box::new(self.lead_time_report(now)))));
        }
        actions
    }

    /// When to poll next.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<MeshTimeUs> {
        let runs = self.runs.values().map(|run| if run.reported { run.ends } else { run.deadline });
        runs.chain(self.next_report()).min()
    }

    fn next_report(&self) -> Option<MeshTimeUs> {
        let period_us = if self.has_news { REPORT_PERIOD_US } else { REPORT_AGAIN_US };
        let due = self.last_report.map_or(MeshTimeUs(i64::MIN), |last| last.plus_us(period_us));
        (self.scope != Scope::Global).then_some(due)
    }

    /// What lead time the whole subtree needs, from the children's reports and the ways to them.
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

    /// What was dropped.
    #[must_use]
    pub fn counters(&self) -> ParentCounters {
        self.counters
    }

    /// Events under way.
    #[must_use]
    pub fn active(&self) -> usize {
        self.runs.len()
    }

    /// Time to plan for the way to a child.
    fn hop_us(&self, child: Scope) -> i64 {
        self.children.get(&child).map_or_else(|| HopDelays::default().hop(), |child| child.delays.hop()).long_us
    }

    /// Answers for the agents of the children that were heard of lately.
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

    /// Sends the first summary when complete or due, then one correction when there is news and nothing more can come.
    fn settle(&mut self, now: MeshTimeUs, id: EventId) -> Option<ParentAction> {
        let run = self.runs.get_mut(&id)?;
        let all_in = run.children.values().all(|c| c.aggregate.is_some());
        let final_word = run.children.values().all(|c| c.aggregate.as_ref().is_some_and(is_final));
        let first = !run.reported && (all_in || now >= run.deadline);
        let ends = final_word || now >= run.ends;
        let correct = run.reported && ends && run.changed;
        if !(first || correct || run.reported && ends) {
            return None;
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
            match &child.aggregate {
                Some(aggregate) => {
                    let mut counted = aggregate.tally.clone();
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

/// Nothing can follow: it is the correction already, or nobody is missing.
fn is_final(aggregate: &AggregatedAck) -> bool {
    aggregate.correction || aggregate.tally.awaited() == 0
}

/// When a level of the tree gives up waiting for late news; each lower one earlier, so that its correction still counts above.
pub(super) fn run_end(scope: Scope, target: MeshTimeUs, expires: MeshTimeUs) -> MeshTimeUs {
    let fifths = match scope {
        Scope::Global => 5,
        Scope::Sector(_) => 4,
        Scope::Cluster(_) | Scope::Agent(_) => 3,
    };
    let span_us = expires.since_us(target).max(0);
    target.plus_us(span_us.saturating_mul(fifths).checked_div(5).unwrap_or(0))
}
