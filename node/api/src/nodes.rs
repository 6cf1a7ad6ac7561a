//! `GET /v1/mesh/nodes`: the registered nodes and their self-reported software versions.

use mesh30k_ledger::types::{AccountId, NodeId, Region, SectorId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A registered node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NodeRow {
    pub node: NodeId,
    /// The node's libp2p peer id.
    pub peer_id: String,
    pub account: AccountId,
    pub region: Region,
    /// The node's sector. Absent if it hosts no agents.
    pub sector: Option<SectorId>,
    pub agents: usize,
    /// True if validators could dial the node. False means that it is behind NAT.
    pub is_reachable: bool,
    /// Self-reported software version. Absent if the node did not respond.
    pub version: Option<String>,
}

impl NodeRow {
    /// Returns the node's reachability as display text.
    pub const fn reach(&self) -> &'static str {
        match (&self.version, self.is_reachable) {
            (None, _) => "no answer",
            (Some(_), true) => "direct",
            (Some(_), false) => "behind NAT",
        }
    }
}

/// Query parameters of `GET /v1/mesh/nodes`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NodeParams {
    /// First node id of the page. An empty response marks the end of the list.
    pub from: Option<NodeId>,
}
