//! Admission control for the conflict log: deduplication and rate limits.
//!
//! The counters are computed from the log itself, so electing a new coordinator does not reset any
//! budget.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_arrival_core::event::ConflictKind;
use mesh30k_ledger::types::{AgentId, NodeId, PERIOD_MS, TimeMs};

use super::observation::Topic;
use super::{Conflict, ConflictDecision, ConflictLog, MAX_OPEN};

/// Maximum number of unproven conflicts per reporter. A conflict counts while it is open or less
/// than a day old. Each automatic outcome (upheld, dismissed or undecided) has a separate budget,
/// and so do opinions.
pub const REPORTER_BUDGET: u32 = 32;
/// Maximum number of unproven conflicts per sector and day. Each automatic outcome (upheld,
/// dismissed or undecided) has a separate budget, and so do opinions.
pub const SECTOR_BUDGET: u32 = 1_024;
/// Maximum number of times per day that an agent can leave quarantine by reloading its context.
/// Without a limit, a host could fill the log by discarding its context deliberately.
pub const MAX_RELOADS: u32 = 3;
/// Maximum number of repeat offences (wrong context hashes) per sector and day. Beyond this limit,
/// each agent can leave quarantine by reloading its context only once per day.
const MAX_RELAPSES: u32 = 1_024;
/// Deduplication window for accusations of the same kind against one agent. It does not apply to
/// proven misbehaviour.
const REPEAT_MS: u64 = 3_600_000;

/// The conflicts that share their budgets.
///
/// Each class has its own. Otherwise false reports, deliberately failed tasks or opinions could use
/// up the budget for evidence that needs review.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Class {
    /// The decision of the automatic rules, or `None` if an operator must review the conflict.
    ruling: Option<ConflictDecision>,
    is_opinion: bool,
}

/// A receipt is identified by its host's signature.
type ReceiptId = [u8; 64];

/// The reason why a conflict was not logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IntakeRefusal {
    /// The log already contains this conflict.
    Known,
    /// The reporter or the sector has reached its rate limit for unproven conflicts.
    OverBudget,
}

/// A summary of the conflict log at one instant, used to decide which new conflicts to admit.
#[derive(Debug, Default)]
pub struct Intake {
    /// Agents that are in quarantine, with the topic of the conflict that caused it.
    quarantined: BTreeSet<(AgentId, Topic)>,
    recent: BTreeSet<(AgentId, Topic, Class)>,
    /// Receipts that have already been disputed. Receipts are public, so without this set any node
    /// could dispute a receipt again after an operator closed the case.
    disputed: BTreeSet<(ReceiptId, Topic)>,
    /// Receipts that have caused a quarantine. The same receipt cannot quarantine the agent again
    /// after its release.
    spent: BTreeSet<ReceiptId>,
    by_reporter: BTreeMap<(NodeId, Class), u32>,
    today: BTreeMap<Class, u32>,
    wrong_contexts: BTreeMap<AgentId, u32>,
    relapses: u32,
    open: u32,
}

impl Class {
    fn of(conflict: &Conflict) -> Self {
        Self {
            ruling: conflict.ruling().map(|(verdict, _)| verdict),
            is_opinion: conflict.observation.is_opinion(),
        }
    }
}

impl Intake {
    /// Builds the summary from the log.
    pub fn new(log: &ConflictLog, now: TimeMs) -> Self {
        let mut intake = Self::default();
        for case in log.cases() {
            intake.record(
                &case.conflict,
                now.since_ms(case.conflict.at),
                case.verdict(),
            );
        }
        intake
    }

    /// Checks whether a conflict may be logged, and updates the counters if so. Budgets do not
    /// apply to proven misbehaviour.
    ///
    /// # Errors
    /// Returns an [`IntakeRefusal`] if the conflict is a duplicate or exceeds a budget.
    pub fn admit(&mut self, conflict: &Conflict) -> Result<(), IntakeRefusal> {
        let agent = conflict.agent;
        let topic = conflict.observation.topic();
        let receipt = receipt_id(conflict);
        let class = Class::of(conflict);

        if self.quarantined.contains(&(agent, topic))
            || receipt.is_some_and(|id| self.spent.contains(&id))
        {
            return Err(IntakeRefusal::Known);
        }
        if !conflict.convicts() {
            if self.recent.contains(&(agent, topic, class))
                || receipt.is_some_and(|id| self.disputed.contains(&(id, topic)))
            {
                return Err(IntakeRefusal::Known);
            }
            if self.is_over_budget(conflict.reporter, class) {
                return Err(IntakeRefusal::OverBudget);
            }
        }

        self.record(conflict, 0, class.ruling);
        Ok(())
    }

    fn is_over_budget(&self, reporter: NodeId, class: Class) -> bool {
        let by_reporter = self.by_reporter.get(&(reporter, class));
        let open_max = if class.is_opinion {
            MAX_OPEN / 2
        } else {
            MAX_OPEN
        };

        by_reporter.is_some_and(|count| *count >= REPORTER_BUDGET)
            || self
                .today
                .get(&class)
                .is_some_and(|count| *count >= SECTOR_BUDGET)
            || (class.ruling.is_none() && self.open >= open_max)
    }

    /// Returns `true` if a context reload may lift this agent's quarantine.
    pub fn may_reload(&self, agent: AgentId) -> bool {
        let allowed = if self.relapses < MAX_RELAPSES {
            MAX_RELOADS
        } else {
            1
        };
        self.wrong_contexts
            .get(&agent)
            .is_none_or(|times| *times <= allowed)
    }

    /// Adds a conflict to the counters. `verdict` is the current decision, which may be an
    /// operator's.
    fn record(&mut self, conflict: &Conflict, age_ms: u64, verdict: Option<ConflictDecision>) {
        let count =
            |counter: &mut u32, counts: bool| *counter = counter.saturating_add(u32::from(counts));
        let agent = conflict.agent;
        let topic = conflict.observation.topic();
        let receipt = receipt_id(conflict);
        let class = Class::of(conflict);
        let convicts = conflict.convicts();
        let is_open = verdict.is_none();
        let is_of_today = age_ms < PERIOD_MS;
        let quarantines =
            verdict == Some(ConflictDecision::Upheld) && conflict.observation.warrants_quarantine();

        if quarantines {
            self.quarantined.insert((agent, topic));
        }
        if is_open || age_ms < REPEAT_MS {
            self.recent.insert((agent, topic, class));
        }
        self.disputed.extend(receipt.map(|id| (id, topic)));
        if convicts || quarantines || verdict == Some(ConflictDecision::Released) {
            self.spent.extend(receipt);
        }

        count(&mut self.open, is_open);
        if !convicts {
            count(
                self.by_reporter
                    .entry((conflict.reporter, class))
                    .or_default(),
                is_open || is_of_today,
            );
            count(self.today.entry(class).or_default(), is_of_today);
        } else if topic == Topic::Evidence(ConflictKind::ContextDivergence) && is_of_today {
            let times = self.wrong_contexts.entry(agent).or_default();
            count(&mut self.relapses, *times > 0);
            count(times, true);
        }
    }
}

fn receipt_id(conflict: &Conflict) -> Option<ReceiptId> {
    conflict
        .observation
        .receipt()
        .map(|receipt| receipt.host_signature.0)
}
