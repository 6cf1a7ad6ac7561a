//! Messages on the "conflict" lane, sent in envelopes. New enum variants must be appended.

use std::collections::BTreeSet;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentId, Hash, NodeId, SectorId};
use mesh30k_membership_core::conflict::{
    Case, ConflictId, ConflictRecord, ReportKind, ResolveCommand, SignedChallengeResponse,
    Suspicion,
};
use mesh30k_types::command::SignedCommand;

/// Maximum number of cases or records per response. This keeps a response under 800 KiB.
pub const PAGE_MAX: usize = 1_000;
/// Maximum number of suspicions per report and of agents per challenge.
pub(super) const BATCH_MAX: usize = ReportKind::Batch.max_suspicions();

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) enum Request {
    /// Sent by a coordinator to a host. The host signs the digest of `input` and the context hash
    /// of each agent.
    Challenge(Challenge),
    /// Sent to the coordinator of a sector.
    Sector(SectorId, SectorRequest),
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Challenge {
    pub(super) agents: BTreeSet<AgentId>,
    pub(super) input: Hash,
    /// Whether the agents must reload their context first.
    pub(super) reloads: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) enum SectorRequest {
    /// Reports suspicions. The response is sent after any resulting conflicts are committed.
    Report(Vec<Suspicion>),
    List(CaseFilter),
    Show(u64),
    Chain {
        after: u64,
    },
    Resolve(SignedCommand<ResolveCommand>),
    Reload(AgentId),
    /// A voter hands over a part of an earlier generation's log. The response is sent after it is
    /// committed.
    Inherit {
        generation: u32,
        history: Vec<Case>,
    },
}

/// A filter for listing cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CaseFilter {
    /// Whether to include closed cases.
    pub all: bool,
    pub agent: Option<AgentId>,
    pub limit: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) enum Answer {
    ChallengeResponses(Vec<SignedChallengeResponse>),
    Taken,
    Cases {
        matching: u64,
        first: Vec<Case>,
    },
    Case(Box<Case>),
    Chain(Vec<ConflictRecord>),
    Reloaded {
        is_free: bool,
    },
    /// Whether the log now has each record of the request.
    Inherited(Vec<bool>),
}

/// An error from a conflict request.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, thiserror::Error)]
pub enum ConflictError {
    #[error("sector {0} does not exist; see `mesh30k mesh tree`")]
    NoSector(SectorId),
    #[error("agent {0} is not registered on the ledger")]
    NoAgent(AgentId),
    #[error(
        "conflict {0} does not exist or was closed long ago; see `mesh30k mesh conflict list --all`"
    )]
    NoConflict(ConflictId),
    #[error("sector {0} currently has no coordinator with a quorum; try again in a few seconds")]
    NoCoordinator(SectorId),
    #[error("node {node} did not respond: {reason}")]
    Unanswered { node: NodeId, reason: String },
    #[error("a node sent an unexpected response")]
    Unexpected,
    #[error("{0}")]
    Refused(String),
}

impl ConflictError {
    pub(super) fn refused(why: impl ToString) -> Self {
        Self::Refused(why.to_string())
    }

    /// Returns the start of the message, for the log. A peer can send a text of any length.
    pub(super) fn excerpt(&self) -> String {
        self.to_string().chars().take(200).collect()
    }
}
