//! Mesh topology: assigns agents sequentially to sectors, clusters and hosts.

use mesh30k_arrival_core::event::{AgentLink, CLASSES};
use mesh30k_ledger::types::{AgentClass, AgentId, ClusterId, NodeId, SectorId};

/// Number of agents of each class, per 50 agents: 30 % edge, 30 % serverless, 20 % container, 8 %
/// GPU, 12 % Raspberry Pi.
const SHARES: [u32; 5] = [15, 15, 10, 4, 6];
const CLUSTER_SIZE: u32 = 30;
const CLUSTERS_OF_SECTOR: u32 = 10;
const MAX_SECTORS: u32 = 100;
/// Number of hosts per cluster. With several hosts, a standby can run in a different failure
/// domain.
const HOSTS_OF_CLUSTER: u32 = 3;

/// The shape of the mesh. Sectors have equal size, except that the last ones may be smaller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    agents: u32,
    pub(crate) sectors: u32,
    pub(crate) clusters_of_sector: u32,
    cluster_size: u32,
    /// Whether each agent has its own host.
    pub(crate) has_host_per_agent: bool,
}

impl Layout {
    /// Chooses 2 to 100 sectors and clusters of 30 agents. Clusters grow larger only when all 100
    /// sectors are full.
    pub(crate) fn new(agents: u32) -> Self {
        let wanted = agents.div_ceil(CLUSTER_SIZE);
        let sectors = wanted
            .div_ceil(CLUSTERS_OF_SECTOR)
            .clamp(2.min(wanted), MAX_SECTORS);
        let clusters_of_sector = wanted.div_ceil(sectors).min(MAX_SECTORS);
        let cluster_size = agents.div_ceil(sectors * clusters_of_sector);
        Self {
            agents,
            sectors,
            clusters_of_sector,
            cluster_size,
            has_host_per_agent: false,
        }
    }

    pub(crate) const fn leads(&self) -> u32 {
        self.sectors * self.clusters_of_sector
    }

    /// Returns the total number of hosts. Shared hosts number one per cluster, and at least three
    /// per sector.
    pub(crate) fn hosts(&self) -> u32 {
        if self.has_host_per_agent {
            self.agents
        } else {
            self.sectors * self.hosts_of_sector()
        }
    }

    fn hosts_of_sector(&self) -> u32 {
        self.clusters_of_sector.max(HOSTS_OF_CLUSTER)
    }

    pub(crate) const fn lead_of(&self, agent: u32) -> u32 {
        agent / self.cluster_size
    }

    pub(crate) const fn sector_of(&self, lead: u32) -> u32 {
        lead / self.clusters_of_sector
    }

    pub(crate) const fn cluster(&self, lead: u32) -> ClusterId {
        ClusterId {
            sector: SectorId(self.sector_of(lead)),
            index: lead % self.clusters_of_sector,
        }
    }

    /// Returns the index of a cluster's lead, or `None` if the cluster is not in this mesh.
    pub(crate) fn lead_at(&self, cluster: ClusterId) -> Option<u32> {
        let known = cluster.sector.0 < self.sectors && cluster.index < self.clusters_of_sector;
        known.then(|| cluster.sector.0 * self.clusters_of_sector + cluster.index)
    }

    pub(crate) fn host_of(&self, agent: u32) -> u32 {
        if self.has_host_per_agent {
            return agent;
        }
        let lead = self.lead_of(agent);
        let in_sector =
            (lead % self.clusters_of_sector + agent % HOSTS_OF_CLUSTER) % self.hosts_of_sector();
        self.sector_of(lead) * self.hosts_of_sector() + in_sector
    }

    /// Returns the agent's ledger identity. Ids start at 1.
    pub(crate) fn link(&self, agent: u32) -> AgentLink {
        AgentLink {
            agent: AgentId(u64::from(agent) + 1),
            host: NodeId(u64::from(self.host_of(agent)) + 1),
            class: class_of(agent),
            capabilities: 0,
        }
    }

    /// Returns the agent indices of a cluster.
    pub(crate) fn agents_of(&self, lead: u32) -> std::ops::Range<u32> {
        let first = (lead * self.cluster_size).min(self.agents);
        first..(first + self.cluster_size).min(self.agents)
    }
}

pub(crate) fn position(agent: AgentId) -> u32 {
    u32::try_from(agent.0).unwrap_or(u32::MAX).saturating_sub(1)
}

/// Returns an agent's class. Classes are interleaved, so any 50 consecutive agents have the overall
/// class mix.
pub(crate) fn class_of(agent: u32) -> AgentClass {
    let position = (agent % 50 * 7) % 50;
    let mut upper = 0;
    for (class, share) in CLASSES.into_iter().zip(SHARES) {
        upper += share;
        if position < upper {
            return class;
        }
    }
    AgentClass::A
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tree_has_expected_shape_and_unique_agents() {
        let shape = |agents| {
            let layout = Layout::new(agents);
            (layout.sectors, layout.leads(), layout.cluster_size)
        };
        assert_eq!(shape(30_000), (100, 1_000, 30));
        assert_eq!(shape(1_000_000), (100, 10_000, 100));
        assert_eq!(shape(120), (2, 4, 30));
        assert_eq!(shape(1), (1, 1, 1));
        for agents in [1, 29, 31, 120, 1_001, 30_000] {
            let layout = Layout::new(agents);
            let dealt: Vec<u32> = (0..layout.leads())
                .flat_map(|lead| layout.agents_of(lead))
                .collect();
            assert_eq!(dealt, (0..agents).collect::<Vec<_>>());
            for agent in 0..agents {
                let lead = layout.lead_of(agent);
                assert!(layout.agents_of(lead).contains(&agent));
                assert_eq!(layout.lead_at(layout.cluster(lead)), Some(lead));
                assert!(layout.host_of(agent) < layout.hosts());
            }
        }
    }

    #[test]
    fn classes_match_configured_mix() {
        let count = |class| (0..50).filter(|a| class_of(*a) == class).count();
        assert_eq!(CLASSES.map(count), [15, 15, 10, 4, 6, 0]);
    }
}
