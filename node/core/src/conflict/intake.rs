//! What a coordinator lets into the log. It is reckoned from the log itself, so that an election renews nobody's budget.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{AgentId, NodeId, PERIOD_MS, TimeMs};

use super::{Conflict, ConflictLog, MAX_OPEN, Verdict};
use crate::event::ConflictKind;

/// Conflicts of one reporter and one ruling that convict nobody and are open or younger than a day, at most.
pub const REPORTER_BUDGET: u32 = 32;
/// Conflicts a day of one ruling that convict nobody, of all reporters together.
pub const SECTOR_BUDGET: u32 = 1_024;
/// So often a day a reload frees an agent. Else a host could fill the log by losing its context on purpose.
pub const MAX_RELOADS: u32 = 3;
/// Wrong contexts a day of agents that had one before, in a whole sector. Beyond, a reload frees only who is there for the first time.
const MAX_RELAPSES: u32 = 1_024;
/// The same is said of an agent once in this time, unless it convicts.
const REPEAT_MS: u64 = 3_600_000;

/// What the rules say. Each has budgets of its own: a liar can bring about dismissals and a customer failures, and neither is to keep
/// out what a person must see.
type Ruling = Option<Verdict>;
/// Its host's signature.
type ReceiptId = [u8; 64];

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
    recent: BTreeSet<(AgentId, ConflictKind, Ruling)>,
    /// Receipts are public: anybody could bring up again what a person has closed.
    disputed: BTreeSet<(ReceiptId, ConflictKind)>,
    /// Receipts that have led to a quarantine: after a release they do not again.
    spent: BTreeSet<ReceiptId>,
    by_reporter: BTreeMap<(NodeId, Ruling), u32>,
    today: BTreeMap<Ruling, u32>,
    wrong_contexts: BTreeMap<AgentId, u32>,
    relapses: u32,
    open: u32,
}

impl Intake {
    /// Reads the log.
    #[must_use]
    pub fn new(log: &ConflictLog, now: TimeMs) -> Self {
        let mut intake = Self::default();
        for case in log.cases() {
            intake.note(&case.conflict, now.since_ms(case.conflict.at), case.verdict());
        }
        intake
    }

    /// Judges a conflict, and counts it as logged if it passes. No budget holds back what convicts.
    ///
    /// # Errors
    /// Why it is left out.
    pub fn admit(&mut self, conflict: &Conflict) -> Result<(), IntakeRefusal> {
        let (agent, kind, receipt) = (conflict.agent, conflict.observation.kind(), receipt_id(conflict));
        let ruling = conflict.ruling().map(|(verdict, _)| verdict);
        if self.held.contains(&(agent, kind)) || receipt.is_some_and(|id| self.spent.contains(&id)) {
            return Err(IntakeRefusal::Known);
        }
        if !conflict.convicts() {
            if self.recent.contains(&(agent, kind, ruling))
                || receipt.is_some_and(|id| self.disputed.contains(&(id, kind)))
            {
                return Err(IntakeRefusal::Known);
            }
            if self.by_reporter.get(&(conflict.reporter, ruling)).is_some_and(|said| *said >= REPORTER_BUDGET)
                || self.today.get(&ruling).is_some_and(|said| *said >= SECTOR_BUDGET)
                || ruling.is_none() && self.open >= MAX_OPEN
            {
                return Err(IntakeRefusal::OverBudget);
            }
        }
        self.note(conflict, 0, ruling);
        Ok(())
    }

    /// Whether a reload may free this agent.
    #[must_use]
    pub fn may_reload(&self, agent: AgentId) -> bool {
        let allowed = if self.relapses < MAX_RELAPSES { MAX_RELOADS } else { 1 };
        self.wrong_contexts.get(&agent).is_none_or(|times| *times <= allowed)
    }

    /// `verdict` is the one in force, which may be a person's.
    fn note(&mut self, conflict: &Conflict, age_ms: u64, verdict: Option<Verdict>) {
        let count = |counter: &mut u32, counts: bool| *counter = counter.saturating_add(u32::from(counts));
        let (agent, kind, receipt) = (conflict.agent, conflict.observation.kind(), receipt_id(conflict));
        let (ruling, convicts) = (conflict.ruling().map(|(verdict, _)| verdict), conflict.convicts());
        let (is_open, is_of_today) = (verdict.is_none(), age_ms < PERIOD_MS);
        let holds = verdict == Some(Verdict::Upheld) && conflict.observation.warrants_quarantine();
        self.held.extend(holds.then_some((agent, kind)));
        self.recent.extend((is_open || age_ms < REPEAT_MS).then_some((agent, kind, ruling)));
        self.disputed.extend(receipt.map(|id| (id, kind)));
        self.spent.extend(receipt.filter(|_| convicts || holds || verdict == Some(Verdict::Released)));
        count(&mut self.open, is_open);
        if !convicts {
            count(self.by_reporter.entry((conflict.reporter, ruling)).or_default(), is_open || is_of_today);
            count(self.today.entry(ruling).or_default(), is_of_today);
        } else if kind == ConflictKind::ContextDivergence && is_of_today {
            let times = self.wrong_contexts.entry(agent).or_default();
            count(&mut self.relapses, *times > 0);
            count(times, true);
        }
    }
}

fn receipt_id(conflict: &Conflict) -> Option<ReceiptId> {
    conflict.observation.receipt().map(|receipt| receipt.host_signature.0)
}
