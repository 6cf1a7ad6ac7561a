//! `/v1/mesh`: sectors, clusters and agents. Status and latency come from each sector's agent
//! registry.

use mesh30k_ledger::types::Skill;
use mesh30k_ledger::types::{
    AccountId, AgentClass, AgentId, ClusterId, NodeId, Region, Scope, SectorId,
};
use mesh30k_membership_core::agent_state::EnergySource;
use mesh30k_membership_core::impedance::{Bottleneck, QueueLoad};
use mesh30k_membership_core::registry::Extreme;
use mesh30k_types::agent_name::AgentName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::freezes::FreezeRow;

/// Response of `GET /v1/mesh/tree`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct MeshTree {
    /// Sectors, sorted by id.
    pub sectors: Vec<SectorRow>,
    /// Active freezes.
    #[serde(default)]
    pub freezes: Vec<FreezeRow>,
}

/// One sector of the tree.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SectorRow {
    pub sector: SectorId,
    /// Voters of the sector's Raft group.
    pub voters: Vec<NodeId>,
    /// The sector's coordinator (the Raft leader), if known.
    pub coordinator: Option<NodeId>,
    /// Raft term of the coordinator.
    pub term: u64,
    /// Number of agents assigned to the sector on the ledger.
    pub agents: usize,
    /// Number of active agents according to the registry.
    pub active: usize,
    pub clusters: Vec<ClusterRow>,
}

/// One cluster of the tree.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ClusterRow {
    pub cluster: ClusterId,
    /// The cluster lead, which holds the cluster's lease.
    pub lead: Option<NodeId>,
    /// The node designated to take over if the cluster lead fails.
    pub deputy: Option<NodeId>,
    /// Number of agents in the cluster.
    pub agents: usize,
}

/// Response of `GET /v1/mesh/layout`: the placement of all agents. It changes only when agents,
/// hosts or clusters are added or removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MeshLayout {
    /// Opaque version that changes whenever the layout changes.
    pub version: String,
    /// Sectors, sorted by id.
    pub sectors: Vec<SectorLayout>,
}

/// One sector of the layout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SectorLayout {
    pub sector: SectorId,
    pub clusters: Vec<ClusterLayout>,
}

/// One cluster of the layout. `agents`, `classes` and `hosts` have the same length.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterLayout {
    pub cluster: ClusterId,
    pub agents: Vec<AgentId>,
    /// One class letter per agent.
    pub classes: String,
    /// The host of each agent.
    pub hosts: Vec<NodeId>,
}

/// One row of `GET /v1/mesh/agents`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AgentRow {
    pub agent: AgentId,
    /// The name given by the owner, if the agent is attached.
    pub name: Option<AgentName>,
    pub class: AgentClass,
    /// The node that hosts the agent.
    pub host: NodeId,
    /// The agent's cluster.
    pub cluster: ClusterId,
    /// Impedance score, from 0 (fastest) to 1000. Absent before the agent's first report.
    pub score: Option<u32>,
    /// Median one-way delay in microseconds, as last reported.
    pub one_way_us_p50: Option<u64>,
    /// Median processing time in microseconds, as last reported.
    pub processing_us_p50: Option<u64>,
    /// The agent's jobs or calls, as last reported.
    pub load: Option<QueueLoad>,
    /// The agent's state in the registry, such as `active` or `offline`.
    pub state: String,
    /// True if a freeze covers the agent.
    pub frozen: bool,
    /// True if a testnet emulates the agent, so that no program acts for it.
    pub emulated: bool,
}

/// One row of `GET /v1/mesh/find`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FoundRow {
    pub agent: AgentId,
    /// The name given by the owner, if the agent is attached.
    pub name: Option<AgentName>,
    /// The account of the agent's node: the second half of the full name `name@account`.
    pub owner: AccountId,
    pub class: AgentClass,
    pub host: NodeId,
    /// The agent's cluster.
    pub cluster: ClusterId,
    /// Names of the agent's capabilities.
    pub capabilities: Vec<String>,
    /// The agent's skill. Only attached agents have one.
    pub skill: Option<Skill>,
    /// The agent's state in the registry, such as `active` or `offline`.
    pub state: String,
    /// Impedance score, from 0 (fastest) to 1000.
    pub score: u16,
    /// Impedance, in microseconds.
    pub z_us: u64,
    /// The host's score for the last hour's tasks and actions, in parts per million. Absent if
    /// there were none.
    pub reliability_ppm: Option<u32>,
    /// Variability of the impedance: the 95th percentile of its relative change between consecutive
    /// reports, in parts per million.
    pub drift_ppm: u32,
    /// Price per unit of work, in uFTNS.
    pub price_uftns: u64,
    /// Region of the agent's host.
    pub region: Region,
    /// The agent's energy source.
    pub energy: EnergySource,
}

/// One row of `GET /v1/mesh/statistics`: a cluster, a sector or the mesh.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StatisticsRow {
    pub scope: Scope,
    /// Number of agents registered on the ledger.
    pub agents: u32,
    pub active: u32,
    /// Number of agents above the latency limit for non-human agents.
    pub degraded: u32,
    /// Number of agents that are down, have stopped reporting or have never reported.
    pub offline: u32,
    /// Number of agents in quarantine.
    pub quarantined: u32,
    /// Number of frozen agents.
    pub frozen: u32,
    /// Mean impedance score of the non-human agents.
    pub mean_score: Option<u64>,
    /// Median impedance of the non-human agents, in microseconds, estimated by merging quantile
    /// sketches.
    pub z_p50_us: Option<u64>,
    /// 95th percentile of the same distribution.
    pub z_p95_us: Option<u64>,
    /// The non-human agent with the lowest score.
    pub fastest: Option<Extreme>,
    /// The non-human agent with the highest score.
    pub slowest: Option<Extreme>,
    /// The non-human agent with the highest reliability. The value is in parts per million.
    pub most_reliable: Option<Extreme>,
    /// The non-human agent with the lowest reliability.
    pub least_reliable: Option<Extreme>,
}

/// Response of `GET /v1/mesh/history?agent=` or `?sector=`: impedance over time, in microseconds.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HistoryAnswer {
    /// Mean over the last five minutes. Absent if there were no reports.
    pub now_us: Option<u64>,
    /// Mean over the last hour.
    pub hour_us: Option<u64>,
    /// Mean over the last day.
    pub day_us: Option<u64>,
    /// Mean over the last week.
    pub week_us: Option<u64>,
    /// Change of the five-minute mean relative to the daily mean, in parts per million. Positive
    /// means slower.
    pub change_ppm: Option<i64>,
    /// Periods with at least one report, oldest first.
    pub periods: Vec<PeriodRow>,
}

/// One period of a history.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PeriodRow {
    /// Start of the period, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Mean of the reported values. For a sector, the mean of its medians.
    pub mean_us: u64,
    /// Highest reported value. For a sector, the highest of its 95th percentiles.
    pub worst_us: u64,
}

/// One row of `GET /v1/mesh/slow`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SlowRow {
    pub agent: AgentId,
    /// The name of a model or another attached agent. Absent if the agent runs its host's jobs.
    pub name: Option<AgentName>,
    pub host: NodeId,
    pub cluster: ClusterId,
    /// True if tasks are routed to other agents because this one is slow.
    pub is_routed_around: bool,
    /// Impedance, in microseconds.
    pub z_us: u64,
    /// The largest component of the impedance.
    pub bottleneck: Bottleneck,
    /// Size of that component, in microseconds.
    pub bottleneck_us: u64,
    pub load: QueueLoad,
}

/// Query parameters of `GET /v1/mesh/agents`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AgentParams {
    pub sector: Option<SectorId>,
    pub cluster: Option<ClusterId>,
    pub node: Option<NodeId>,
    pub agent: Option<AgentId>,
    pub class: Option<AgentClass>,
    pub state: Option<String>,
    pub limit: Option<usize>,
}

/// Query parameters of `GET /v1/mesh/find`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FindParams {
    /// Comma-separated capability names. An agent must have all of them.
    #[serde(default)]
    pub capability: String,
    /// Text that the agent's name must contain, ignoring case. Only attached agents have names.
    pub name: Option<String>,
    pub n: Option<usize>,
    pub max_score: Option<u16>,
    pub class: Option<AgentClass>,
    pub region: Option<Region>,
    pub sector: Option<SectorId>,
    pub cluster: Option<ClusterId>,
    /// An agent state such as `offline`, or `any`. Defaults to `active`.
    pub state: Option<String>,
    #[serde(default)]
    pub green: bool,
    /// Sort key: `score`, `impedance`, `price`, `reliability` or `drift`.
    pub sort: Option<String>,
}

/// Query parameters of `GET /v1/mesh/statistics`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StatisticsParams {
    /// Grouping: `mesh`, `sector` or `cluster`.
    pub by: Option<String>,
}

/// Query parameters of `GET /v1/mesh/history`. Set either `agent` or `sector`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HistoryParams {
    pub agent: Option<AgentId>,
    pub sector: Option<SectorId>,
    /// `hour` (1-minute periods), `day` (30-minute periods) or `week` (3-hour periods).
    pub resolution: Option<String>,
}
