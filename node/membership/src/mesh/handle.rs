//! The handle through which other services access the mesh.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::mesh::HistoryAnswer;
use mesh30k_ledger::types::{AgentId, ClusterId, NodeId, SectorId, SpanMs};
use mesh30k_membership_core::lead::{LeaseError, Tenure};
use mesh30k_membership_core::registry::{
    Breadth, FEW_SECTORS, GoneHost, RegistryView, Resolution, Search,
};
use mesh30k_runtime::roster::Roster;
use mesh30k_types::time::TimeUs;
use tokio::sync::watch;

use super::failover::Departures;
use super::freeze::FreezeHandle;
use super::member_reports::MemberReports;
use super::trends::SharedTrends;
use crate::control::{Coordinator, MeshClock, MeshTransport};
use crate::event_log::EventLog;
use crate::health::HealthHandle;
use crate::sectors::SectorHandle;

/// A mesh with more nodes than this counts as large, even if it has few sectors. Fetching a sector
/// costs a signature check per host.
const FEW_NODES: usize = 128;
/// How long a private mesh waits for a fresh registry, before it uses its last copy.
const REGISTRY_WAIT: Duration = Duration::from_secs(2);

/// A handle to this node's view of the mesh. Clones share the same state.
#[derive(Clone)]
pub struct MeshHandle {
    transport: MeshTransport,
    sectors: SectorHandle,
    freezes: FreezeHandle,
    trends: SharedTrends,
    pub(super) departures: Departures,
    member_reports: Arc<MemberReports>,
}

impl MeshHandle {
    pub(super) fn new(
        transport: MeshTransport,
        sectors: SectorHandle,
        freezes: FreezeHandle,
        trends: SharedTrends,
    ) -> Self {
        Self {
            transport,
            sectors,
            freezes,
            trends,
            departures: Departures::default(),
            member_reports: Arc::default(),
        }
    }

    /// Returns an agent's impedance history. Only the voters of the agent's sector record it, so
    /// other nodes return `None`.
    pub fn agent_history(&self, agent: AgentId, resolution: Resolution) -> Option<HistoryAnswer> {
        self.trends.agent(agent, resolution, self.now())
    }

    /// Returns a sector's impedance history: the median and 95th percentile over its agents. Only
    /// the sector's voters record it, so other nodes return `None`.
    pub fn sector_history(
        &self,
        sector: SectorId,
        resolution: Resolution,
    ) -> Option<HistoryAnswer> {
        self.trends.sector(sector, resolution, self.now())
    }

    pub fn me(&self) -> NodeId {
        self.transport.me()
    }

    /// Returns the current mesh time without blocking.
    pub fn now(&self) -> TimeUs {
        self.transport.now()
    }

    pub fn clock(&self) -> &MeshClock {
        self.transport.clock()
    }

    /// Returns the nodes, agents and sectors recorded on the ledger.
    pub fn roster(&self) -> Arc<Roster> {
        self.transport.roster().load()
    }

    /// Returns the client that encodes envelopes and sends messages on the "control" lane.
    pub const fn transport(&self) -> &MeshTransport {
        &self.transport
    }

    /// Returns the handle for the operating mode and circuit breakers.
    pub fn health(&self) -> &HealthHandle {
        self.sectors.health()
    }

    /// Returns the node's event log.
    pub fn journal(&self) -> &EventLog {
        self.transport.journal()
    }

    /// Returns the handle for sector state.
    pub const fn sectors(&self) -> &SectorHandle {
        &self.sectors
    }

    /// Returns the handle for freezes.
    pub const fn freezes(&self) -> &FreezeHandle {
        &self.freezes
    }

    /// Returns a sector's last known coordinator and its term.
    pub fn coordinator_of(&self, sector: SectorId) -> Option<Coordinator> {
        self.sectors.coordinators().get(sector)
    }

    /// Returns the current lead of a cluster.
    ///
    /// It is known only for this node's own sectors, including those in which it votes.
    pub fn lead_of(&self, cluster: ClusterId) -> Option<(NodeId, Tenure)> {
        self.sectors.leases().lead_of(cluster, self.now())
    }

    /// Checks that `node` currently leads `cluster` under `tenure`.
    ///
    /// # Errors
    /// Returns [`LeaseError`] if the tenure is stale or not currently held.
    pub fn check_tenure(
        &self,
        cluster: ClusterId,
        node: NodeId,
        tenure: Tenure,
    ) -> Result<(), LeaseError> {
        self.sectors
            .leases()
            .check_tenure(cluster, node, tenure, self.now())
    }

    /// Subscribes to changes of topology, leases and leadership.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.sectors.changes().subscribe()
    }

    /// Returns the cached registry of all known sectors. Call [`Self::refresh`] to update it first.
    pub fn registry(&self) -> Arc<RegistryView> {
        self.sectors.registry().snapshot()
    }

    /// Refreshes the `wanted` sectors that this node does not replicate, 16 at a time. Sectors
    /// whose voters do not respond within a few seconds stay stale.
    ///
    /// This fetches whole sectors. To find agents, use [`Self::search`].
    pub async fn refresh(&self, wanted: impl Fn(SectorId) -> bool) {
        self.sectors.fetcher().refresh_where(wanted).await;
    }

    /// Returns whether the mesh is private, or so small that every query can fetch all sectors.
    pub fn is_small(&self) -> bool {
        let roster = self.roster();
        roster.sectors.len() <= FEW_SECTORS && roster.nodes.len() <= FEW_NODES
            || self.transport.roster().role_of(self.me()).is_none()
    }

    /// Returns a registry with agents that match `search`. It may contain other agents too.
    ///
    /// The search starts at `breadth` and widens until the registry `suffices` or the whole mesh is
    /// covered. `breadth` is set to the last step. A small mesh is always covered completely.
    /// Results are up to 2 s old, or up to 15 s if they have thousands of hosts.
    pub async fn search(
        &self,
        search: &Search,
        breadth: &mut Breadth,
        suffices: impl Fn(&RegistryView) -> bool,
    ) -> Arc<RegistryView> {
        if self.is_small() {
            *breadth = Breadth::Exhaustive;
            self.refresh(|_| true).await;
            return self.registry();
        }
        loop {
            let registry = self.sectors.search().find(search, *breadth).await;
            match breadth.wider() {
                Some(wider) if !suffices(&registry) => *breadth = wider,
                _ => return registry,
            }
        }
    }

    /// Like [`Self::search`], for placing tasks and model calls. In a private mesh, this works
    /// without a quorum: the result also has the agents of reachable members whose heartbeats are
    /// not committed.
    pub async fn find_hosts(
        &self,
        search: &Search,
        breadth: &mut Breadth,
        suffices: impl Fn(&RegistryView) -> bool,
    ) -> Arc<RegistryView> {
        let fresh = Box::pin(self.search(search, breadth, suffices));
        if !self.roster().kind.is_membership_closed() {
            return fresh.await;
        }

        let registry = tokio::time::timeout(REGISTRY_WAIT, fresh)
            .await
            .unwrap_or_else(|_| self.registry());
        self.member_reports
            .complete(&self.transport, registry)
            .await
    }

    /// Returns the reasons why this node is not ready, one sentence each. The list is empty if the
    /// node is ready.
    pub fn not_ready(&self) -> Vec<String> {
        let me = self.me();
        let roster = self.roster();
        let own = self.sectors.registry().own();

        let mut missing = Vec::new();
        if !self.clock().is_synced() {
            missing.push("the clock is not synchronised with mesh time yet".to_owned());
        }
        if roster.hosted_by(me).next().is_some() && own.is_empty() {
            missing.push("this node has no sector yet".to_owned());
        }

        for sector in own {
            let is_hosted = roster
                .hosted_by(me)
                .any(|agent| agent.cluster.sector == sector);
            if is_hosted && self.sectors.registry().committed(sector, me) == 0 {
                missing.push(format!(
                    "sector {sector} has not recorded this host's agents yet"
                ));
            }
        }

        if let Some(sector) = roster
            .sectors_voted_in_by(me)
            .find(|sector| self.sectors.voter_groups().state(*sector).is_none())
        {
            missing.push(format!(
                "this node's voter for sector {sector} has not started yet"
            ));
        }
        missing
    }

    /// Describes each of this node's own sectors that lacks a coordinator or a cluster lead.
    ///
    /// A joining node is not ready until this list is empty. A node that is already ready stays
    /// ready.
    pub fn unformed(&self) -> Vec<String> {
        let now = self.now();
        let roster = self.roster();

        let mut unformed = Vec::new();
        for sector in self.sectors.registry().own() {
            if self.coordinator_of(sector).is_none() {
                unformed.push(format!("sector {sector} has no coordinator yet"));
                continue;
            }

            let leaderless = roster
                .clusters_of(sector)
                .filter(|cluster| self.sectors.leases().lead_of(cluster.id, now).is_none())
                .count();
            if leaderless > 0 {
                unformed.push(format!(
                    "sector {sector}: {leaderless} clusters currently have no lead"
                ));
            }
        }
        unformed
    }

    /// Describes the offline hosts in this node's own sectors, one sentence per sector. It omits
    /// volunteers.
    pub fn gone(&self) -> Vec<String> {
        let now = self.now();
        let describe_sector = |sector| {
            let mut gone = self.sectors.registry().gone(sector, now);
            gone.retain(|gone| !self.transport.roster().may_be_absent(gone.host));
            offline_hosts_message(sector, &gone, now)
        };
        self.sectors
            .registry()
            .own()
            .into_iter()
            .filter_map(describe_sector)
            .collect()
    }
}

/// Maximum number of hosts named per sentence.
const NAMED_MAX: usize = 4;

fn offline_hosts_message(sector: SectorId, gone: &[GoneHost], now: TimeUs) -> Option<String> {
    if gone.is_empty() {
        return None;
    }

    let describe_host = |host: &GoneHost| {
        let ms = u64::try_from(now.since_us(host.last_heartbeat) / 1_000).unwrap_or(0);
        format!("node {} for {}", host.host, SpanMs(ms))
    };
    let agents: u32 = gone
        .iter()
        .map(|host| host.agents)
        .fold(0, u32::saturating_add);
    let named: Vec<String> = gone.iter().take(NAMED_MAX).map(describe_host).collect();
    let more = match gone.len().saturating_sub(named.len()) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };

    Some(format!(
        "sector {sector}: {agents} agents are on offline hosts: {}{more}",
        named.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offline_message_names_at_most_four_hosts() {
        let now = TimeUs(1_000_000_000_000);
        let host = |id: u64| GoneHost {
            host: NodeId(id),
            agents: 5,
            last_heartbeat: now.plus_us(-90_000_000),
        };
        assert_eq!(offline_hosts_message(SectorId(0), &[], now), None);
        assert_eq!(
            offline_hosts_message(SectorId(0), &[host(3)], now).unwrap(),
            "sector 0: 5 agents are on offline hosts: node 3 for 1 min 30 s"
        );
        let many: Vec<GoneHost> = (1..=7).map(host).collect();
        assert!(
            offline_hosts_message(SectorId(0), &many, now)
                .unwrap()
                .ends_with("node 4 for 1 min 30 s and 3 more")
        );
    }
}
