//! Simulated mesh in virtual time, with real registries and monitors. Each host has one agent, and
//! each cluster has thirty hosts.

use std::collections::BTreeSet;

use mesh30k_ledger::features::topology::Service;
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::types::{AccountId, AgentClass, ClusterId, NodeId, Scope, SectorId, Uftns};
use mesh30k_types::time::TimeUs;

use crate::fencing::FencingToken;
use crate::health::*;
use crate::heartbeat::{BatchKind, SignedHostBatch, VerifiedBatch};
use crate::registry::{AgentRegistration, Registry};
use crate::test_support::{batch, registration, report};

const SECTORS: u64 = 6;
/// Number of hosts per sector. Host ids are consecutive across sectors.
pub(super) const HOSTS: u64 = 100;

pub(super) fn standing(host: u64) -> LedgerHostRecord {
    LedgerHostRecord {
        node: NodeId(host),
        sector: cluster_of(host).sector,
        agents: 1,
        service: Service {
            days: 3,
            ..Service::default()
        },
        account: AccountId([0; 20]),
        bond: Uftns::ZERO,
    }
}

pub(super) fn cluster_of(host: u64) -> ClusterId {
    ClusterId {
        sector: SectorId((host / HOSTS) as u32),
        index: (host % HOSTS / 30) as u32,
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Fate {
    Up,
    Slow,
    /// Witnesses can reach the host, but its coordinator cannot.
    BadLink,
    /// The cluster lead drops the host's heartbeats.
    Muted,
    /// The host's heartbeats arrive, but it receives nothing.
    Deaf,
    Dead,
}

pub(super) struct World {
    second: u64,
    sectors: Vec<(Registry, SectorMonitor)>,
    pub(super) mesh: MeshMonitor,
    pub(super) rules: HealthRules,
    pub(super) orders: BreakerOverrides,
    /// Sectors whose coordinators' reports are dropped.
    pub(super) cut_off: BTreeSet<u32>,
    pub(super) view: HealthView,
    /// Every mode change since the mesh formed.
    pub(super) modes: Vec<Mode>,
    pub(super) breakers: Vec<(Scope, BreakerCause)>,
}

impl World {
    pub(super) fn formed() -> Self {
        let mut world = Self::unheard();
        world.run(60, Fate::Up, |_| true);
        assert_eq!(std::mem::take(&mut world.modes), [Mode::Full]);
        world
    }

    /// Creates a mesh in which all hosts are registered but none has sent a heartbeat.
    pub(super) fn unheard() -> Self {
        let sector = |sector| {
            let mut registry = Registry::new(SectorId(sector as u32));
            let seat = |host| AgentRegistration {
                cluster: cluster_of(host),
                ..registration(host, host, AgentClass::C)
            };
            registry.set_registrations((0..SECTORS * HOSTS).map(seat));
            let monitor =
                SectorMonitor::resume(TimeUs(0), registry.view(), &SectorHealth::default());
            (registry, monitor)
        };
        Self {
            second: 1_000_000,
            sectors: (0..SECTORS).map(sector).collect(),
            mesh: MeshMonitor::default(),
            rules: HealthRules {
                thresholds: Thresholds {
                    cluster_failures: 5,
                    sector_failures: 50,
                    global_sectors: 10,
                },
                census: HostWeights::take(&Vec::from_iter((0..SECTORS * HOSTS).map(standing)), 8),
                has_second_operator: true,
            },
            orders: BreakerOverrides::default(),
            cut_off: BTreeSet::new(),
            view: HealthView::default(),
            modes: Vec::new(),
            breakers: Vec::new(),
        }
    }

    pub(super) fn now(&self) -> TimeUs {
        TimeUs(self.second as i64 * 1_000_000)
    }

    pub(super) fn replace_coordinators(&mut self) {
        let now = self.now();
        for (registry, monitor) in &mut self.sectors {
            *monitor = SectorMonitor::resume(
                now,
                registry.view(),
                self.mesh.last(registry.view().sector()).unwrap(),
            );
        }
    }

    /// Runs for `seconds`. Hosts selected by `hit` behave as `fate`, and the others are up.
    pub(super) fn run(&mut self, seconds: u64, fate: Fate, hit: impl Fn(u64) -> bool) {
        for _ in 0..seconds {
            self.second += 1;
            for sector in 0..SECTORS {
                self.live(sector, |host| if hit(host) { fate } else { Fate::Up });
            }
            let view = self.mesh.poll(self.now(), &self.rules, &self.orders);
            self.modes
                .extend(view.mode.filter(|_| view.mode != self.view.mode));
            let changed = view
                .breakers
                .iter()
                .filter(|(scope, status)| self.view.breakers.get(scope) != Some(status));
            self.breakers
                .extend(changed.map(|(scope, status)| (*scope, status.cause)));
            self.view = view;
        }
    }

    fn live(&mut self, sector: u64, fate: impl Fn(u64) -> Fate) {
        let now = self.now();
        let second = self.second;
        let (registry, monitor) = &mut self.sectors[sector as usize];
        let beats = |host: &u64| {
            host % 5 == second % 5 && matches!(fate(*host), Fate::Up | Fate::Slow | Fate::Deaf)
        };
        let batches = (sector * HOSTS..(sector + 1) * HOSTS)
            .filter(beats)
            .map(|host| {
                let reports = vec![report(
                    host,
                    if fate(host) == Fate::Slow {
                        300_000
                    } else {
                        100_000
                    },
                )];
                let batch = batch(host, second, BatchKind::Full, now, reports);
                VerifiedBatch::trusted(SignedHostBatch {
                    batch,
                    signature: Signature([0; 64]),
                })
                .unwrap()
            });
        assert_eq!(registry.apply(FencingToken::new(1, second), batches), []);
        for host in monitor.begin_probes(now, 32) {
            let outcome = match fate(host.0) {
                Fate::Muted => ProbeOutcome::Answers,
                fate => ProbeOutcome::of_witnesses(
                    &[false, !matches!(fate, Fate::Dead | Fate::Deaf)],
                    3,
                ),
            };
            monitor.on_probe(now, host, outcome);
        }
        let health = monitor.poll(now, registry.view(), &self.rules, &self.orders);
        if !self.cut_off.contains(&(sector as u32)) {
            self.mesh.on_health(now, SectorId(sector as u32), health);
        }
    }

    pub(super) fn causes(&self, scope: Scope) -> Vec<BreakerCause> {
        self.breakers
            .iter()
            .filter(|(of, _)| *of == scope)
            .map(|(_, cause)| *cause)
            .collect()
    }
}
