//! `/v1/blocks`: final blocks with their certificates.

use mesh30k_ledger::types::{Hash, Height, NodeId, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/blocks/{height}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BlockRow {
    /// Its position.
    pub height: Height,
    pub id: Hash,
    /// The block before it.
    pub parent: Hash,
    /// Its time.
    pub time: TimeMs,
    /// Raft term it was proposed in.
    pub term: u64,
    /// Who proposed it.
    pub proposer: NodeId,
    /// Ids of its transactions, in order.
    pub transactions: Vec<Hash>,
    /// Validators whose signatures certify it.
    pub certified_by: Vec<NodeId>,
}
