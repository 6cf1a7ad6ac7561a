//! Mesh layout: the sector, cluster and host of each agent, for visualisations.

use std::collections::BTreeSet;

use mesh30k_api::mesh::{ClusterLayout, MeshLayout, SectorLayout};
use mesh30k_ledger::features::topology::ClusterRecord;
use mesh30k_ledger::types::{AgentId, Hash};
use mesh30k_runtime::roster::Roster;

/// Builds the layout from a roster, without the `detached` ids.
pub fn layout(roster: &Roster, detached: &BTreeSet<AgentId>) -> MeshLayout {
    let sector = |sector| {
        let clusters = roster
            .clusters_of(sector)
            .map(|cluster| cluster_layout(roster, cluster, detached));
        SectorLayout {
            sector,
            clusters: clusters.collect(),
        }
    };
    let sectors: Vec<SectorLayout> = roster.sectors.keys().copied().map(sector).collect();

    // Serialising numbers and strings cannot fail.
    let version = Hash::of(&serde_json::to_vec(&sectors).unwrap_or_default()).short();
    MeshLayout { version, sectors }
}

fn cluster_layout(
    roster: &Roster,
    cluster: &ClusterRecord,
    detached: &BTreeSet<AgentId>,
) -> ClusterLayout {
    let mut layout = ClusterLayout {
        cluster: cluster.id,
        agents: Vec::new(),
        classes: String::new(),
        hosts: Vec::new(),
    };
    for agent in cluster
        .agents
        .iter()
        .filter(|agent| !detached.contains(*agent))
        .filter_map(|agent| roster.agents.get(agent))
    {
        layout.agents.push(agent.id);
        layout.classes.push_str(agent.class.as_str());
        layout.hosts.push(agent.node);
    }
    layout
}
