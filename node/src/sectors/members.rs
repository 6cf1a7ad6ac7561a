//! What the ledger's roster says of a sector: registrations, who may lead, whose home lead is where. Pure.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_core::registry::{AgentRegistration, SectorView};
use mesh30k_core::time::TimeUs;
use mesh30k_ledger::types::{ClusterId, NodeId, SectorId};

use mesh30k_runtime::roster::Roster;

/// A host that was not heard of for so long at the end of a day was away that day: six hours.
const AWAY_AFTER_US: i64 = 6 * 3_600 * 1_000_000;

/// Hosts of each cluster of a sector with the number of their agents in it.
pub type ClusterHosts = BTreeMap<ClusterId, BTreeMap<NodeId, u32>>;

/// The agents of a sector as the ledger has them.
#[must_use]
pub fn registrations(roster: &Roster, sector: SectorId) -> Vec<AgentRegistration> {
    let here = roster.clusters_of(sector);
    let agents = here.flat_map(|cluster| &cluster.agents).filter_map(|agent| roster.agents.get(agent));
    agents
        .filter_map(|agent| {
            let host = roster.nodes.get(&agent.node)?;
            Some(AgentRegistration {
                agent: agent.id,
                class: agent.class,
                host: agent.node,
                cluster: agent.cluster,
                capabilities: agent.capabilities,
                region: host.record.region,
            })
        })
        .collect()
}

/// Who may lead the clusters of a sector: their hosts, and beside them the sector's nodes and voters; all only if they can be dialled.
#[must_use]
pub(super) fn candidates(roster: &Roster, sector: SectorId) -> (ClusterHosts, BTreeSet<NodeId>) {
    let mut clusters = ClusterHosts::new();
    for registration in registrations(roster, sector) {
        let agents = clusters.entry(registration.cluster).or_default().entry(registration.host).or_insert(0);
        *agents = agents.saturating_add(1);
    }
    clusters.values_mut().for_each(|hosts| hosts.retain(|host, _| roster.is_reachable(*host)));
    let record = roster.sectors.get(&sector);
    let others = record.into_iter().flat_map(|record| record.nodes.iter().chain(&record.voters)).copied();
    (clusters, others.filter(|node| roster.is_reachable(*node)).collect())
}

/// The cluster whose lead is the home lead of `host` in `sector`: that of its first agent there.
#[must_use]
pub fn home_cluster(roster: &Roster, host: NodeId, sector: SectorId) -> Option<ClusterId> {
    roster.hosted_by(host).map(|agent| agent.cluster).find(|cluster| cluster.sector == sector)
}

/// The hosts whose home cluster is `cluster`.
#[must_use]
pub fn home_hosts(roster: &Roster, cluster: ClusterId) -> BTreeSet<NodeId> {
    let agents = roster.clusters.get(&cluster).map(|record| record.agents.as_slice()).unwrap_or_default();
    let hosts: BTreeSet<NodeId> =
        agents.iter().filter_map(|agent| roster.agents.get(agent)).map(|agent| agent.node).collect();
    hosts.into_iter().filter(|host| home_cluster(roster, *host, cluster.sector) == Some(cluster)).collect()
}

/// The nodes of a sector that its group has not heard of for [`AWAY_AFTER_US`]: what its voters tell the ledger once a day.
#[must_use]
pub fn away(roster: &Roster, view: &SectorView, now: TimeUs) -> BTreeSet<NodeId> {
    let is_there = |node: &NodeId| {
        let heard = view.host(*node).map(|heartbeat| heartbeat.last_heartbeat.wall);
        heard.is_some_and(|heard| now.since_us(heard) < AWAY_AFTER_US)
    };
    let nodes = roster.sectors.get(&view.sector()).map(|record| record.nodes.as_slice()).unwrap_or_default();
    nodes.iter().filter(|node| !is_there(node)).copied().collect()
}

/// The voters of a sector's group.
#[must_use]
pub fn voters(roster: &Roster, sector: SectorId) -> &[NodeId] {
    roster.sectors.get(&sector).map(|record| record.voters.as_slice()).unwrap_or_default()
}

/// Whether some node of a sector does not vote in it: then news of it must go out by gossip.
#[must_use]
pub(super) fn has_followers(roster: &Roster, sector: SectorId) -> bool {
    let record = roster.sectors.get(&sector);
    record.is_some_and(|record| record.nodes.iter().any(|node| !record.voters.contains(node)))
}
