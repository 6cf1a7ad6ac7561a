//! `/v1/blocks`: final blocks with their certificates.

use std::fmt;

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
    /// Ids of the block's transactions, in order: all of them, unless the query selects a page.
    pub transactions: Vec<Hash>,
    /// Number of all its transactions. A node of release 0.1 does not send it.
    #[serde(default)]
    pub transaction_count: u32,
    /// Validators whose signatures certify the block.
    pub certified_by: Vec<NodeId>,
}

/// Query of `GET /v1/blocks/{height}`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BlockQuery {
    /// Index of the first transaction to list, by default 0.
    pub from: Option<usize>,
    /// Maximum number of transactions to list, by default all.
    pub limit: Option<usize>,
}

/// A block's height, or `latest`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, JsonSchema)]
#[schemars(with = "String", extend("pattern" = "^(latest|[0-9]+)$"))]
pub enum BlockName {
    Latest,
    At(Height),
}

impl std::str::FromStr for BlockName {
    type Err = InvalidBlockName;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "latest" {
            return Ok(Self::Latest);
        }
        text.parse().map(Self::At).map_err(|_| InvalidBlockName)
    }
}

/// Error returned when a text is not a [`BlockName`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a block height or `latest`")]
pub struct InvalidBlockName;

impl fmt::Display for BlockName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => formatter.write_str("latest"),
            Self::At(height) => write!(formatter, "{height}"),
        }
    }
}
