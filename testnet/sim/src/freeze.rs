//! Propagation of a freeze through a public network, on measured delays.
//!
//! This is a model of the topology, and runs no production code. Validators and hubs forward a
//! freeze along gossipsub's mesh. Every link of an ordinary node is an explicit peer link, which
//! always carries the freeze. The model leaves out gossipsub's IHAVE repair and the ledger's record
//! of the freeze, because both take more than a second.

use std::collections::BTreeSet;

use mesh30k_emulator::ReplayedLink;
use mesh30k_ledger::types::AgentClass;
use serde::Serialize;

use crate::config::{MAX_AGENTS, SimError};
use crate::environment::draw::{Draws, Label};
use crate::environment::loss;
use crate::environment::wide_area::{Site, WideArea};
use crate::event_queue::EventQueue;
use crate::layout::class_of;

/// The time within which a freeze should reach 99 % of the nodes.
const GOAL_US: i64 = 1_000_000;
const VALIDATORS: u32 = 4;
const HUBS_OF_SECTOR: u32 = 3;
const SECTOR_NODES: u32 = 300;
const CLUSTER_NODES: u32 = 30;
/// Number of hubs of other sectors that a hub dials, as in `Roster::backbone_of`.
const BACKBONE_DIALS: u64 = 4;
/// Gossipsub's `D` and `D_high`, as in `p2p/src/gossip.rs`.
const MESH_DEGREE: usize = 4;
const MESH_DEGREE_MAX: usize = 6;
/// Assumed time to verify a freeze before forwarding it.
const VERIFY_US: i64 = 2_000;
/// Assumed time to send one copy of 500 bytes: at 40 Mbit/s on the backbone, and at 4 Mbit/s from
/// an ordinary node.
const BACKBONE_SEND_US: i64 = 100;
const ORDINARY_SEND_US: i64 = 1_000;

/// Configuration of one simulated freeze.
#[derive(Clone, Copy, Debug)]
pub struct FreezeConfig {
    /// Seed for the topology, the paths and the origin, which is an ordinary node.
    pub seed: u64,
    /// Number of ordinary nodes. The validators and hubs are additional.
    pub nodes: u32,
    /// Whether a random third of the hubs forward nothing.
    pub is_withheld: bool,
    /// Whether ordinary nodes forward the freeze to their other peers, as gossipsub does. Otherwise
    /// only the origin and the backbone send it.
    pub ordinary_nodes_forward: bool,
}

/// The delivery times of one freeze, over all honest nodes.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct FreezeReport {
    /// Fraction of the nodes that verified the freeze within one second.
    pub within_1s: f64,
    /// Median delivery time, in microseconds; `None` if fewer than half of the nodes got the
    /// freeze.
    pub median_us: Option<i64>,
    /// 99th percentile of the delivery time, in microseconds; `None` if fewer than 99 % of the
    /// nodes got the freeze.
    pub p99_us: Option<i64>,
}

/// Simulates one freeze.
pub fn run_freeze(config: &FreezeConfig) -> Result<FreezeReport, SimError> {
    if !(1..=MAX_AGENTS).contains(&config.nodes) {
        return Err(SimError::Field {
            field: "nodes",
            value: config.nodes,
            limit: MAX_AGENTS,
        });
    }

    let overlay = Overlay::new(config);
    let delivered = overlay.flood(config, WideArea::embedded()?);
    let honest = (0..)
        .zip(delivered)
        .filter(|(node, _)| !overlay.withholding.contains(node));
    let mut times_us: Vec<i64> = honest.map(|(_, at_us)| at_us).collect();
    times_us.sort_unstable();

    let percentile = |percent: usize| {
        times_us
            .get(times_us.len() * percent / 100)
            .copied()
            .filter(|us| *us < i64::MAX)
    };
    let within_1s = times_us.partition_point(|us| *us <= GOAL_US) as f64 / times_us.len() as f64;
    Ok(FreezeReport {
        within_1s,
        median_us: percentile(50),
        p99_us: percentile(99),
    })
}

/// The links that carry a freeze. Nodes are numbered in this order: hubs, validators, ordinary
/// nodes.
struct Overlay {
    peers: Vec<Vec<u32>>,
    hubs: u32,
    withholding: BTreeSet<u32>,
}

impl Overlay {
    fn new(config: &FreezeConfig) -> Self {
        let hubs = HUBS_OF_SECTOR * config.nodes.div_ceil(SECTOR_NODES).max(2);
        let withholding = shuffled(0..hubs, Draws::new(config.seed, u64::MAX));
        let withholding = withholding.into_iter().take(if config.is_withheld {
            hubs as usize / 3
        } else {
            0
        });

        let peers = vec![Vec::new(); (hubs + VALIDATORS + config.nodes) as usize];
        let mut overlay = Self {
            peers,
            hubs,
            withholding: withholding.collect(),
        };
        overlay.graft_backbone(config.seed);

        for index in 0..config.nodes {
            let node = overlay.backbone() + index;
            let own = index / SECTOR_NODES * HUBS_OF_SECTOR;
            let other = Draws::new(config.seed, node.into()).below(
                Label::Overlay,
                0,
                hubs - HUBS_OF_SECTOR,
            );
            let outside = (own + HUBS_OF_SECTOR + other) % hubs;

            // The first two nodes of a cluster are its lead and its deputy.
            let leads = (node - index % CLUSTER_NODES..node).take(2);
            for peer in (own..own + HUBS_OF_SECTOR).chain([outside]).chain(leads) {
                overlay.link(node, peer);
            }
        }
        overlay
    }

    const fn backbone(&self) -> u32 {
        self.hubs + VALIDATORS
    }

    fn link(&mut self, one: u32, other: u32) {
        self.peers[one as usize].push(other);
        self.peers[other as usize].push(one);
    }

    /// Builds gossipsub's mesh from a random subset of the backbone's connections.
    fn graft_backbone(&mut self, seed: u64) {
        let mut connected = vec![BTreeSet::new(); self.backbone() as usize];
        for hub in 0..self.hubs {
            let draws = Draws::new(seed, hub.into());
            let first = hub - hub % HUBS_OF_SECTOR;
            let distant =
                (0..BACKBONE_DIALS).map(|dial| draws.below(Label::Overlay, dial, self.hubs));
            let dialled = (first..first + HUBS_OF_SECTOR)
                .chain(distant)
                .chain(self.hubs..self.backbone());
            for other in dialled.filter(|other| *other != hub) {
                connected[hub as usize].insert(other);
                connected[other as usize].insert(hub);
            }
        }

        for (node, candidates) in (0_u32..).zip(connected) {
            for other in shuffled(candidates, Draws::new(seed, node.into())) {
                let own = &self.peers[node as usize];
                let theirs = &self.peers[other as usize];
                if own.len() < MESH_DEGREE
                    && theirs.len() < MESH_DEGREE_MAX
                    && !own.contains(&other)
                {
                    self.link(node, other);
                }
            }
        }
    }

    /// Returns the time at which each node has verified the freeze, or `i64::MAX` if it never gets
    /// it.
    fn flood(&self, config: &FreezeConfig, paths: &WideArea) -> Vec<i64> {
        let origin = self.backbone()
            + Draws::new(config.seed, u64::MAX).below(Label::Overlay, 0, config.nodes);

        let mut delivered = vec![i64::MAX; self.peers.len()];
        let mut queue = EventQueue::new();
        delivered[origin as usize] = VERIFY_US;
        queue.push(VERIFY_US, origin);

        while let Some((at_us, node)) = queue.pop(i64::MAX) {
            let is_ordinary = node >= self.backbone();
            let is_silent = is_ordinary && node != origin && !config.ordinary_nodes_forward;
            if at_us > delivered[node as usize] || is_silent || self.withholding.contains(&node) {
                continue;
            }

            let send_us = if is_ordinary {
                ORDINARY_SEND_US
            } else {
                BACKBONE_SEND_US
            };
            let peers = shuffled(
                self.peers[node as usize].iter().copied(),
                Draws::new(config.seed, node.into()),
            );

            for (position, peer) in (1_i64..).zip(peers) {
                let sent_us = at_us + position * send_us;
                let verified_us =
                    sent_us + self.delay_us(config.seed, paths, (node, peer), sent_us) + VERIFY_US;
                if verified_us < delivered[peer as usize] {
                    delivered[peer as usize] = verified_us;
                    queue.push(verified_us, peer);
                }
            }
        }
        delivered
    }

    /// Returns the site of a node. An ordinary node of class E is a personal device.
    fn site(&self, seed: u64, paths: &WideArea, node: u32) -> Site {
        let draws = Draws::new(seed, node.into());
        let site = paths.server(draws);
        if node >= self.backbone() && class_of(node) == AgentClass::E {
            return paths.device_at(site, draws);
        }
        site
    }

    /// Returns the delay of one copy, including retransmissions. All links of a personal device
    /// replay its delays in step, so a latency spike delays every copy that the device could get.
    fn delay_us(&self, seed: u64, paths: &WideArea, (from, to): (u32, u32), at_us: i64) -> i64 {
        let sender = self.site(seed, paths, from);
        let receiver = self.site(seed, paths, to);
        let device = receiver
            .device
            .and(Some(to))
            .or(sender.device.and(Some(from)));

        let (one, other) = device.map_or((from.min(to), from.max(to)), |device| (device, device));
        let id = 1 << 63 | u64::from(one) << 32 | u64::from(other);
        let way_us = ReplayedLink::new(paths.rtts_us(sender, receiver), seed, id).forward_us(at_us);
        let share = loss::share(if device.is_some() {
            AgentClass::E
        } else {
            AgentClass::A
        });
        let lost_us = loss::resend_us(
            Draws::new(seed, from.into()),
            Label::Loss,
            share,
            to.into(),
            2.0 * way_us as f64,
        );
        way_us + lost_us.unwrap_or(0.0) as i64
    }
}

fn shuffled(nodes: impl IntoIterator<Item = u32>, draws: Draws) -> Vec<u32> {
    let mut nodes: Vec<u32> = nodes.into_iter().collect();
    nodes.sort_by_cached_key(|node| draws.bits(Label::Shuffle, (*node).into()));
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITHHELD: FreezeConfig = FreezeConfig {
        seed: 1,
        nodes: 30_000,
        is_withheld: true,
        ordinary_nodes_forward: true,
    };

    #[test]
    fn freeze_reaches_99_percent_within_a_second_despite_withholding_hubs() {
        let reports = [1, 2, 3].map(|seed| run_freeze(&FreezeConfig { seed, ..WITHHELD }).unwrap());
        assert!(
            reports.iter().all(|report| report.within_1s >= 0.99),
            "{reports:?}"
        );
        assert!(
            reports.iter().all(|report| report.median_us > Some(50_000)),
            "{reports:?}"
        );
    }

    #[test]
    fn node_with_only_withholding_hubs_depends_on_its_cluster() {
        let overlay = Overlay::new(&WITHHELD);
        let paths = WideArea::embedded().unwrap();
        let is_eclipsed = |node: &usize| {
            overlay.peers[*node]
                .iter()
                .all(|peer| *peer >= overlay.hubs || overlay.withholding.contains(peer))
        };
        let eclipsed: Vec<usize> = (overlay.backbone() as usize..overlay.peers.len())
            .filter(is_eclipsed)
            .collect();
        let reached = |ordinary_nodes_forward| {
            let delivered = overlay.flood(
                &FreezeConfig {
                    ordinary_nodes_forward,
                    ..WITHHELD
                },
                paths,
            );
            eclipsed
                .iter()
                .filter(|node| delivered[**node] < i64::MAX)
                .count()
        };
        // Without forwarding, only the origin and its direct peers can be among them.
        assert!(reached(false) <= CLUSTER_NODES as usize && reached(true) == eclipsed.len());
    }
}
