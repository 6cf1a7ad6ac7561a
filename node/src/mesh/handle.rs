//! One handle to the mesh for the other parts of the node.

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_api::mesh::HistoryAnswer;
use mesh30k_core::lead::{LeaseError, Tenure};
use mesh30k_core::placement::{CarbonTable, Choice, PlacementError, PlacementRequest, place, place_around};
use mesh30k_core::registry::{GoneHost, Query, Record, RegistryView, Resolution};
use mesh30k_core::time::TimeUs;
use mesh30k_ledger::types::{AgentId, ClusterId, NodeId, SectorId, SpanMs};
use mesh30k_runtime::roster::Roster;
use tokio::sync::watch;

use super::clock::MeshClock;
use super::freeze::FreezeHandle;
use super::post::Postbox;
use super::succession::Departures;
use super::trends::SharedTrends;

use crate::health::HealthHandle;
use crate::journal::Journal;
use crate::sectors::{Coordinator, SectorHandle};

/// The mesh as seen from this node. Clones are the same.
#[derive(Clone)]
pub struct MeshHandle {
    post: Postbox,
    sectors: SectorHandle,
    freezes: FreezeHandle,
    trends: SharedTrends,
    pub(super) departures: Departures,
}

impl MeshHandle {
    pub(super) fn new(post: Postbox, sectors: SectorHandle, freezes: FreezeHandle, trends: SharedTrends) -> Self {
        Self { post, sectors, freezes, trends, departures: Departures::default() }
    }

    /// The past of an agent; known at the voters of its sector, once they have looked.
    #[must_use]
    pub fn agent_history(&self, agent: AgentId, resolution: Resolution) -> Option<HistoryAnswer> {
        self.trends.agent(agent, resolution, self.now())
    }

    /// The past of a sector: medians, and 95th percentiles as the worst; known at its voters.
    #[must_use]
    pub fn sector_history(&self, sector: SectorId, resolution: Resolution) -> Option<HistoryAnswer> {
        self.trends.sector(sector, resolution, self.now())
    }

    #[must_use]
    pub fn me(&self) -> NodeId {
        self.post.me()
    }

    /// Mesh time now. Never waits.
    #[must_use]
    pub fn now(&self) -> TimeUs {
        self.post.now()
    }

    #[must_use]
    pub fn clock(&self) -> &MeshClock {
        self.post.clock()
    }

    /// Nodes, agents and sectors as the ledger has them.
    #[must_use]
    pub fn roster(&self) -> Arc<Roster> {
        self.post.roster().load()
    }

    /// Envelopes and lane "control".
    #[must_use]
    pub const fn post(&self) -> &Postbox {
        &self.post
    }

    /// The mode and the breakers.
    #[must_use]
    pub fn health(&self) -> &HealthHandle {
        self.sectors.health()
    }

    /// What changed its state, and why.
    #[must_use]
    pub fn journal(&self) -> &Journal {
        self.post.journal()
    }

    /// The sectors as this node knows them.
    #[must_use]
    pub const fn sectors(&self) -> &SectorHandle {
        &self.sectors
    }

    /// What is frozen.
    #[must_use]
    pub const fn freezes(&self) -> &FreezeHandle {
        &self.freezes
    }

    /// Who coordinates a sector, and in which term, as far as this node has heard.
    #[must_use]
    pub fn coordinator_of(&self, sector: SectorId) -> Option<Coordinator> {
        self.sectors.coordinator_of(sector)
    }

    /// Who may act for a cluster now. Known for the sectors this node keeps (its own and those it votes in).
    #[must_use]
    pub fn lead_of(&self, cluster: ClusterId) -> Option<(NodeId, Tenure)> {
        self.sectors.lead_of(cluster, self.now())
    }

    /// The clusters this node leads now, with the right under which it does.
    #[must_use]
    pub fn led(&self) -> BTreeMap<ClusterId, Tenure> {
        self.sectors.led_by(self.me(), self.now())
    }

    /// Judges a node that acts for a cluster under `tenure` now.
    ///
    /// # Errors
    /// [`LeaseError`] when the claim is stale or not held now.
    pub fn check_tenure(&self, cluster: ClusterId, node: NodeId, tenure: Tenure) -> Result<(), LeaseError> {
        self.sectors.check_tenure(cluster, node, tenure, self.now())
    }

    /// Told of changes of topology, leases and leadership.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.sectors.changes()
    }

    /// The registry of all sectors known here, as it is; see [`Self::refresh`].
    #[must_use]
    pub fn registry(&self) -> Arc<RegistryView> {
        self.sectors.registry()
    }

    /// Brings sectors that this node does not keep up to date, as far as their voters answer within seconds.
    pub async fn refresh(&self) {
        self.sectors.refresh_all().await;
    }

    /// The best agents for something, in the whole mesh.
    pub async fn find(&self, query: &Query) -> Vec<Arc<Record>> {
        self.refresh().await;
        self.registry().find(query, self.now())
    }

    /// Chooses agents for the parts of a task, by the registry, the freezes and the breakers as known here now.
    ///
    /// # Errors
    /// [`PlacementError`] when nobody fits.
    pub async fn place(&self, request: &PlacementRequest, carbon: &CarbonTable) -> Result<Vec<Choice>, PlacementError> {
        self.refresh().await;
        let (registry, freezes, now) = (self.registry(), self.freezes.view(), self.now());
        let plain = |request: &_| place(&registry, freezes.active(), carbon, request, now);
        place_around(&registry, (&self.health().view(), getrandom::u64().unwrap_or(0)), request, plain)
    }

    /// Whether a breaker keeps all work from an agent, also that of a trial.
    #[must_use]
    pub fn is_isolated(&self, agent: AgentId) -> bool {
        self.roster().agents.get(&agent).is_some_and(|agent| self.health().view().isolation(agent.cluster).is_some())
    }

    /// What this node lacks to be a part of the mesh, one sentence each; empty when nothing.
    #[must_use]
    pub fn not_ready(&self) -> Vec<String> {
        let (me, roster, kept) = (self.me(), self.roster(), self.sectors.kept());
        let mut missing = Vec::new();
        if !self.clock().is_synced() {
            missing.push("mesh time is not known yet".to_owned());
        }
        if roster.hosted_by(me).next().is_some() && kept.is_empty() {
            missing.push("this node has no sector yet".to_owned());
        }
        for sector in kept {
            let is_hosted = roster.hosted_by(me).any(|agent| agent.cluster.sector == sector);
            if is_hosted && self.sectors.committed(sector, me) == 0 {
                missing.push(format!("sector {sector} has not recorded this host's agents yet"));
            }
        }
        if let Some(sector) = roster.voted_by(me).find(|sector| self.sectors.seat(*sector).is_none()) {
            missing.push(format!("this node's voter of sector {sector} does not run yet"));
        }
        missing
    }

    /// What the sectors that this node keeps lack, one sentence each. A newcomer waits for it; whoever was ready before goes on.
    #[must_use]
    pub fn unformed(&self) -> Vec<String> {
        let (now, roster) = (self.now(), self.roster());
        let lack = |sector: SectorId| {
            if self.coordinator_of(sector).is_none() {
                return Some(format!("sector {sector} has no coordinator yet"));
            }
            let clusters = roster.clusters_of(sector);
            let leaderless = clusters.filter(|cluster| self.sectors.lead_of(cluster.id, now).is_none()).count();
            (leaderless > 0).then(|| format!("sector {sector}: {leaderless} clusters have no lead now"))
        };
        self.sectors.kept().into_iter().filter_map(lack).collect()
    }

    /// Hosts that are gone from the sectors this node keeps, one sentence a sector.
    #[must_use]
    pub fn gone(&self) -> Vec<String> {
        let now = self.now();
        let of = |sector| gone_sentence(sector, &self.sectors.gone(sector, now), now);
        self.sectors.kept().into_iter().filter_map(of).collect()
    }
}

/// Hosts named in one sentence, at most.
const NAMED_MAX: usize = 4;

fn gone_sentence(sector: SectorId, gone: &[GoneHost], now: TimeUs) -> Option<String> {
    let word = |host: &GoneHost| {
        let ms = u64::try_from(now.since_us(host.last_heartbeat) / 1_000).unwrap_or(0);
        format!("node {} for {}", host.host, SpanMs(ms))
    };
    let agents: u32 = gone.iter().map(|host| host.agents).fold(0, u32::saturating_add);
    let named: Vec<String> = gone.iter().take(NAMED_MAX).map(word).collect();
    let more = match gone.len().saturating_sub(named.len()) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let said = || format!("sector {sector}: {agents} agents are gone with their hosts, {}{more}", named.join(", "));
    (!gone.is_empty()).then(said)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_gone_is_named_up_to_four() {
        let now = TimeUs(1_000_000_000_000);
        let host = |id: u64| GoneHost { host: NodeId(id), agents: 5, last_heartbeat: now.plus_us(-90_000_000) };
        assert_eq!(gone_sentence(SectorId(0), &[], now), None);
        assert_eq!(
            gone_sentence(SectorId(0), &[host(3)], now).unwrap(),
            "sector 0: 5 agents are gone with their hosts, node 3 for 1 min 30 s"
        );
        let many: Vec<GoneHost> = (1..=7).map(host).collect();
        assert!(gone_sentence(SectorId(0), &many, now).unwrap().ends_with("node 4 for 1 min 30 s and 3 more"));
    }
}
