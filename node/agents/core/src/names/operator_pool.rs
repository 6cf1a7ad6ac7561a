//! A pool that an operator of a private mesh has listed for a short name.
//!
//! It is a listing on the ledger's market, so every member knows it. It holds node ids, so a later
//! member with the name of a listed one is not in the pool.

use std::collections::BTreeSet;

use mesh30k_ledger::features::market::{Item, Listing, ListingTerms};
use mesh30k_ledger::types::{Hash, NodeId, Uftns};
use mesh30k_types::agent_name::AgentName;

/// Maximum number of members in one operator's pool. Their ids must fit into a listing.
pub const POOL_MEMBERS_MAX: usize = 64;
/// The start of the listing's description. The node ids follow.
const NODES_FIELD: &str = "Nodes:";

/// The nodes whose agents share a short name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperatorPool(pub BTreeSet<NodeId>);

impl OperatorPool {
    /// Returns the item under which the pool of `name` is listed. No agent can have its name.
    pub fn item(name: AgentName) -> Item {
        let digits = Hash::of(name.as_str().as_bytes()).to_string();
        Item::Agent(format!("@{digits:.31}"))
    }

    /// Returns the terms of the listing.
    pub fn terms(&self, name: AgentName) -> ListingTerms {
        let ids: Vec<String> = self.0.iter().map(|node| node.0.to_string()).collect();
        ListingTerms {
            title: format!("Pool of {name}"),
            about: format!("{NODES_FIELD} {}", ids.join(" ")),
            price: Uftns::ZERO,
            stock: 0,
            royalty_ppm: 0,
            node: None,
        }
    }

    /// Reads the listing of an [`Self::item`]. Returns `None` if it is closed or malformed.
    pub fn of(listing: &Listing) -> Option<Self> {
        let ids = listing.terms.about.strip_prefix(NODES_FIELD)?;
        let nodes = ids.split_whitespace().map(|id| id.parse().ok().map(NodeId));
        let nodes = nodes.collect::<Option<_>>()?;
        listing.is_open.then_some(Self(nodes))
    }
}
