//! Mesh layout: the sector, cluster and host of each agent, for visualisations.

use mesh30k_api::mesh::{ClusterLayout, MeshLayout, SectorLayout};
use mesh30k_ledger::features::topology::ClusterRecord;
use mesh30k_ledger::types::Hash;
use mesh30k_runtime::roster::Roster;

/// Builds the layout from a roster.
#[must_use]
pub fn layout(roster: &Roster) -> MeshLayout {
    let sector = |sector| {
        let clusters = roster.clusters_of(sector).map(|cluster| cluster_layout(roster, cluster));
        SectorLayout { sector, clusters: clusters.collect() }
    };
    let sectors: Vec<SectorLayout> = roster.sectors.keys().copied().map(sector).collect();
    // Serialising numbers and strings cannot fail.
    let version = Hash::of(&serde_json::to_vec(&sectors).unwrap_or_default()).short();
    MeshLayout { version, sectors }
}

fn cluster_layout(roster: &Roster, cluster: &ClusterRecord) -> ClusterLayout {
    let mut layout =
        ClusterLayout { cluster: cluster.id, agents: Vec::new(), classes: String::new(), hosts: Vec::new() };
    for agent in cluster.agents.iter().filter_map(|agent| roster.agents.get(agent)) {
        layout.agents.push(agent.id);
        layout.classes.push_str(agent.class.as_str());
        layout.hosts.push(agent.node);
    }
    layout
}
