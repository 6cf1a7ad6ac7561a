//! `/v1/conflicts`: what contradicted, and what became of it.

use mesh30k_core::conflict::{Case, ConflictId, ConflictRecord};
use mesh30k_ledger::types::{Hash, SectorId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/conflicts`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ConflictList {
    /// The queue by priority, then quarantines, then what is closed.
    pub conflicts: Vec<ConflictRow>,
    /// How many there are without the limit.
    pub matching: u64,
    /// Sectors whose conflicts are missing, for their coordinators did not answer.
    pub unanswered: Vec<SectorId>,
}

/// `GET /v1/conflicts/{id}`, where the id is `SECTOR:NUMBER`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ConflictRow {
    pub sector: SectorId,
    pub case: Case,
}

/// `GET /v1/conflicts/log`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ConflictChain {
    /// Consecutive ones; none at the log's end.
    pub records: Vec<ConflictRecord>,
    /// The head that the ledger has for yesterday, or else for the day before.
    pub anchored: Option<Hash>,
}

impl ConflictRow {
    #[must_use]
    pub const fn id(&self) -> ConflictId {
        ConflictId { sector: self.sector, number: self.case.number }
    }
}
