//! What travels on lane "conflict", in envelopes. Kinds are only ever appended.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_core::conflict::{Case, ConflictId, ConflictRecord, ReportKind, ResolveOrder, SignedTestimony, Suspicion};
use mesh30k_core::order::SignedOrder;
use mesh30k_core::wire::Hlc;
use mesh30k_ledger::types::{AgentId, ClusterId, Hash, NodeId, SectorId};

/// Cases or records in one answer, at most: under 800 KiB.
pub const PAGE_MAX: usize = 1_000;
/// Suspicions in one report, and agents in one challenge, at most.
pub(super) const BATCH_MAX: usize = ReportKind::Batch.max_suspicions();

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) enum Request {
    /// From a lead to a host: what is the digest of this, by each of your agents in these clusters?
    Probe { input: Hash, clusters: BTreeSet<ClusterId> },
    /// From a coordinator to a host: the same and more, signed.
    Challenge(Challenge),
    /// To the coordinator of a sector.
    Sector(SectorId, SectorRequest),
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Challenge {
    pub(super) agents: BTreeSet<AgentId>,
    pub(super) input: Hash,
    pub(super) cause: Hlc,
    /// They are to load their context anew first.
    pub(super) reloads: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) enum SectorRequest {
    /// Answered when what is to be logged of it is committed.
    Report(Vec<Suspicion>),
    List(CaseFilter),
    Show(u64),
    Chain {
        after: u64,
    },
    Resolve(SignedOrder<ResolveOrder>),
    Reload(AgentId),
}

/// Which cases are wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CaseFilter {
    /// Closed ones too.
    pub all: bool,
    pub agent: Option<AgentId>,
    pub limit: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) enum Answer {
    Probed { effect: Hlc, digests: BTreeMap<Hash, Vec<AgentId>> },
    Testimonies(Vec<SignedTestimony>),
    Taken,
    Cases { matching: u64, first: Vec<Case> },
    Case(Box<Case>),
    Chain(Vec<ConflictRecord>),
    Reloaded { is_free: bool },
}

/// Why nothing came of a question about conflicts.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, thiserror::Error)]
pub enum ConflictError {
    #[error("there is no sector {0}; see `mesh30k mesh tree`")]
    NoSector(SectorId),
    #[error("agent {0} is not on the ledger")]
    NoAgent(AgentId),
    #[error("there is no conflict {0}, or it was closed long ago; see `mesh30k conflict list --all`")]
    NoConflict(ConflictId),
    #[error("sector {0} has no coordinator with a quorum just now; try again in a few seconds")]
    NoCoordinator(SectorId),
    #[error("node {node} does not answer: {reason}")]
    Unanswered { node: NodeId, reason: String },
    #[error("a node answered something else than it was asked")]
    Unexpected,
    #[error("{0}")]
    Refused(String),
}

impl ConflictError {
    pub(super) fn refused(why: impl ToString) -> Self {
        Self::Refused(why.to_string())
    }
}
