//! Delays event planning during failover.
//!
//! Events reach agents through their coordinator and cluster lead. If one of those has failed and
//! is not yet replaced, its agents would miss an event even though they are healthy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_api::events::{PlanRequest, Recipient};
use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::types::{NodeId, Scope, SectorId, TimeMs};
use mesh30k_runtime::clock::monotonic;
use parking_lot::Mutex;

use super::handle::MeshHandle;
use crate::control::WhoLeads;

/// Maximum time to wait for a failover. With a round trip of 600 ms and an fsync of 1 s, an
/// election and the first new lease take about 10 s.
const FAILOVER_MS: u64 = 12_000;
/// Time for a new cluster lead to measure its agents' clock offsets. The lead needs them to
/// schedule work for an event's target time.
const SETTLE: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time that a disconnected node gets to show that it is back. It is shorter than a dial timeout,
/// so that the event is not delayed for long.
const ASK_TIME: Duration = Duration::from_millis(500);
/// Inverse of the tolerated fraction of orphaned agents (1 %). An agent is orphaned if it has no
/// coordinator or cluster lead. An event is delayed only above this fraction.
const NEGLIGIBLE: usize = 100;

/// Nodes that recently lost their last connection to this node. Clones share the same state.
#[derive(Clone, Default)]
pub(super) struct Departures(Arc<Mutex<BTreeMap<NodeId, TimeMs>>>);

impl Departures {
    pub(super) fn note(&self, node: NodeId) {
        self.0.lock().insert(node, monotonic());
    }

    /// Returns the nodes that disconnected recently, but no later than `asked`. Later disconnects
    /// are ignored, so that constant churn cannot delay a request forever.
    fn recent(&self, asked: TimeMs) -> BTreeSet<NodeId> {
        let mut all = self.0.lock();
        let now = monotonic();
        all.retain(|_, at| now.since_ms(*at) < FAILOVER_MS);
        all.iter()
            .filter(|(_, at)| **at <= asked)
            .map(|(node, _)| *node)
            .collect()
    }
}

impl MeshHandle {
    /// Returns the coordinator of a sector, or the lead of a cluster.
    pub fn holder_of(&self, role_scope: Scope) -> Option<NodeId> {
        match role_scope {
            Scope::Sector(sector) => self
                .sectors()
                .coordinators()
                .find(sector)
                .map(|coordinator| coordinator.node),
            Scope::Cluster(cluster) => self.lead_of(cluster).map(|(node, _)| node),
            Scope::Global | Scope::Agent(_) => None,
        }
    }

    /// Waits until the live agents targeted by `plan` have a coordinator and a cluster lead.
    ///
    /// A plan with an explicit target time is never delayed.
    pub async fn await_failover(&self, plan: &PlanRequest) {
        let asked = monotonic();
        let mut was_held = false;
        while plan.at_us.or(plan.in_us).is_none()
            && self.has_orphans(plan, &self.departures.recent(asked)).await
        {
            was_held = true;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if was_held {
            tokio::time::sleep(SETTLE).await;
        }
    }

    async fn has_orphans(&self, plan: &PlanRequest, gone: &BTreeSet<NodeId>) -> bool {
        if gone.is_empty() {
            return false;
        }

        let roster = self.roster();
        // Names are not resolved yet, so a name may mean any agent.
        let ids: Option<BTreeSet<_>> = plan
            .to
            .iter()
            .map(|recipient| match recipient {
                Recipient::Id(id) => Some(*id),
                Recipient::Name { .. } => None,
            })
            .collect();
        let named = ids.filter(|ids| !ids.is_empty());

        // Find the roles that the disconnected nodes have left vacant.
        let mut sectors: BTreeSet<SectorId> = gone
            .iter()
            .flat_map(|node| roster.sectors_replicated_by(*node))
            .collect();
        sectors.retain(|sector| plan.sector.is_none_or(|only| only == *sector));
        let vacancies = join_all(
            sectors
                .into_iter()
                .map(|sector| self.vacancies(sector, gone)),
        )
        .await;
        let vacant: BTreeSet<Scope> = vacancies.into_iter().flatten().collect();

        let is_targeted = |agent: &&AgentRecord| {
            plan.sector.is_none_or(|only| only == agent.cluster.sector)
                && named.as_ref().is_none_or(|ids| ids.contains(&agent.id))
        };
        // A node that just disconnected may already have reconnected, in which case its agents are
        // live.
        let away: BTreeSet<NodeId> = gone
            .iter()
            .copied()
            .filter(|node| !self.transport().reaches(*node))
            .collect();
        let is_orphan = |agent: &&AgentRecord| {
            let roles = [
                Scope::Sector(agent.cluster.sector),
                Scope::Cluster(agent.cluster),
            ];
            !away.contains(&agent.node)
                && roles.iter().any(|role_scope| vacant.contains(role_scope))
        };

        let targeted = || roster.agents.values().filter(is_targeted);
        targeted().filter(is_orphan).count() * NEGLIGIBLE > targeted().count()
    }

    async fn vacancies(&self, sector: SectorId, gone: &BTreeSet<NodeId>) -> Vec<Scope> {
        self.sectors().fetcher().refresh_soon(sector);
        let clusters: Vec<Scope> = self
            .roster()
            .clusters_of(sector)
            .map(|it| Scope::Cluster(it.id))
            .collect();

        let mut by_holder: BTreeMap<Option<NodeId>, Vec<Scope>> = BTreeMap::new();
        for role_scope in clusters.into_iter().chain([Scope::Sector(sector)]) {
            by_holder
                .entry(self.holder_of(role_scope))
                .or_default()
                .push(role_scope);
        }

        let mut vacant = Vec::new();
        for (holder, roles) in by_holder {
            match holder {
                Some(node) if !gone.contains(&node) || self.is_back(node, sector).await => {}
                _ => vacant.extend(roles),
            }
        }
        vacant
    }

    /// Returns whether a node has resumed its role. A connection is not enough: a restarted node
    /// holds no role until it has synchronised its sector.
    async fn is_back(&self, node: NodeId, sector: SectorId) -> bool {
        let transport = self.transport();
        let mut limit = ASK_TIME;
        if transport.reaches(node) {
            limit += transport.round_trip_timeout(node);
        }
        let answer = tokio::time::timeout(limit, transport.ask(node, WhoLeads { sector })).await;
        matches!(answer, Ok(Ok(Some(claim))) if Some(claim.coordinator) == self.coordinator_of(sector))
    }
}
