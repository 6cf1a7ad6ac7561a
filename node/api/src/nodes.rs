//! `GET /v1/mesh/nodes`: the nodes of the ledger, each asked for its version.

use mesh30k_ledger::types::{AccountId, NodeId, Region, SectorId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NodeRow {
    pub node: NodeId,
    /// Its libp2p identity.
    pub peer_id: String,
    pub account: AccountId,
    pub region: Region,
    /// None while it hosts no agents.
    pub sector: Option<SectorId>,
    pub agents: usize,
    /// Whether validators could dial it; else it is behind a router.
    pub is_reachable: bool,
    /// Of its program, by its own word; none when it did not answer.
    pub version: Option<String>,
}

impl NodeRow {
    /// How it is reached, in words.
    #[must_use]
    pub const fn reach(&self) -> &'static str {
        match (&self.version, self.is_reachable) {
            (None, _) => "no answer",
            (Some(_), true) => "direct",
            (Some(_), false) => "behind a router",
        }
    }
}
