//! A sector's conflict log: part of what its group agrees on, so the same at every voter.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{AgentId, Hash};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Case, Conflict, Finding, Observation, Resolution, URGENT};
use crate::lead::Fencing;

/// The newest records that are kept. Of older ones only those stay whose case is not closed.
pub const RECORDS_KEPT: u64 = 16_384;
/// Conflicts that wait for a person, at most.
pub const MAX_OPEN: u32 = 16_384;
/// Those and the ones that hold an agent. With the records kept they fit a snapshot of the group, whatever a coordinator proposes.
const MAX_UNCLOSED: usize = 32_768;

/// A case as it was when it began or changed. Records are never edited.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ConflictRecord {
    /// Counted from 1.
    pub number: u64,
    /// Hash of the record before; zeroes in the first.
    pub previous: Hash,
    pub case: Case,
}

/// How many there are.
#[derive(
    Clone, Copy, Default, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema,
)]
pub struct ConflictCounts {
    /// Conflicts ever logged.
    pub logged: u64,
    /// Those that wait for a person.
    pub open: u32,
    /// Those of the open that are urgent.
    pub urgent: u32,
    /// Agents in quarantine.
    pub quarantined: u32,
}

/// The agents of a sector that are kept from all work.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Quarantine {
    /// Where in the group's log they last changed.
    pub since: Fencing,
    pub agents: BTreeSet<AgentId>,
}

/// A record that does not follow from the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the chain of conflicts is broken after record {0}")]
pub struct BrokenChain(pub u64);

/// The log.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ConflictLog {
    records: BTreeMap<u64, ConflictRecord>,
    /// The newest record of each case.
    newest: BTreeMap<u64, u64>,
    /// Hashes of their conflicts: who does not learn what became of a proposal makes it again.
    known: BTreeSet<Hash>,
    quarantine: Quarantine,
    counts: ConflictCounts,
}

impl ConflictRecord {
    #[must_use]
    pub fn hash(&self) -> Hash {
        Hash::derive("mesh30k conflict record v1", &[&encode(self)])
    }
}

/// Checks consecutive records and gives the hash of the last; zeroes for none.
///
/// # Errors
/// Where the first link does not hold.
pub fn verify_chain<'a>(records: impl IntoIterator<Item = &'a ConflictRecord>) -> Result<Hash, BrokenChain> {
    let mut last: Option<(u64, Hash)> = None;
    for record in records {
        if let Some((number, hash)) = last
            && (record.number, record.previous) != (number.saturating_add(1), hash)
        {
            return Err(BrokenChain(number));
        }
        last = Some((record.number, record.hash()));
    }
    Ok(last.map_or(Hash::ZERO, |(_, hash)| hash))
}

impl ConflictCounts {
    /// Together with those of another sector.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            logged: self.logged.saturating_add(other.logged),
            open: self.open.saturating_add(other.open),
            urgent: self.urgent.saturating_add(other.urgent),
            quarantined: self.quarantined.saturating_add(other.quarantined),
        }
    }
}

impl Quarantine {
    /// Itself, if it is news to somebody who knows the sector up to `known`.
    #[must_use]
    pub fn after(&self, known: Fencing) -> Option<Self> {
        (self.since > known).then(|| self.clone())
    }
}

impl ConflictLog {
    /// Logs what the group ordered at `position`, each with what the rules say. Known ones are passed over, as are those that
    /// are too large or find no room.
    pub fn append(&mut self, position: Fencing, conflicts: Vec<Conflict>) {
        let mut unclosed = self.cases().filter(|case| !case.is_closed()).count();
        for conflict in conflicts.into_iter().filter(|conflict| !conflict.observation.is_too_large()) {
            let case = Case::new(self.last().saturating_add(1), conflict);
            let is_full = unclosed >= MAX_UNCLOSED || case.is_open() && self.counts.open >= MAX_OPEN;
            if (case.is_closed() || !is_full) && self.known.insert(Hash::of(&encode(&case.conflict))) {
                self.counts.logged = self.counts.logged.saturating_add(1);
                self.counts.open = self.counts.open.saturating_add(u32::from(case.is_open()));
                unclosed = unclosed.saturating_add(usize::from(!case.is_closed()));
                self.push(case);
            }
        }
        self.settle(position);
    }

    /// Logs resolutions by the numbers of their cases; those that a case does not admit change nothing.
    pub fn resolve(&mut self, position: Fencing, resolutions: Vec<(u64, Resolution)>) {
        for (number, resolution) in resolutions {
            if let Some(case) = self.case(number).filter(|case| case.admits(&resolution).is_ok()) {
                self.push(Case { resolution: Some(resolution), ..case.clone() });
            }
        }
        self.settle(position);
    }

    /// A case as it is now, while it is kept.
    #[must_use]
    pub fn case(&self, number: u64) -> Option<&Case> {
        self.records.get(self.newest.get(&number)?).map(|record| &record.case)
    }

    /// All that are kept, the oldest first.
    pub fn cases(&self) -> impl Iterator<Item = &Case> {
        self.newest.values().filter_map(|number| self.records.get(number)).map(|record| &record.case)
    }

    /// Whether a task was run again for this charge against this receipt, whatever its reporter said the output was.
    #[must_use]
    pub fn has_run(&self, observation: &Observation) -> bool {
        let charge = |it: &Observation| it.receipt().map(|receipt| (it.kind(), receipt.report));
        let mut run = self.cases().filter(|case| matches!(case.conflict.finding, Finding::Ran(_)));
        charge(observation).is_some_and(|new| run.any(|case| charge(&case.conflict.observation) == Some(new)))
    }

    /// The unbroken end of the chain, as far as it comes after a record.
    pub fn chain(&self, after: u64) -> impl Iterator<Item = &ConflictRecord> {
        self.records.range(after.max(self.horizon()).saturating_add(1)..).map(|(_, record)| record)
    }

    /// Hash of the newest record, which stands for all before; zeroes while there is none.
    #[must_use]
    pub fn head(&self) -> Hash {
        self.records.last_key_value().map_or(Hash::ZERO, |(_, record)| record.hash())
    }

    #[must_use]
    pub const fn quarantine(&self) -> &Quarantine {
        &self.quarantine
    }

    #[must_use]
    pub const fn counts(&self) -> ConflictCounts {
        self.counts
    }

    fn last(&self) -> u64 {
        self.records.last_key_value().map_or(0, |(number, _)| *number)
    }

    /// The newest record that need not be kept.
    fn horizon(&self) -> u64 {
        self.last().saturating_sub(RECORDS_KEPT)
    }

    fn push(&mut self, case: Case) {
        let (number, previous) = (self.last().saturating_add(1), self.head());
        let replaced = self.newest.insert(case.number, number);
        self.records.insert(number, ConflictRecord { number, previous, case });
        let horizon = self.horizon();
        replaced.into_iter().chain([horizon]).filter(|old| *old <= horizon).for_each(|old| self.prune(old));
    }

    fn prune(&mut self, number: u64) {
        let Some(ConflictRecord { case, .. }) = self.records.get(&number) else { return };
        if self.newest.get(&case.number) == Some(&number) {
            if !case.is_closed() {
                return;
            }
            self.newest.remove(&case.number);
            self.known.remove(&Hash::of(&encode(&case.conflict)));
        }
        self.records.remove(&number);
    }

    /// Brings quarantine and counts in line with the cases.
    fn settle(&mut self, position: Fencing) {
        let (mut open, mut urgent, mut agents) = (0_u32, 0_u32, BTreeSet::new());
        for case in self.cases() {
            if case.is_open() {
                open = open.saturating_add(1);
                urgent = urgent.saturating_add(u32::from(case.conflict.observation.priority() == URGENT));
            } else if case.quarantines() {
                agents.insert(case.conflict.agent);
            }
        }
        let quarantined = u32::try_from(agents.len()).unwrap_or(u32::MAX);
        self.counts = ConflictCounts { open, urgent, quarantined, ..self.counts };
        if agents != self.quarantine.agents {
            self.quarantine = Quarantine { since: position, agents };
        }
    }
}
