//! A sector's hash-chained conflict log. It is part of the sector group's replicated state, so
//! every voter has the same log.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{AgentId, Hash};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Case, Conflict, Finding, Observation, Resolution, ResolveError, URGENT};
use crate::fencing::FencingToken;

/// Number of recent records to retain. An older record is retained only until its case is closed.
pub const RECORDS_KEPT: u64 = 16_384;
/// Maximum number of conflicts awaiting review by an operator.
pub const MAX_OPEN: u32 = 16_384;
/// Maximum number of unclosed (open or quarantining) cases. Together with [`RECORDS_KEPT`], this
/// keeps the log within the Raft snapshot size limit even if the coordinator is malicious.
const MAX_UNCLOSED: usize = 32_768;
/// Upper bound on the length of a log's history.
pub(super) const HISTORY_MAX: usize = RECORDS_KEPT as usize + 2 * MAX_UNCLOSED;

/// An immutable log record: the state of a case when it was created or changed.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct ConflictRecord {
    /// Sequence number, starting at 1.
    pub number: u64,
    /// Hash of the previous record, or all zeroes for the first record.
    pub previous: Hash,
    pub case: Case,
}

/// Counts of conflicts and quarantined agents.
#[derive(
    Clone,
    Copy,
    Default,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct ConflictCounts {
    /// Total number of conflicts ever logged.
    pub logged: u64,
    /// Number of conflicts awaiting review by an operator.
    pub open: u32,
    /// Number of open conflicts that are urgent.
    pub urgent: u32,
    /// Number of agents in quarantine.
    pub quarantined: u32,
}

/// The quarantined agents of a sector. They receive no work.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Quarantine {
    /// Position in the sector's Raft log at which the set of agents last changed.
    pub since: FencingToken,
    pub agents: BTreeSet<AgentId>,
}

/// A record's number or hash does not link to the previous record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the conflict log's hash chain is broken after record {0}")]
pub struct BrokenChain(pub u64);

/// The conflict records of one sector, and the quarantine set derived from them.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ConflictLog {
    records: BTreeMap<u64, ConflictRecord>,
    /// Maps each case number to the number of its newest record.
    newest: BTreeMap<u64, u64>,
    /// The case numbers by conflict hash, for deduplication. A conflict can arrive twice, because
    /// the coordinator retries a Raft proposal if its result is unknown.
    by_hash: BTreeMap<Hash, u64>,
    quarantine: Quarantine,
    counts: ConflictCounts,
}

impl ConflictRecord {
    pub fn hash(&self) -> Hash {
        Hash::derive("mesh30k conflict record v1", &[&encode(self)])
    }
}

/// Verifies the hash chain of consecutive records. Returns the hash of the last record, or zero if
/// there are none.
///
/// # Errors
/// Returns [`BrokenChain`] with the number of the last record before the first broken link.
pub fn verify_chain<'a>(
    records: impl IntoIterator<Item = &'a ConflictRecord>,
) -> Result<Hash, BrokenChain> {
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
    /// Returns the sum of two sectors' counts.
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
    /// Returns a copy if the set changed after log position `known`.
    pub fn after(&self, known: FencingToken) -> Option<Self> {
        (self.since > known).then(|| self.clone())
    }
}

impl ConflictLog {
    /// Appends conflicts committed at Raft log `position`, and applies the automatic rules to each.
    /// Skips a conflict if it is a duplicate, is malformed, or the log is full.
    pub fn append(&mut self, position: FencingToken, conflicts: Vec<Conflict>) {
        let mut unclosed = self.cases().filter(|case| !case.is_closed()).count();
        for conflict in conflicts {
            self.add_case(
                Case::new(self.last().saturating_add(1), conflict),
                &mut unclosed,
            );
        }
        self.recompute_summary(position);
    }

    /// Appends resolutions, each given with its case number. Ignores any that is not a valid
    /// transition for its case.
    pub fn resolve(&mut self, position: FencingToken, resolutions: Vec<(u64, Resolution)>) {
        for (number, resolution) in resolutions {
            self.advance_case(number, resolution);
        }
        self.recompute_summary(position);
    }

    /// Merges a part of the [`Self::history`] of an earlier generation's log.
    ///
    /// A case only moves forward, so a repeated or outdated history changes nothing. An empty log
    /// that inherits a complete history gets the same numbers and hashes as the original.
    pub fn inherit(&mut self, position: FencingToken, history: Vec<Case>) {
        let mut unclosed = self.cases().filter(|case| !case.is_closed()).count();
        for case in history {
            if let Some(Err(ResolveError::Reason(_))) =
                case.resolution.as_ref().map(|it| case.admits(it))
            {
                continue;
            }
            let Some(&number) = self.by_hash.get(&Hash::of(&encode(&case.conflict))) else {
                self.add_case(
                    Case {
                        number: self.last().saturating_add(1),
                        ..case
                    },
                    &mut unclosed,
                );
                continue;
            };
            if let Some(resolution) = case.resolution {
                self.advance_case(number, resolution);
            }
        }
        self.recompute_summary(position);
    }

    /// Returns whether this log contains the case `other`, in the same state or a later one.
    pub fn covers(&self, other: &Case) -> bool {
        let own = self
            .by_hash
            .get(&Hash::of(&encode(&other.conflict)))
            .and_then(|number| self.case(*number));
        own.is_some_and(|own| {
            own.is_closed() || other.is_open() || own.verdict() == other.verdict()
        })
    }

    /// Returns each retained state of each case, oldest first.
    pub fn history(&self) -> impl Iterator<Item = &Case> {
        self.records.values().map(|record| &record.case)
    }

    /// Returns the current state of a case, unless it has been pruned.
    pub fn case(&self, number: u64) -> Option<&Case> {
        self.records
            .get(self.newest.get(&number)?)
            .map(|record| &record.case)
    }

    /// Returns all retained cases, oldest first.
    pub fn cases(&self) -> impl Iterator<Item = &Case> {
        self.newest
            .values()
            .filter_map(|number| self.records.get(number))
            .map(|record| &record.case)
    }

    /// Returns `true` if the receipt's task was already re-executed for this kind of accusation.
    /// The output claimed by the reporter is not compared.
    pub fn has_run(&self, observation: &Observation) -> bool {
        let accusation = |it: &Observation| it.receipt().map(|receipt| (it.kind(), receipt.report));
        let mut reexecuted = self
            .cases()
            .filter(|case| matches!(case.conflict.finding, Finding::Ran(_)));
        accusation(observation).is_some_and(|new| {
            reexecuted.any(|case| accusation(&case.conflict.observation) == Some(new))
        })
    }

    /// Returns the contiguous records after number `after`. Records from before the retention
    /// window are omitted, because pruning leaves gaps between them.
    pub fn chain(&self, after: u64) -> impl Iterator<Item = &ConflictRecord> {
        self.records
            .range(after.max(self.horizon()).saturating_add(1)..)
            .map(|(_, record)| record)
    }

    /// Returns the hash of the newest record, which commits to all earlier ones. Zero if the log is
    /// empty.
    pub fn head(&self) -> Hash {
        self.records
            .last_key_value()
            .map_or(Hash::ZERO, |(_, record)| record.hash())
    }

    pub const fn quarantine(&self) -> &Quarantine {
        &self.quarantine
    }

    pub const fn counts(&self) -> ConflictCounts {
        self.counts
    }

    pub(super) fn last(&self) -> u64 {
        self.records
            .last_key_value()
            .map_or(0, |(number, _)| *number)
    }

    /// Returns the number of the newest record that may be pruned.
    fn horizon(&self) -> u64 {
        self.last().saturating_sub(RECORDS_KEPT)
    }

    /// Adds a new case and counts it in `unclosed`, unless it is a duplicate, is malformed, or the
    /// log is full.
    fn add_case(&mut self, case: Case, unclosed: &mut usize) {
        let hash = Hash::of(&encode(&case.conflict));
        let is_full = *unclosed >= MAX_UNCLOSED || case.is_open() && self.counts.open >= MAX_OPEN;
        if self.by_hash.contains_key(&hash)
            || case.conflict.observation.is_malformed()
            || is_full && !case.is_closed()
        {
            return;
        }

        self.by_hash.insert(hash, case.number);
        self.counts.logged = self.counts.logged.saturating_add(1);
        self.counts.open = self.counts.open.saturating_add(u32::from(case.is_open()));
        *unclosed = unclosed.saturating_add(usize::from(!case.is_closed()));
        self.push(case);
    }

    fn advance_case(&mut self, number: u64, resolution: Resolution) {
        if let Some(case) = self
            .case(number)
            .filter(|case| case.admits(&resolution).is_ok())
        {
            self.push(Case {
                resolution: Some(resolution),
                ..case.clone()
            });
        }
    }

    fn push(&mut self, case: Case) {
        let number = self.last().saturating_add(1);
        let previous = self.head();
        let replaced = self.newest.insert(case.number, number);
        self.records.insert(
            number,
            ConflictRecord {
                number,
                previous,
                case,
            },
        );
        let horizon = self.horizon();
        for old in replaced
            .into_iter()
            .chain([horizon])
            .filter(|old| *old <= horizon)
        {
            self.prune(old);
        }
    }

    fn prune(&mut self, number: u64) {
        let Some(ConflictRecord { case, .. }) = self.records.get(&number) else {
            return;
        };
        if self.newest.get(&case.number) == Some(&number) {
            if !case.is_closed() {
                return;
            }
            self.newest.remove(&case.number);
            self.by_hash.remove(&Hash::of(&encode(&case.conflict)));
        }
        self.records.remove(&number);
    }

    /// Recomputes the quarantine set and the counts from the cases.
    fn recompute_summary(&mut self, position: FencingToken) {
        let mut open = 0_u32;
        let mut urgent = 0_u32;
        let mut agents = BTreeSet::new();
        for case in self.cases() {
            if case.is_open() {
                open = open.saturating_add(1);
                urgent = urgent
                    .saturating_add(u32::from(case.conflict.observation.priority() == URGENT));
            } else if case.quarantines() {
                agents.insert(case.conflict.agent);
            }
        }

        let quarantined = u32::try_from(agents.len()).unwrap_or(u32::MAX);
        self.counts = ConflictCounts {
            open,
            urgent,
            quarantined,
            ..self.counts
        };

        if agents != self.quarantine.agents {
            self.quarantine = Quarantine {
                since: position,
                agents,
            };
        }
    }
}
