//! Registry queries: agent search, and statistics per cluster, per sector or for the whole mesh.

use std::collections::BTreeMap;

use mesh30k_api::mesh::{FoundRow, StatisticsRow};
use mesh30k_ledger::types::Skill;
use mesh30k_ledger::types::{AccountId, ClusterId, Scope};
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::registry::{Breadth, Query, Record, RegistryView, Search, Summary};

use super::handle::MeshHandle;
use super::status::state_name;

/// The grouping level for statistics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatisticsBy {
    /// One row for the whole mesh.
    Mesh,
    /// One row per sector.
    Sector,
    /// One row per cluster.
    Cluster,
}

impl MeshHandle {
    /// Returns the agents that match `query`, best first.
    ///
    /// In a large mesh, these are the best of the first sectors that have `query.n` matches.
    pub async fn found(&self, query: &Query) -> Vec<FoundRow> {
        self.found_where(query, |_| true).await
    }

    /// Like [`Self::found`], but only agents that pass `accept` match and count towards `query.n`.
    pub async fn found_where(
        &self,
        query: &Query,
        accept: impl Fn(&Record) -> bool + Send + Sync,
    ) -> Vec<FoundRow> {
        let search = Search {
            query: query.clone(),
            ..Search::default()
        };
        let suffices = |registry: &RegistryView| {
            registry.find_where(query, self.now(), &accept).len() >= query.n
        };
        let registry = self.search(&search, &mut Breadth::Narrow, suffices).await;

        let roster = self.roster();
        let now = self.now();
        let owner = |record: &Record| {
            roster
                .nodes
                .get(&record.host)
                .map(|node| node.record.account)
        };
        let state = |record: &Record| registry.state(record.agent, now).unwrap_or(record.state);
        let records = registry.find_where(query, now, &accept);
        records
            .iter()
            .filter_map(|record| Some(found_row(record, owner(record)?, state(record))))
            .collect()
    }

    /// Returns statistics for all known sectors, in tree order.
    ///
    /// In a large mesh, the rows of the mesh and its sectors come from summaries, so they lag by up
    /// to one summary interval. Only sectors without a summary are fetched. Rows by cluster fetch
    /// every sector.
    pub async fn statistics(&self, by: StatisticsBy) -> Vec<StatisticsRow> {
        let is_exact = self.is_small() || by == StatisticsBy::Cluster;
        let mut totals = if is_exact {
            BTreeMap::new()
        } else {
            Box::pin(self.sectors().search().totals()).await
        };
        self.refresh(|sector| !totals.contains_key(&sector)).await;

        let registry = self.registry();
        let roster = self.roster();
        let now = self.now();
        totals.retain(|sector, _| roster.sectors.contains_key(sector));
        for view in registry.sectors() {
            totals
                .entry(view.sector())
                .or_insert_with(|| view.summary(now));
        }

        match by {
            StatisticsBy::Mesh => {
                let mut sum = Summary::default();
                for total in totals.values() {
                    sum.merge(total);
                }
                vec![statistics_row(Scope::Global, &sum)]
            }
            StatisticsBy::Sector => totals
                .iter()
                .map(|(sector, total)| statistics_row(Scope::Sector(*sector), total))
                .collect(),
            StatisticsBy::Cluster => registry
                .sectors()
                .flat_map(|view| {
                    let sector = view.sector();
                    let cluster = move |index| Scope::Cluster(ClusterId { sector, index });
                    view.cluster_summaries(now)
                        .into_iter()
                        .map(move |(index, summary)| statistics_row(cluster(index), &summary))
                })
                .collect(),
        }
    }
}

fn found_row(record: &Record, owner: AccountId, state: AgentState) -> FoundRow {
    FoundRow {
        agent: record.agent,
        name: record.name,
        owner,
        class: record.class,
        host: record.host,
        cluster: record.cluster,
        capabilities: record.capabilities.names().map(str::to_owned).collect(),
        skill: Skill::of(record.capabilities),
        state: state_name(state).to_owned(),
        score: record.score,
        z_us: record.z_us,
        reliability_ppm: record.reliability_ppm,
        drift_ppm: record.drift_ppm,
        price_uftns: record.price_uftns,
        region: record.region,
        energy: record.energy,
    }
}

fn statistics_row(scope: Scope, summary: &Summary) -> StatisticsRow {
    StatisticsRow {
        scope,
        agents: summary.agents,
        active: summary.active,
        degraded: summary.degraded,
        offline: summary.offline,
        quarantined: summary.quarantined,
        frozen: summary.frozen,
        mean_score: summary.mean_score(),
        z_p50_us: summary.z_p50_us(),
        z_p95_us: summary.z_p95_us(),
        fastest: summary.fastest,
        slowest: summary.slowest,
        most_reliable: summary.most_reliable,
        least_reliable: summary.least_reliable,
    }
}
