//! Mesh topology: the city of each node, and the event tree that results from the ledger's
//! [placement](crate::placement).

use std::ops::Range;

use mesh30k_arrival_core::event::{AgentLink, CLASSES};
use mesh30k_ledger::features::topology::SECTOR_VOTERS;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{AgentClass, AgentId, Capabilities, ClusterId, NodeId};

use crate::config::{SimConfig, SimError, Workload};
use crate::design::Design;
use crate::environment::draw::{Draws, Label};
use crate::environment::wide_area::{Site, WideArea};
use crate::placement::{self, Node, Role};

/// Number of agents of each class, per 50 agents: 30 % edge, 30 % serverless, 20 % container, 8 %
/// GPU, 12 % Raspberry Pi.
const SHARES: [u32; 5] = [15, 15, 10, 4, 6];
const MAX_SECTORS: u32 = 100;
/// Number of agents on a shared host. A cluster then has three hosts, so a standby can run in a
/// different failure domain.
const AGENTS_OF_SHARED_HOST: u32 = 10;
/// Number of validators, which are the sources of mesh time.
const VALIDATORS: u32 = 3;

/// A sector's place in the tree.
#[derive(Debug)]
pub(crate) struct Sector {
    /// The sector's voters. The first one is its coordinator.
    pub(crate) hubs: Vec<Site>,
    /// The indices of its clusters.
    pub(crate) leads: Range<u32>,
}

#[derive(Debug)]
struct Cluster {
    id: ClusterId,
    agents: Vec<u32>,
    /// The host that leads the cluster.
    host: u32,
}

/// The shape of the mesh. Agents, hosts, clusters and sectors have indices that start at 0.
#[derive(Debug)]
pub(crate) struct Layout {
    pub(crate) wide_area: &'static WideArea,
    pub(crate) validators: Vec<Site>,
    pub(crate) sectors: Vec<Sector>,
    pub(crate) hosts: Vec<Site>,
    clusters: Vec<Cluster>,
    /// The cluster and the site of each agent.
    agents: Vec<(u32, Site)>,
    agents_of_host: u32,
    capabilities: u64,
}

impl Layout {
    /// Puts each node in a random city, and lets the ledger place it.
    pub(crate) fn new(config: &SimConfig) -> Result<Self, SimError> {
        let wide_area = WideArea::embedded()?;
        let agents_of_host = if config.scenario.has_hubs() {
            1
        } else {
            AGENTS_OF_SHARED_HOST
        };
        let capacity = sector_capacity(config.agents);
        let hosts = config.agents.div_ceil(agents_of_host);
        let volunteers = config.agents.div_ceil(capacity) * SECTOR_VOTERS as u32;

        // Nodes are numbered in this order: hosts, volunteers, validators.
        let mut sites: Vec<Site> = (0..hosts + volunteers + VALIDATORS)
            .map(|node| wide_area.server(site_draws(config.seed, node)))
            .collect();
        if config.designs.contains(&Design::ContinentSectors) {
            sites[..hosts as usize].sort_by_key(|site| &wide_area.city(*site).continent);
        }

        let mut nodes = Vec::new();
        for (node, site) in (0..).zip(&sites) {
            let role = if node < hosts {
                let agents = node * agents_of_host..config.agents.min((node + 1) * agents_of_host);
                Role::Host(agents.map(class_of).collect())
            } else if node < hosts + volunteers {
                Role::Volunteer
            } else {
                Role::Validator
            };
            let region = wide_area.city(*site).country;
            nodes.push(Node { region, role });
        }

        let mut layout = Self {
            wide_area,
            validators: sites[(hosts + volunteers) as usize..].to_vec(),
            sectors: Vec::new(),
            hosts: sites[..hosts as usize].to_vec(),
            clusters: Vec::new(),
            agents: Vec::new(),
            agents_of_host,
            capabilities: match config.workload {
                Workload::Programs => Capabilities::ACTUATE.union(Capabilities::ATTACHED).0,
                Workload::Emulated | Workload::Immediate => 0,
            },
        };
        layout.add_agents(config);

        for (sector, clusters) in placement::place(&nodes, capacity)? {
            let voters = sector.voters.iter();
            let mut hubs: Vec<Site> = voters.map(|node| sites[node.0 as usize - 1]).collect();
            if config.designs.contains(&Design::ContinentHubs) {
                let first_host = sites[sector.nodes[0].0 as usize - 1];
                for (hub, node) in hubs.iter_mut().zip(&sector.voters) {
                    let draws = site_draws(config.seed, node.0 as u32 - 1);
                    *hub = wide_area.server_on_continent_of(first_host, draws);
                }
            }

            let first = layout.leads();
            for cluster in clusters {
                let agents = cluster.agents.into_iter().map(position).collect();
                layout.add_cluster(config, cluster.id, agents, hubs[0]);
            }
            let leads = first..layout.leads();
            layout.sectors.push(Sector { hubs, leads });
        }
        Ok(layout)
    }

    /// Puts each agent in its host's city. An agent of class E runs on a personal device.
    fn add_agents(&mut self, config: &SimConfig) {
        for agent in 0..config.agents {
            let host = self.host_of(agent) as usize;
            let mut site = self.hosts[host];
            if config.has_devices && class_of(agent) == AgentClass::E {
                site = self
                    .wide_area
                    .device_at(site, site_draws(config.seed, agent));
            }
            if self.agents_of_host == 1 {
                self.hosts[host] = site;
            }
            self.agents.push((0, site));
        }
    }

    fn add_cluster(
        &mut self,
        config: &SimConfig,
        id: ClusterId,
        agents: Vec<u32>,
        coordinator: Site,
    ) {
        let lead = self.leads();
        for agent in &agents {
            self.agents[*agent as usize].0 = lead;
        }

        // A coordinator ignores distance when it appoints one of the cluster's hosts.
        let draws = Draws::new(config.seed, lead.into());
        let hosts = agents.iter().map(|agent| self.host_of(*agent));
        let host = if config.designs.contains(&Design::NearLeads) {
            hosts.min_by_key(|host| {
                let site = self.hosts[*host as usize];
                self.wide_area.mean_rtt_us(coordinator, site)
            })
        } else {
            hosts.min_by_key(|host| draws.bits(Label::Shuffle, (*host).into()))
        };

        let host = host.unwrap_or(0);
        self.clusters.push(Cluster { id, agents, host });
    }

    pub(crate) const fn leads(&self) -> u32 {
        self.clusters.len() as u32
    }

    pub(crate) fn lead_of(&self, agent: u32) -> u32 {
        self.agents[agent as usize].0
    }

    pub(crate) fn sector_of(&self, lead: u32) -> u32 {
        self.cluster(lead).sector.0
    }

    pub(crate) fn cluster(&self, lead: u32) -> ClusterId {
        self.clusters[lead as usize].id
    }

    /// Returns the index of a cluster's lead, or `None` if the cluster is not in this mesh.
    pub(crate) fn lead_at(&self, cluster: ClusterId) -> Option<u32> {
        let sector = self.sectors.get(cluster.sector.0 as usize)?;
        sector.leads.clone().nth(cluster.index as usize)
    }

    pub(crate) const fn host_of(&self, agent: u32) -> u32 {
        agent / self.agents_of_host
    }

    /// Returns the host that leads a cluster.
    pub(crate) fn host_of_lead(&self, lead: u32) -> u32 {
        self.clusters[lead as usize].host
    }

    pub(crate) fn coordinator_site(&self, sector: u32) -> Site {
        self.sectors[sector as usize].hubs[0]
    }

    pub(crate) fn lead_site(&self, lead: u32) -> Site {
        self.hosts[self.host_of_lead(lead) as usize]
    }

    /// Returns the sites of an agent's cluster lead and of the agent.
    pub(crate) fn last_hop(&self, agent: u32) -> (Site, Site) {
        let (lead, site) = self.agents[agent as usize];
        (self.lead_site(lead), site)
    }

    /// Returns the agent's ledger identity. Ids start at 1.
    pub(crate) fn link(&self, agent: u32) -> AgentLink {
        AgentLink {
            agent: AgentId(u64::from(agent) + 1),
            host: NodeId(u64::from(self.host_of(agent)) + 1),
            class: class_of(agent),
            capabilities: self.capabilities,
        }
    }

    /// Returns the agent indices of a cluster.
    pub(crate) fn agents_of(&self, lead: u32) -> impl Iterator<Item = u32> {
        self.clusters[lead as usize].agents.iter().copied()
    }
}

/// Returns the ledger's default capacity of a sector, unless a mesh of `agents` would then have one
/// sector or more than [`MAX_SECTORS`]. The capacity is a whole number of clusters, up to the
/// ledger's limit.
fn sector_capacity(agents: u32) -> u32 {
    let usual = Parameter::SectorCapacity.default_value() as u32;
    let cluster_size = Parameter::ClusterSize.default_value() as u32;
    let (_, limit) = Parameter::SectorCapacity.bounds();

    let capacity = usual.clamp(agents.div_ceil(MAX_SECTORS), agents.div_ceil(2));
    capacity.next_multiple_of(cluster_size).min(limit as u32)
}

/// Returns the random streams for the site of a node. They are separate from those of the agents.
fn site_draws(seed: u64, node: u32) -> Draws {
    Draws::new(seed, 6 << 40 | u64::from(node))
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
    use std::collections::BTreeSet;

    use super::*;
    use crate::config::Scenario;

    fn own_hosts(designs: &[Design]) -> Layout {
        let config = SimConfig {
            scenario: Scenario::Hubs,
            designs: designs.to_vec(),
            ..SimConfig::of_size(3_000)
        };
        Layout::new(&config).unwrap()
    }

    /// Returns the continents of a sector's hosts.
    fn continents<'a>(layout: &'a Layout, sector: &Sector) -> BTreeSet<&'a String> {
        let agents = sector.leads.clone().flat_map(|lead| layout.agents_of(lead));
        agents
            .map(|agent| &layout.wide_area.city(layout.last_hop(agent).1).continent)
            .collect()
    }

    #[test]
    fn tree_has_expected_shape_and_unique_agents() {
        for (agents, sectors, leads) in [
            (1, 1, 1),
            (29, 1, 1),
            (31, 2, 2),
            (120, 2, 4),
            (1_001, 4, 34),
            (30_000, 100, 1_000),
        ] {
            let layout = Layout::new(&SimConfig::of_size(agents)).unwrap();
            assert_eq!((layout.sectors.len(), layout.leads()), (sectors, leads));
            let dealt: Vec<u32> = (0..layout.leads())
                .flat_map(|lead| layout.agents_of(lead))
                .collect();
            assert_eq!(dealt, (0..agents).collect::<Vec<_>>());
            for agent in 0..agents {
                let lead = layout.lead_of(agent);
                assert!(layout.agents_of(lead).any(|other| other == agent));
                assert_eq!(layout.lead_at(layout.cluster(lead)), Some(lead));
                assert!((layout.host_of(agent) as usize) < layout.hosts.len());
            }
        }
        assert_eq!(sector_capacity(1_000_000), 10_000);
    }

    #[test]
    fn ledger_spreads_every_sector_over_the_world() {
        let layout = own_hosts(&[]);
        assert_eq!(layout.sectors.len(), 10);
        for sector in &layout.sectors {
            assert_eq!(sector.hubs.len(), SECTOR_VOTERS);
            assert_eq!(continents(&layout, sector).len(), 6);
        }
    }

    #[test]
    fn designs_move_hosts_hubs_and_leads() {
        let layout = own_hosts(&Design::ALL);
        let mut borders = 0;
        for sector in &layout.sectors {
            let continents = continents(&layout, sector);
            borders += continents.len() - 1;
            for hub in &sector.hubs {
                assert!(continents.contains(&layout.wide_area.city(*hub).continent));
            }
        }
        assert!(borders <= 5, "{borders}");

        let [usual_us, near_us] = [own_hosts(&[]), own_hosts(&[Design::NearLeads])].map(|layout| {
            let rtts_us = (0..layout.leads()).map(|lead| {
                let coordinator = layout.coordinator_site(layout.sector_of(lead));
                let lead = layout.lead_site(lead);
                layout.wide_area.min_rtt_us(coordinator, lead)
            });
            rtts_us.sum::<u32>()
        });
        assert!(near_us * 2 < usual_us, "{near_us} {usual_us}");
    }

    #[test]
    fn classes_match_configured_mix() {
        let count = |class| (0..50).filter(|a| class_of(*a) == class).count();
        assert_eq!(CLASSES.map(count), [15, 15, 10, 4, 6, 0]);
    }
}
