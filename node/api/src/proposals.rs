//! `/v1/proposals`: what is voted on.

use mesh30k_ledger::types::{AccountId, TimeMs, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/proposals`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProposalRow {
    /// Its number.
    pub proposal: u64,
    /// In the spec's words: Active, Succeeded, Queued, Executed, Defeated, Vetoed, Failed.
    pub status: String,
    /// One line saying what it is for.
    pub title: String,
    /// What it would change, as `name: old -> new`.
    pub changes: Vec<String>,
    /// Voting power for it.
    pub yes: u64,
    /// Against it.
    pub no: u64,
    pub abstain: u64,
    /// Against it with veto.
    pub veto: u64,
    /// All voting power in the snapshot.
    pub total: u64,
    /// Block time at which voting ends.
    pub voting_ends: TimeMs,
    /// Why it was defeated or failed, in words.
    pub reason: Option<String>,
}

/// One row of `GET /v1/proposals/{id}/votes`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BallotRow {
    pub account: AccountId,
    /// `yes`, `no`, `abstain` or `no-with-veto`.
    pub choice: String,
    /// Before the cap.
    pub weight_uftns: Uftns,
}
