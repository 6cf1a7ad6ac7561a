//! `/v1/mesh`: sectors, clusters and agents, and what the impedance registry knows of them.

use mesh30k_core::attached::{AgentName, Skill};
use mesh30k_core::registry::{Bottleneck, EnergySource, Extreme};
use mesh30k_ledger::types::{AgentClass, AgentId, ClusterId, NodeId, Region, Scope, SectorId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::freezes::FreezeRow;

/// `GET /v1/mesh/tree`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct MeshTree {
    /// Sectors in order of their id.
    pub sectors: Vec<SectorRow>,
    /// What stands still.
    #[serde(default)]
    pub freezes: Vec<FreezeRow>,
}

/// One sector of the tree.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SectorRow {
    pub sector: SectorId,
    /// Voters of its Raft group.
    pub voters: Vec<NodeId>,
    /// Its coordinator (the group's leader), when known.
    pub coordinator: Option<NodeId>,
    /// Raft term of that leadership.
    pub term: u64,
    /// Agents placed in it by the ledger.
    pub agents: usize,
    /// Agents its registry calls active.
    pub active: usize,
    pub clusters: Vec<ClusterRow>,
}

/// One cluster of the tree.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ClusterRow {
    pub cluster: ClusterId,
    /// Node that leads it under a lease.
    pub lead: Option<NodeId>,
    /// Node named to take over.
    pub deputy: Option<NodeId>,
    /// Agents in it.
    pub agents: usize,
}

/// `GET /v1/mesh/layout`: which agent is where. It changes only when agents, hosts or clusters come and go.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MeshLayout {
    /// Another layout has another version.
    pub version: String,
    /// In order of their id.
    pub sectors: Vec<SectorLayout>,
}

/// One sector of the layout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SectorLayout {
    pub sector: SectorId,
    pub clusters: Vec<ClusterLayout>,
}

/// One cluster of the layout. The three lists are equally long.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterLayout {
    pub cluster: ClusterId,
    pub agents: Vec<AgentId>,
    /// A letter for the class of each.
    pub classes: String,
    /// The node that hosts each.
    pub hosts: Vec<NodeId>,
}

/// One row of `GET /v1/mesh/agents`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AgentRow {
    pub agent: AgentId,
    pub class: AgentClass,
    /// The node that hosts it.
    pub host: NodeId,
    /// Where it is placed.
    pub cluster: ClusterId,
    /// Impedance score, 0 (instant) to 1000; none before its first report.
    pub score: Option<u32>,
    /// Median one-way delay in microseconds, as last reported.
    pub one_way_us_p50: Option<u64>,
    /// Median processing time in microseconds, as last reported.
    pub processing_us_p50: Option<u64>,
    /// State in the registry's words.
    pub state: String,
    /// True when a freeze covers it.
    pub frozen: bool,
}

/// One row of `GET /v1/mesh/find`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FoundRow {
    pub agent: AgentId,
    /// What its owner calls it, if it is attached.
    pub name: Option<AgentName>,
    pub class: AgentClass,
    pub host: NodeId,
    /// Where it is placed.
    pub cluster: ClusterId,
    /// What it can do.
    pub capabilities: Vec<String>,
    /// Impedance score, 0 (instant) to 1000.
    pub score: u16,
    /// Its impedance, microseconds.
    pub z_us: u64,
    /// Share of successes in the last hour, parts per million.
    pub reliability_ppm: u32,
    /// How much its impedance changes from report to report, parts per million.
    pub drift_ppm: u32,
    /// Price of a unit of its work, micro-FTNS.
    pub price_uftns: u64,
    /// Where its host is.
    pub region: Region,
    /// What feeds it.
    pub energy: EnergySource,
}

impl FoundRow {
    /// Of an attached agent, which has one.
    #[must_use]
    pub fn skill(&self) -> Option<Skill> {
        self.capabilities.iter().find_map(|word| word.parse().ok())
    }
}

/// One row of `GET /v1/mesh/statistics`: a cluster, a sector or the mesh.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StatisticsRow {
    pub scope: Scope,
    /// Agents with a seat on the ledger.
    pub agents: u32,
    pub active: u32,
    /// Too slow for machine work.
    pub degraded: u32,
    /// Gone, silent, or never reported.
    pub offline: u32,
    /// Kept apart.
    pub quarantined: u32,
    /// Paused.
    pub frozen: u32,
    /// Mean score of the machines.
    pub mean_score: Option<u64>,
    /// Median impedance of the machines, microseconds; of merged sketches, as the next.
    pub z_p50_us: Option<u64>,
    /// 95th percentile of it.
    pub z_p95_us: Option<u64>,
    /// The machine with the lowest score.
    pub fastest: Option<Extreme>,
    /// The machine with the highest.
    pub slowest: Option<Extreme>,
    /// The machine with the highest reliability, parts per million.
    pub healthiest: Option<Extreme>,
    /// The machine with the lowest.
    pub sickest: Option<Extreme>,
}

/// `GET /v1/mesh/history?agent=` or `?sector=`: an impedance over time, microseconds.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HistoryAnswer {
    /// Mean of the last five minutes; none when nothing was reported, as in the next.
    pub now_us: Option<u64>,
    /// Mean of the last hour.
    pub hour_us: Option<u64>,
    /// Mean of the last day.
    pub day_us: Option<u64>,
    /// Mean of the last week.
    pub week_us: Option<u64>,
    /// How much slower (positive) the last five minutes are than the last day, parts per million of the day.
    pub change_ppm: Option<i64>,
    /// The periods in which something was reported, the oldest first.
    pub periods: Vec<PeriodRow>,
}

/// One period of a history.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PeriodRow {
    /// Its beginning, milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Mean of what was reported in it; of a sector, of its medians.
    pub mean_us: u64,
    /// The highest; of a sector, of its 95th percentiles.
    pub worst_us: u64,
}

/// One row of `GET /v1/mesh/slow`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SlowRow {
    pub agent: AgentId,
    pub host: NodeId,
    pub cluster: ClusterId,
    /// Whether tasks go to others because of it.
    pub is_routed_around: bool,
    /// Its impedance, microseconds.
    pub z_us: u64,
    /// The largest part of that,
    pub bottleneck: Bottleneck,
    /// and how large it is.
    pub bottleneck_us: u64,
    /// Pieces of work that wait at it.
    pub queue_depth: u32,
}
