//! Messages on the "conflict" lane, sent in envelopes. New enum variants must be appended.

use std::collections::BTreeSet;
use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentId, Hash, NodeId, SectorId};
use mesh30k_membership_core::conflict::{
    Case, ConflictId, ConflictRecord, ReportKind, ResolveCommand, SignedChallengeResponse,
    Suspicion,
};
use mesh30k_runtime::request::DISK_TIME;
use mesh30k_runtime::{lanes, requests};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::command::SignedCommand;

/// Maximum number of cases or records per response. This keeps a response under 800 KiB.
pub const PAGE_MAX: usize = 1_000;
/// Maximum number of suspicions per report and of agents per challenge.
pub(super) const BATCH_MAX: usize = ReportKind::Batch.max_suspicions();

/// The service time of a coordinator that may query hosts and then commit an entry.
const WRITE_TIME: Duration = Duration::from_secs(20);

pub(super) type Refusable<T> = Result<T, ConflictError>;

requests! {
    /// A request to the coordinator of a sector, or its challenge to a host. A write is answered
    /// after its commit.
    pub(super) enum ConflictRequest on lanes::CONFLICT {
        /// The host signs the digest of `input` and the context hash of each agent.
        Challenge(Challenge) -> Refusable<Vec<SignedChallengeResponse>>, within DISK_TIME;
        Report { sector: SectorId, suspicions: Vec<Suspicion> } -> Refusable<()>, within WRITE_TIME;
        /// The answer has the number of matching cases, and the first of them.
        List { sector: SectorId, filter: CaseFilter } -> Refusable<(u64, Vec<Case>)>;
        Show { sector: SectorId, number: u64 } -> Refusable<Case>;
        Chain { sector: SectorId, after: u64 } -> Refusable<Vec<ConflictRecord>>;
        Resolve { sector: SectorId, signed: SignedCommand<ResolveCommand> } -> Refusable<Case>,
            within WRITE_TIME;
        /// The answer is whether the agent has left quarantine.
        Reload { sector: SectorId, agent: AgentId } -> Refusable<bool>, within WRITE_TIME;
        /// A voter hands over a part of an earlier generation's log. The answer is whether the log
        /// now has each record.
        Inherit { sector: SectorId, generation: u32, history: Vec<Case> } -> Refusable<Vec<bool>>,
            within WRITE_TIME;
        /// An operator says that a model's server has passed its check of this set. The answer is
        /// whether the agent has left quarantine.
        PassCheck { sector: SectorId, agent: AgentId, set: AgentName } -> Refusable<bool>,
            within WRITE_TIME;
    }
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Challenge {
    pub(super) agents: BTreeSet<AgentId>,
    pub(super) input: Hash,
    /// Whether the agents must reload their context first.
    pub(super) reloads: bool,
}

/// A filter for listing cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CaseFilter {
    /// Whether to include closed cases.
    pub all: bool,
    pub agent: Option<AgentId>,
    pub limit: u16,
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
