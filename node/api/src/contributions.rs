//! `/v1/contributions`: contributions to the network and what they are paid.

use mesh30k_ledger::features::emission::{Contribution, ContributionRecord};
use mesh30k_ledger::types::{Hash, TimeMs, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/contributions?account=`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ContributionsAnswer {
    /// Block time of the last final block.
    pub time: TimeMs,
    /// Words of reviewers it takes.
    pub needed: u64,
    /// What each kind has for the running day.
    pub shares: Vec<EmissionRow>,
    /// In order of evidence.
    pub contributions: Vec<ContributionRow>,
    /// Whether there may be more.
    pub is_cut: bool,
}

/// What one kind of contribution has for the running day.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EmissionRow {
    pub kind: Contribution,
    /// What may be paid in all.
    pub share: Uftns,
    /// Paid so far for what reviewers attested; what the ledger sees by itself is paid when the day is over.
    pub paid: Uftns,
}

/// One contribution; also `GET /v1/contributions/{evidence}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ContributionRow {
    /// The hash it was claimed with.
    pub evidence: Hash,
    /// Who claims what, and what came of it.
    pub record: ContributionRecord,
}
