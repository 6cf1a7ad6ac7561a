//! Impedance histories for the agents of several sectors, sampled from successive registry views.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{AgentId, SectorId};
use mesh30k_types::time::MeshTimeUs;

use super::SectorView;
use super::history::{HISTORY_STEP_US, History};
use crate::agent_state::AgentState;

/// Maximum number of agent histories. This exceeds the number of agents in a mesh.
pub const MAX_TRENDS: usize = 32_768;

/// Impedance histories of agents and of whole sectors. The caller supplies the views and the time.
#[derive(Debug, Default)]
pub struct Trends {
    sectors: BTreeMap<SectorId, SectorTrends>,
    agents: usize,
}

#[derive(Debug, Default)]
struct SectorTrends {
    whole: History,
    /// Histories are boxed to save memory. B-tree nodes are often half empty, and each unused entry
    /// would otherwise be as large as a history.
    agents: BTreeMap<AgentId, Box<History>>,
}

/// Converts a mesh time to minutes since its epoch.
pub fn minute_of(now: MeshTimeUs) -> u32 {
    u32::try_from(now.0.checked_div(HISTORY_STEP_US).unwrap_or(0).max(0)).unwrap_or(u32::MAX)
}

impl Trends {
    /// Creates an empty set of histories.
    pub fn new() -> Self {
        Self::default()
    }

    /// Drops the histories of sectors for which `keep` returns `false`.
    pub fn retain(&mut self, keep: impl Fn(SectorId) -> bool) {
        self.sectors.retain(|sector, _| keep(*sector));
        self.agents = self
            .sectors
            .values()
            .map(|trends| trends.agents.len())
            .sum();
    }

    /// Records a sample from a sector's view. Offline agents are skipped, because their last
    /// measurement is stale. Histories are dropped for agents that have left the view.
    pub fn record(&mut self, now: MeshTimeUs, view: &SectorView) {
        let minute = minute_of(now);
        let trends = self.sectors.entry(view.sector()).or_default();

        let before = trends.agents.len();
        trends.agents.retain(|agent, _| view.get(*agent).is_some());
        self.agents = self
            .agents
            .saturating_sub(before.saturating_sub(trends.agents.len()));

        for record in view
            .iter()
            .filter(|record| view.state(record, now) != AgentState::Offline)
        {
            if !trends.agents.contains_key(&record.agent) {
                if self.agents >= MAX_TRENDS {
                    continue;
                }
                self.agents = self.agents.saturating_add(1);
            }
            trends
                .agents
                .entry(record.agent)
                .or_default()
                .record(minute, record.z_us, record.z_us);
        }

        let summary = view.summary(now);
        if let (Some(p50_us), Some(p95_us)) = (summary.z_p50_us(), summary.z_p95_us()) {
            trends.whole.record(minute, p50_us, p95_us);
        }
    }

    /// Returns the history of an agent.
    pub fn agent(&self, agent: AgentId) -> Option<&History> {
        self.sectors
            .values()
            .find_map(|trends| trends.agents.get(&agent))
            .map(AsRef::as_ref)
    }

    /// Returns the history of a sector. `mean_us` tracks the median impedance of the sector's
    /// agents, and `worst_us` their 95th percentile.
    pub fn sector(&self, sector: SectorId) -> Option<&History> {
        self.sectors.get(&sector).map(|trends| &trends.whole)
    }

    /// Returns the number of agents that have a history.
    pub const fn agents(&self) -> usize {
        self.agents
    }
}

#[cfg(test)]
mod tests;
