//! `/v1/proposals`: governance proposals and votes.

use mesh30k_ledger::types::{AccountId, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/proposals`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProposalRow {
    /// Proposal number.
    pub proposal: u64,
    /// One of `Active`, `Succeeded`, `Queued`, `Executed`, `Defeated`, `Vetoed` or `Failed`.
    pub status: String,
    /// One-line title.
    pub title: String,
    /// The proposed changes, each as `name: old -> new`.
    pub changes: Vec<String>,
    /// Voting power in favour.
    pub yes: u64,
    /// Voting power against.
    pub no: u64,
    pub abstain: u64,
    /// Voting power against, with veto.
    pub veto: u64,
    /// Total voting power, according to the snapshot taken for this proposal.
    pub total: u64,
    /// Whether each member has one vote, as in a private mesh. If so, voting power counts votes. If not, it counts uFTNS.
    pub has_equal_votes: bool,
    /// Block time at which voting ends.
    pub voting_ends: TimeMs,
    /// Human-readable reason why the proposal was defeated or failed.
    pub reason: Option<String>,
}

/// One row of `GET /v1/proposals/{id}/votes`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BallotRow {
    pub account: AccountId,
    /// `yes`, `no`, `abstain` or `no-with-veto`.
    pub choice: String,
    /// Voting power before the per-voter cap is applied: uFTNS on a public network, and 1 in a private mesh.
    pub weight: u64,
}
