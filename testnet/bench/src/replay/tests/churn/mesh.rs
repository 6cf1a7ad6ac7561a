//! The node's registry, failure detector, operating mode and placement, driven by the hosts of a
//! trace.
//!
//! The trace changes once an hour, so only the first seconds of each hour are simulated. Hosts
//! leave without notice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mesh30k_ledger::features::policy::Policy;
use mesh30k_ledger::features::topology::{NodeRecord, TopologyChanges};
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::ChangeSet;
use mesh30k_ledger::types::{Capabilities, NodeId, SectorId};
use mesh30k_membership::sectors::{away, registrations};
use mesh30k_membership_core::fencing::FencingToken;
use mesh30k_membership_core::freeze::ActiveFreezes;
use mesh30k_membership_core::health::{
    BreakerOverrides, HealthRules, HealthView, HostWeights, LedgerHostRecord, MeshMonitor,
    ProbeOutcome, SectorMonitor, Thresholds,
};
use mesh30k_membership_core::heartbeat::{
    BatchKind, HEARTBEAT_INTERVAL_US, SignedHostBatch, VerifiedBatch,
};
use mesh30k_membership_core::registry::{Record, Registry, RegistryView};
use mesh30k_membership_core::test_support::{batch, report};
use mesh30k_runtime::roster::Roster;
use mesh30k_tasks_core::placement::observed::Observed;
use mesh30k_tasks_core::placement::{MeshView, Order, PlacementError, PlacementRequest, rank};
use mesh30k_types::time::TimeUs;

use super::network::Network;

/// Number of heartbeat intervals in which a departure is detected and changes the operating mode.
const ROUNDS: i64 = 7;
/// The simulated part of an hour.
pub(super) const WINDOW_MS: u64 = (ROUNDS * HEARTBEAT_INTERVAL_US / 1_000) as u64;
const LATENCY_US: u64 = 50_000;

#[derive(Default)]
pub(super) struct Mesh {
    pub(super) roster: Roster,
    pub(super) health: HealthView,
    registries: BTreeMap<SectorId, Registry>,
    monitor: MeshMonitor,
    now: TimeUs,
    /// Number of heartbeat rounds so far. It is the sequence number of the batches and their
    /// position in the log.
    rounds: u64,
}

impl Mesh {
    pub(super) fn new(network: &Network) -> Self {
        Self {
            roster: Roster::read(&network.chain.state).unwrap(),
            ..Self::default()
        }
    }

    /// Applies the changes of a block.
    pub(super) fn follow(&mut self, changes: &ChangeSet) {
        let changes = TopologyChanges::of(changes).unwrap();
        self.roster = self.roster.with(&changes);
        if changes.agents.is_empty() && changes.removed_agents.is_empty() {
            return;
        }
        for &sector in self.roster.sectors.keys() {
            let registry = self
                .registries
                .entry(sector)
                .or_insert_with(|| Registry::new(sector));
            registry.set_registrations(registrations(&self.roster, sector));
        }
    }

    /// Simulates [`WINDOW_MS`] from the last block. The hosts that leave in this hour send one last
    /// heartbeat.
    pub(super) fn observe(&mut self, network: &Network) {
        let rules = self.rules(network);
        let orders = BreakerOverrides::default();
        let hosts_within = |hours: u64| -> Vec<NodeId> {
            let hosts = network
                .hosts
                .iter()
                .filter(|host| host.agents > 0)
                .filter_map(|host| host.node);
            hosts
                .filter(|node| network.offline_hours(*node) <= hours)
                .collect()
        };
        self.now = TimeUs(network.now().0 as i64 * 1_000);
        self.send_heartbeats(&hosts_within(1));
        // A running detector would take the skipped time for a heartbeat interval, so each hour has
        // new coordinators.
        let mut coordinators = Vec::new();
        for (&sector, registry) in &self.registries {
            let last = self.monitor.last(sector).cloned().unwrap_or_default();
            coordinators.push((
                sector,
                SectorMonitor::resume(self.now, registry.view(), &last),
            ));
        }
        let online = hosts_within(0);
        for _ in 0..ROUNDS {
            // The monitor takes a whole interval without a poll for a suspension.
            self.monitor
                .poll(self.now.plus_us(HEARTBEAT_INTERVAL_US / 2), &rules, &orders);
            self.now = self.now.plus_us(HEARTBEAT_INTERVAL_US);
            self.send_heartbeats(&online);
            for (sector, coordinator) in &mut coordinators {
                for host in coordinator.begin_probes(self.now, usize::MAX) {
                    let outcome = if online.contains(&host) {
                        ProbeOutcome::Answers
                    } else {
                        ProbeOutcome::Down
                    };
                    coordinator.on_probe(self.now, host, outcome);
                }
                let health =
                    coordinator.poll(self.now, self.registries[&*sector].view(), &rules, &orders);
                self.monitor.on_health(self.now, *sector, health);
            }
            self.health = self.monitor.poll(self.now, &rules, &orders);
        }
    }

    fn rules(&self, network: &Network) -> HealthRules {
        let state = &network.chain.state;
        let host = |record: &NodeRecord| {
            Some(LedgerHostRecord {
                node: record.id,
                sector: record.sector?,
                agents: record.agents.iter().map(|range| range.count).sum(),
                service: record.service,
                account: record.account,
                bond: query::host_bond(state, &record.account).unwrap(),
            })
        };
        let hosts: Vec<_> = self
            .roster
            .nodes
            .values()
            .filter_map(|node| host(&node.record))
            .collect();
        let census = HostWeights::take(&hosts, network.parameter(Parameter::NewHostAgents) as u32);
        HealthRules {
            thresholds: Thresholds::read(state).unwrap(),
            census,
            has_second_operator: false,
        }
    }

    fn send_heartbeats(&mut self, hosts: &[NodeId]) {
        self.rounds += 1;
        let mut batches: BTreeMap<SectorId, Vec<VerifiedBatch>> = BTreeMap::new();
        for host in hosts {
            let record = &self.roster.nodes.get(host).unwrap().record;
            let agents = record.agents.iter().flat_map(|range| range.iter());
            let reports = agents.map(|agent| report(agent.0, LATENCY_US)).collect();
            let batch = batch(host.0, self.rounds, BatchKind::Full, self.now, reports);
            let trusted = VerifiedBatch::trusted(SignedHostBatch {
                batch,
                signature: Signature([0; 64]),
            });
            batches
                .entry(record.sector.unwrap())
                .or_default()
                .push(trusted.unwrap());
        }
        for (sector, registry) in &mut self.registries {
            let refused = registry.apply(
                FencingToken::new(1, self.rounds),
                batches.remove(sector).unwrap_or_default(),
            );
            assert!(refused.is_empty(), "{refused:?}");
        }
    }

    /// Returns the nodes that the voters of a sector report as absent.
    pub(super) fn away(&self, sector: SectorId) -> BTreeSet<NodeId> {
        away(&self.roster, self.registries[&sector].view(), self.now)
    }

    /// Returns the first agent on another node that the requester would ask, or the reason to
    /// refuse the task.
    pub(super) fn place(&self, requester: NodeId) -> Result<Arc<Record>, PlacementError> {
        let sectors = self
            .registries
            .values()
            .map(|registry| Arc::clone(registry.view()));
        let view = MeshView {
            registry: &sectors.fold(RegistryView::new(), |all, sector| all.with_sector(sector)),
            freezes: &ActiveFreezes::new(),
            policy: &Policy::default(),
            health: &self.health,
            now: self.now,
            order: Order::Believed {
                requester,
                observed: &|_| Observed::default(),
            },
        };
        let request = PlacementRequest {
            capabilities: Capabilities::COMPUTE,
            excluded: BTreeSet::from([requester]),
            ..PlacementRequest::default()
        };
        Ok(rank(view, &request, self.rounds)?.swap_remove(0))
    }
}
