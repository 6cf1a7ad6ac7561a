//! `/v1/conflicts`: detected conflicts and their resolutions.

use mesh30k_ledger::types::{AgentId, Hash, SectorId};
use mesh30k_membership_core::conflict::{Case, ConflictId, ConflictRecord};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /v1/conflicts`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ConflictList {
    /// Open conflicts by priority, then quarantines, then closed conflicts.
    pub conflicts: Vec<ConflictRow>,
    /// Total number of matching conflicts, ignoring the limit.
    pub matching: u64,
    /// Sectors that are missing from the list because their coordinators did not respond.
    pub unanswered: Vec<SectorId>,
}

/// Response of `GET /v1/conflicts/{id}`. The id has the form `SECTOR:NUMBER`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ConflictRow {
    pub sector: SectorId,
    pub case: Case,
}

/// Response of `GET /v1/conflicts/log`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ConflictChain {
    /// Consecutive log records. Empty at the end of the log.
    pub records: Vec<ConflictRecord>,
    /// The log's head hash from yesterday's sector attestation on the ledger. Falls back to the
    /// attestation of the day before.
    pub attested_head: Option<Hash>,
}

impl ConflictRow {
    pub const fn id(&self) -> ConflictId {
        ConflictId {
            sector: self.sector,
            number: self.case.number,
        }
    }
}

/// Query parameters of `GET /v1/conflicts`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConflictParams {
    /// Includes closed conflicts.
    pub all: Option<bool>,
    pub sector: Option<SectorId>,
    pub agent: Option<AgentId>,
    /// Maximum number of results, from 1 to 1000. Defaults to 50.
    pub limit: Option<u16>,
}

/// Query parameters of `GET /v1/conflicts/log`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConflictLogParams {
    pub sector: SectorId,
    /// Returns only records after this record number.
    pub after: Option<u64>,
}
