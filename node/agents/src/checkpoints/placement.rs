//! Replica placement for agent checkpoints.
//!
//! Placement depends only on the ledger, so a node that lost its disk knows which nodes to ask.

use mesh30k_ledger::types::{AgentId, Capabilities, NodeId};
use mesh30k_runtime::roster::Roster;

/// Number of replicas on other nodes.
pub(crate) const COPIES: usize = 2;
/// Maximum number of candidate holders for an agent's replicas.
const HOLDERS_MAX: usize = 5;

/// Returns the nodes that may hold an attached agent's replicas, in order of preference. The voters
/// of the agent's sector come first, followed by the sector's oldest nodes.
pub(crate) fn holders(roster: &Roster, agent: AgentId) -> Vec<NodeId> {
    let attached = roster
        .agents
        .get(&agent)
        .filter(|it| it.capabilities.contains(Capabilities::ATTACHED));
    let Some(agent) = attached else {
        return Vec::new();
    };
    let Some(sector) = roster.sectors.get(&agent.cluster.sector) else {
        return Vec::new();
    };

    let others = sector
        .nodes
        .iter()
        .filter(|node| !sector.voters.contains(node) && roster.is_connectable(**node));
    sector
        .voters
        .iter()
        .chain(others)
        .copied()
        .filter(|node| *node != agent.node)
        .take(HOLDERS_MAX)
        .collect()
}
