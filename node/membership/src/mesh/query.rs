//! Registry queries: agent search, and statistics per cluster, per sector or for the whole mesh.

use mesh30k_api::mesh::{FoundRow, StatisticsRow};
use mesh30k_ledger::types::Skill;
use mesh30k_ledger::types::{AccountId, ClusterId, Scope};
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::registry::{Query, Record, Summary};

use super::handle::MeshHandle;
use super::status::word;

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
    pub async fn found(&self, query: &Query) -> Vec<FoundRow> {
        let (records, roster) = (self.find(query).await, self.roster());
        let owner = |record: &Record| roster.nodes.get(&record.host).map(|node| node.record.account);
        let (registry, now) = (self.registry(), self.now());
        let state = |record: &Record| registry.state(record.agent, now).unwrap_or(record.state);
        records.iter().filter_map(|record| Some(found_row(record, owner(record)?, state(record)))).collect()
    }

    /// Returns statistics for all known sectors, in tree order.
    pub async fn statistics(&self, by: StatisticsBy) -> Vec<StatisticsRow> {
        self.refresh().await;
        let (registry, now) = (self.registry(), self.now());
        match by {
            StatisticsBy::Mesh => vec![statistics_row(Scope::Global, &registry.summary(now))],
            StatisticsBy::Sector => registry
                .sectors()
                .map(|view| statistics_row(Scope::Sector(view.sector()), &view.summary(now)))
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
        state: word(state).to_owned(),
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
