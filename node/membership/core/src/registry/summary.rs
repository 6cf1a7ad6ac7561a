//! Mergeable agent statistics, aggregated from cluster to sector to mesh.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentClass, AgentId, SectorId};
use mesh30k_types::wire::Hlc;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Capabilities, LogSketch, NameFilter, Record};
use crate::agent_state::AgentState;
use crate::conflict::ConflictCounts;
use crate::fencing::FencingToken;
use crate::varint;

/// The agent with the minimum or maximum value of a metric.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    BorshSerialize,
    BorshDeserialize,
    JsonSchema,
)]
pub struct Extreme {
    /// The agent's value of the metric.
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    pub value: u64,
    pub agent: AgentId,
}

/// Statistics of a set of agents. Merging is associative and commutative, even for the quantiles.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize,
)]
pub struct Summary {
    /// Number of agents registered on the ledger, without the detached ones.
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    pub agents: u32,
    /// Number of active agents.
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    pub active: u32,
    /// Number of degraded (too slow) agents.
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    pub degraded: u32,
    /// Number of agents that have left, timed out or never reported.
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    pub offline: u32,
    /// Number of quarantined agents.
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    pub quarantined: u32,
    /// Number of frozen agents.
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    pub frozen: u32,
    /// Number of online people (class F). They are excluded from the scores and delays below.
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    pub humans: u32,
    /// Number of online machines (agents other than people). The scores and delays below cover only
    /// these agents.
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    pub machines: u32,
    /// Sum of the machines' scores.
    #[borsh(serialize_with = "varint::write", deserialize_with = "varint::read")]
    pub score_sum: u64,
    /// The machines' impedances, in microseconds.
    pub z_us: LogSketch,
    /// The machine with the lowest score.
    pub fastest: Option<Extreme>,
    /// The machine with the highest score.
    pub slowest: Option<Extreme>,
    /// The machine with the highest reliability. The value is in ppm.
    pub most_reliable: Option<Extreme>,
    /// The machine with the lowest reliability. The value is in ppm.
    pub least_reliable: Option<Extreme>,
    /// Union of the capabilities of all online agents.
    pub capabilities: Capabilities,
}

impl Summary {
    /// Adds agents that are registered but have not yet been reported.
    pub fn add_unreported(&mut self, agents: u32) {
        self.agents = self.agents.saturating_add(agents);
        self.offline = self.offline.saturating_add(agents);
    }

    /// Adds an agent whose current state is `state`. Offline agents are excluded from the delay
    /// statistics, because their last measurement is out of date.
    pub fn add(&mut self, record: &Record, state: AgentState) {
        if state == AgentState::Offline && record.is_vacant() {
            return;
        }

        self.agents = self.agents.saturating_add(1);
        let count = match state {
            AgentState::Active => &mut self.active,
            AgentState::Degraded => &mut self.degraded,
            AgentState::Offline => &mut self.offline,
            AgentState::Quarantined => &mut self.quarantined,
            AgentState::Frozen => &mut self.frozen,
        };
        *count = count.saturating_add(1);
        if state == AgentState::Offline {
            return;
        }

        self.capabilities = self.capabilities.union(record.capabilities);
        if record.class == AgentClass::F {
            self.humans = self.humans.saturating_add(1);
            return;
        }

        self.machines = self.machines.saturating_add(1);
        self.score_sum = self.score_sum.saturating_add(u64::from(record.score));
        self.z_us.add(record.z_us);

        let speed = Some(Extreme {
            value: u64::from(record.score),
            agent: record.agent,
        });
        let health = record.reliability_ppm.map(|ppm| Extreme {
            value: u64::from(ppm),
            agent: record.agent,
        });
        self.fastest = lower(self.fastest, speed);
        self.slowest = self.slowest.max(speed);
        self.most_reliable = self.most_reliable.max(health);
        self.least_reliable = lower(self.least_reliable, health);
    }

    /// Merges `other`, which must cover a disjoint set of agents.
    pub fn merge(&mut self, other: &Self) {
        for (mine, theirs) in [
            (&mut self.agents, other.agents),
            (&mut self.active, other.active),
            (&mut self.degraded, other.degraded),
            (&mut self.offline, other.offline),
            (&mut self.quarantined, other.quarantined),
            (&mut self.frozen, other.frozen),
            (&mut self.humans, other.humans),
            (&mut self.machines, other.machines),
        ] {
            *mine = mine.saturating_add(theirs);
        }

        self.score_sum = self.score_sum.saturating_add(other.score_sum);
        self.z_us.merge(&other.z_us);
        self.fastest = lower(self.fastest, other.fastest);
        self.slowest = self.slowest.max(other.slowest);
        self.most_reliable = self.most_reliable.max(other.most_reliable);
        self.least_reliable = lower(self.least_reliable, other.least_reliable);
        self.capabilities = self.capabilities.union(other.capabilities);
    }

    /// Returns the mean score of the machines, rounded down.
    pub fn mean_score(&self) -> Option<u64> {
        self.score_sum.checked_div(u64::from(self.machines))
    }

    /// Returns the median impedance of the machines.
    pub fn z_p50_us(&self) -> Option<u64> {
        self.z_us.quantile(500_000)
    }

    /// Returns the 95th percentile of the machines' impedance.
    pub fn z_p95_us(&self) -> Option<u64> {
        self.z_us.quantile(950_000)
    }
}

fn lower(a: Option<Extreme>, b: Option<Extreme>) -> Option<Extreme> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}

/// The statistics that a coordinator publishes for its sector.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize,
)]
pub struct SectorSummary {
    pub sector: SectorId,
    /// The log position that the summary reflects. A summary with a lower position is stale.
    pub version: FencingToken,
    /// Creation time. Breaks ties between summaries with the same version.
    pub at: Hlc,
    /// One summary per cluster, keyed by cluster index.
    pub clusters: BTreeMap<u32, Summary>,
    pub conflicts: ConflictCounts,
    /// The names of the sector's attached agents and models, in any state.
    pub names: NameFilter,
}

impl SectorSummary {
    /// Returns the merged summary of all clusters.
    pub fn total(&self) -> Summary {
        let mut total = Summary::default();
        for cluster in self.clusters.values() {
            total.merge(cluster);
        }
        total
    }

    /// Returns the union of the capabilities of all online agents.
    pub fn capabilities(&self) -> Capabilities {
        self.clusters
            .values()
            .fold(Capabilities(0), |union, cluster| {
                union.union(cluster.capabilities)
            })
    }

    /// Returns `true` if this summary supersedes `other`.
    pub fn is_newer_than(&self, other: &Self) -> bool {
        (self.version, self.at) > (other.version, other.at)
    }
}
