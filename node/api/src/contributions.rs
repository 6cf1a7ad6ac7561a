//! `/v1/contributions`: contributions to the network and their rewards.

use mesh30k_ledger::features::emission::{Contribution, ContributionRecord};
use mesh30k_ledger::types::{Hash, TimeMs, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /v1/contributions?account=`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ContributionsAnswer {
    /// Block time of the last final block.
    pub time: TimeMs,
    /// Number of reviewer attestations required.
    pub needed: u64,
    /// Today's reward budget for each kind of contribution.
    pub shares: Vec<EmissionRow>,
    /// Contributions, sorted by evidence hash.
    pub contributions: Vec<ContributionRow>,
    /// True if `contributions` may be truncated.
    pub is_truncated: bool,
}

/// Today's reward budget for one kind of contribution.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EmissionRow {
    pub kind: Contribution,
    /// Total budget.
    pub share: Uftns,
    /// Amount paid so far for attested contributions. Automatic rewards, such as those for hosting and validating, are
    /// paid at the end of the day.
    pub paid: Uftns,
}

/// One contribution. Also the response of `GET /v1/contributions/{evidence}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ContributionRow {
    /// Evidence hash given in the claim.
    pub evidence: Hash,
    /// The claimant, the claim and its outcome.
    pub record: ContributionRecord,
}
