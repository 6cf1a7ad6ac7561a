//! Who keeps copies for whom. It follows from the ledger alone, so that a node that lost its disk knows whom to ask.

use mesh30k_ledger::types::{AgentId, Capabilities, NodeId};
use mesh30k_runtime::roster::Roster;

/// Other nodes that are to have a copy.
pub(super) const COPIES: usize = 2;
/// Nodes that are tried for it, at most.
const HOLDERS_MAX: usize = 5;

/// Who may hold copies of an attached agent, the preferred first: the voters of its sector, then the sector's oldest nodes.
pub(super) fn holders(roster: &Roster, agent: AgentId) -> Vec<NodeId> {
    let of_attached = || {
        let agent = roster.agents.get(&agent).filter(|it| it.capabilities.contains(Capabilities::ATTACHED))?;
        let sector = roster.sectors.get(&agent.cluster.sector)?;
        let others = sector.nodes.iter().filter(|node| !sector.voters.contains(node) && roster.is_reachable(**node));
        Some(sector.voters.iter().chain(others).copied().filter(|node| *node != agent.node).take(HOLDERS_MAX).collect())
    };
    of_attached().unwrap_or_default()
}
