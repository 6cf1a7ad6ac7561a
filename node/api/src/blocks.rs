//! `/v1/blocks`: final blocks with their certificates.

use mesh30k_ledger::types::{Hash, Height, NodeId, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /v1/blocks/{height}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BlockRow {
    /// Block height.
    pub height: Height,
    pub id: Hash,
    /// Id of the parent block.
    pub parent: Hash,
    /// Block time.
    pub time: TimeMs,
    /// Raft term in which the block was proposed.
    pub term: u64,
    /// Validator that proposed the block.
    pub proposer: NodeId,
    /// Ids of the block's transactions, in order.
    pub transactions: Vec<Hash>,
    /// Validators whose signatures certify the block.
    pub certified_by: Vec<NodeId>,
}
