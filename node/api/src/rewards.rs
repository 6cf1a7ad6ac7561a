//! `/v1/awards` and `/v1/accounts/{id}/rewards`: the payments that do not come from tasks or sales.

use mesh30k_ledger::features::awards::AwardStatus;
use mesh30k_ledger::features::awards::AwardTerms;
use mesh30k_ledger::query::Dividends;
use mesh30k_ledger::types::{AccountId, Hash, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /v1/accounts/{id}/rewards`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RewardsAnswer {
    pub dividends: Dividends,
}

/// Response of `GET /v1/awards?from=`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AwardsPage {
    /// Awards, sorted by id.
    pub rows: Vec<AwardRow>,
    /// The `from` of the next page. Absent on the last page.
    pub next: Option<Hash>,
}

/// One award.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AwardRow {
    pub id: Hash,
    pub terms: AwardTerms,
    pub status: AwardStatus,
    /// The reviewers that have endorsed it.
    pub reviewers: Vec<AccountId>,
    /// When a proposed award expires, or a queued one is paid. Absent for other awards.
    pub deadline: Option<TimeMs>,
}

/// Query parameters of `GET /v1/awards`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AwardCursor {
    /// First award id of the page.
    pub from: Option<Hash>,
}
