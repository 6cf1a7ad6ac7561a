//! The seconds between the death of a coordinator or a lead and its successor, in which the living below it would miss an event.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use mesh30k_api::events::PlanRequest;
use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::types::{NodeId, Scope, SectorId, TimeMs};
use mesh30k_runtime::clock::monotonic;

use super::handle::MeshHandle;
use crate::sectors::{ControlAnswer, ControlRequest};

/// An office that is not filled so long after its holder went will not be soon: longer than a lease, and than an election.
const SUCCESSION_MS: u64 = 8_000;
/// A new lead can tell its agents when T is only after its first exchanges with their clocks.
const SETTLE: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(100);
const ASK_TIMEOUT: Duration = Duration::from_millis(500);
/// Nobody waits for less than one agent in so many.
const NEGLIGIBLE: usize = 100;

/// Nodes whose last connection broke a moment ago. Clones are the same.
#[derive(Clone, Default)]
pub(super) struct Departures(Arc<Mutex<BTreeMap<NodeId, TimeMs>>>);

impl Departures {
    pub(super) fn note(&self, node: NodeId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(node, monotonic());
    }

    /// Those that are recent now, and were so at `asked`: a mesh in which somebody always goes holds nobody up for ever.
    fn recent(&self, asked: TimeMs) -> BTreeSet<NodeId> {
        let (mut all, now) = (self.0.lock().unwrap_or_else(PoisonError::into_inner), monotonic());
        all.retain(|_, at| now.since_ms(*at) < SUCCESSION_MS);
        all.iter().filter(|(_, at)| **at <= asked).map(|(node, _)| *node).collect()
    }
}

impl MeshHandle {
    /// The coordinator of a sector, or the lead of a cluster.
    pub(crate) fn holder_of(&self, office: Scope) -> Option<NodeId> {
        match office {
            Scope::Sector(sector) => self.sectors().find_coordinator(sector).map(|coordinator| coordinator.node),
            Scope::Cluster(cluster) => self.lead_of(cluster).map(|(node, _)| node),
            Scope::Global | Scope::Agent(_) => None,
        }
    }

    /// Holds a plan back while agents that it means live and have nobody above them. One that names its T is never held.
    pub(crate) async fn await_successors(&self, plan: &PlanRequest) {
        let (asked, mut was_held) = (monotonic(), false);
        while plan.at_us.or(plan.in_us).is_none() && self.has_orphans(plan, &self.departures.recent(asked)).await {
            was_held = true;
            tokio::time::sleep(LOOK_EVERY).await;
        }
        if was_held {
            tokio::time::sleep(SETTLE).await;
        }
    }

    async fn has_orphans(&self, plan: &PlanRequest, gone: &BTreeSet<NodeId>) -> bool {
        if gone.is_empty() {
            return false;
        }
        let (roster, named) = (self.roster(), BTreeSet::from_iter(&plan.agents));
        let mut sectors: BTreeSet<SectorId> = gone.iter().flat_map(|node| roster.kept_by(*node)).collect();
        sectors.retain(|sector| plan.sector.is_none_or(|only| only == *sector));
        let vacancies = join_all(sectors.into_iter().map(|sector| self.vacancies(sector, gone))).await;
        let vacant: BTreeSet<Scope> = vacancies.into_iter().flatten().collect();
        let is_meant = |it: &&AgentRecord| {
            plan.sector.is_none_or(|only| only == it.cluster.sector) && (named.is_empty() || named.contains(&it.id))
        };
        // Who went a moment ago may be back already, and its agents with it.
        let away: BTreeSet<NodeId> = gone.iter().copied().filter(|node| !self.post().reaches(*node)).collect();
        let is_orphan = |it: &&AgentRecord| {
            let offices = [Scope::Sector(it.cluster.sector), Scope::Cluster(it.cluster)];
            !away.contains(&it.node) && offices.iter().any(|office| vacant.contains(office))
        };
        let meant = || roster.agents.values().filter(is_meant);
        meant().filter(is_orphan).count() * NEGLIGIBLE > meant().count()
    }

    async fn vacancies(&self, sector: SectorId, gone: &BTreeSet<NodeId>) -> Vec<Scope> {
        self.sectors().refresh_soon(sector);
        let clusters: Vec<Scope> = self.roster().clusters_of(sector).map(|it| Scope::Cluster(it.id)).collect();
        let mut by_holder: BTreeMap<Option<NodeId>, Vec<Scope>> = BTreeMap::new();
        for office in clusters.into_iter().chain([Scope::Sector(sector)]) {
            by_holder.entry(self.holder_of(office)).or_default().push(office);
        }
        let mut vacant = Vec::new();
        for (holder, offices) in by_holder {
            match holder {
                Some(node) if !gone.contains(&node) || self.is_back(node, sector).await => {}
                _ => vacant.extend(offices),
            }
        }
        vacant
    }

    /// Connected is not enough: a node that was started again holds no office until it has heard of its sector.
    async fn is_back(&self, node: NodeId, sector: SectorId) -> bool {
        let answer = self.post().ask(node, ControlRequest::WhoLeads(sector), ASK_TIMEOUT).await;
        matches!(answer, Ok(ControlAnswer::Leads(said @ Some(_))) if said == self.coordinator_of(sector))
    }
}
