//! What a coordinator lets into the log. It is reckoned from the log itself, so that an election renews nobody's budget.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{AgentId, Hash, NodeId, PERIOD_MS, TimeMs};

use super::{Conflict, ConflictLog, MAX_OPEN};
use crate::event::ConflictKind;

/// Conflicts of one reporter that convict nobody and are open or younger than a day, at most.
pub const REPORTER_BUDGET: u32 = 32;
/// Conflicts a day that convict nobody, of all reporters together.
pub const SECTOR_BUDGET: u32 = 1_024;
/// So often a day a reload frees an agent. Else a host could fill the log by losing its context on purpose.
pub const MAX_RELOADS: u32 = 3;
/// The same is said of an agent once in this time, unless it convicts.
const REPEAT_MS: u64 = 3_600_000;

/// Why a conflict is not logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IntakeRefusal {
    /// The log says so already.
    Known,
    /// Its reporter, or all together, have said too much that convicts nobody.
    OverBudget,
}

/// What the log holds at one instant, as far as it decides what else may come in.
#[derive(Debug, Default)]
pub struct Intake {
    held: BTreeSet<(AgentId, ConflictKind)>,
    recent: BTreeSet<(AgentId, ConflictKind)>,
    /// Hashes of the task reports that have convicted: after a release they do not again.
    spent: BTreeSet<Hash>,
    by_reporter: BTreeMap<NodeId, u32>,
    wrong_contexts: BTreeMap<AgentId, u32>,
    today: u32,
    open: u32,
}

impl Intake {
    /// Reads the log.
    #[must_use]
    pub fn new(log: &ConflictLog, now: TimeMs) -> Self {
        let mut intake = Self::default();
        for case in log.cases() {
            intake.note(&case.conflict, now.since_ms(case.conflict.at), case.is_open(), case.quarantines());
        }
        intake
    }

    /// Judges a conflict, and counts it as logged if it passes. No budget holds back what convicts.
    ///
    /// # Errors
    /// Why it is left out.
    pub fn admit(&mut self, conflict: &Conflict) -> Result<(), IntakeRefusal> {
        let subject = (conflict.agent, conflict.observation.kind());
        let (convicts, is_open) = (conflict.convicts(), conflict.ruling().is_none());
        let is_spent = report_hash(conflict).is_some_and(|report| self.spent.contains(&report));
        if is_spent || self.held.contains(&subject) || !convicts && self.recent.contains(&subject) {
            return Err(IntakeRefusal::Known);
        }
        let said = self.by_reporter.get(&conflict.reporter).copied().unwrap_or(0);
        if !convicts && (said >= REPORTER_BUDGET || self.today >= SECTOR_BUDGET || is_open && self.open >= MAX_OPEN) {
            return Err(IntakeRefusal::OverBudget);
        }
        self.note(conflict, 0, is_open, convicts);
        Ok(())
    }

    /// Whether a reload may free this agent.
    #[must_use]
    pub fn may_reload(&self, agent: AgentId) -> bool {
        self.wrong_contexts.get(&agent).is_none_or(|times| *times <= MAX_RELOADS)
    }

    fn note(&mut self, conflict: &Conflict, age_ms: u64, is_open: bool, quarantines: bool) {
        let count = |counter: &mut u32, counts: bool| *counter = counter.saturating_add(u32::from(counts));
        let (kind, is_of_today) = (conflict.observation.kind(), age_ms < PERIOD_MS);
        self.held.extend(quarantines.then_some((conflict.agent, kind)));
        self.recent.extend((is_open || age_ms < REPEAT_MS).then_some((conflict.agent, kind)));
        count(&mut self.open, is_open);
        if !conflict.convicts() {
            count(self.by_reporter.entry(conflict.reporter).or_default(), is_open || is_of_today);
            count(&mut self.today, is_of_today);
        } else if kind == ConflictKind::ContextDivergence {
            count(self.wrong_contexts.entry(conflict.agent).or_default(), is_of_today);
        } else {
            self.spent.extend(report_hash(conflict));
        }
    }
}

fn report_hash(conflict: &Conflict) -> Option<Hash> {
    conflict.observation.receipt().map(|receipt| Hash::of(&encode(&receipt.report)))
}
