//! A mesh in virtual time: real registries and monitors, hosts of one agent each, thirty a cluster.

use std::collections::BTreeSet;

use mesh30k_ledger::features::topology::Service;
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::types::{AccountId, AgentClass, ClusterId, NodeId, Scope, SectorId, Uftns};

use crate::health::*;
use crate::heartbeat::{BatchKind, SignedHostBatch, VerifiedBatch};
use crate::lead::Fencing;
use crate::placement::{PlacementError, PlacementRequest, place, place_around};
use crate::registry::{AgentRegistration, Registry, RegistryView};
use crate::test_support::{batch, registration, report};
use crate::time::TimeUs;

const SECTORS: u64 = 6;
/// Hosts of a sector; they are numbered through.
pub(super) const HOSTS: u64 = 100;

pub(super) fn standing(host: u64) -> HostStanding {
    HostStanding {
        node: NodeId(host),
        sector: cluster_of(host).sector,
        agents: 1,
        service: Service { days: 3, ..Service::default() },
        account: AccountId([0; 20]),
        bond: Uftns::ZERO,
    }
}

pub(super) fn cluster_of(host: u64) -> ClusterId {
    ClusterId { sector: SectorId((host / HOSTS) as u32), index: (host % HOSTS / 30) as u32 }
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Fate {
    Up,
    Slow,
    /// Witnesses reach it, its coordinator does not.
    BadLink,
    /// Its lead drops its heartbeats.
    Muted,
    /// Its heartbeats arrive, and nothing reaches it.
    Deaf,
    Dead,
}

pub(super) struct World {
    second: u64,
    sectors: Vec<(Registry, SectorMonitor)>,
    pub(super) mesh: MeshMonitor,
    pub(super) rules: HealthRules,
    pub(super) orders: OrderBook,
    /// Sectors whose coordinators are not heard.
    pub(super) cut_off: BTreeSet<u32>,
    pub(super) view: HealthView,
    /// Every change since the mesh formed.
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

    /// All hosts are on the ledger, and none has sent a heartbeat.
    pub(super) fn unheard() -> Self {
        let sector = |sector| {
            let mut registry = Registry::new(SectorId(sector as u32));
            let seat =
                |host| AgentRegistration { cluster: cluster_of(host), ..registration(host, host, AgentClass::C) };
            registry.set_registrations((0..SECTORS * HOSTS).map(seat));
            let monitor = SectorMonitor::resume(TimeUs(0), registry.view(), &SectorHealth::default());
            (registry, monitor)
        };
        Self {
            second: 1_000_000,
            sectors: (0..SECTORS).map(sector).collect(),
            mesh: MeshMonitor::default(),
            rules: HealthRules {
                thresholds: Thresholds { cluster_failures: 5, sector_failures: 50, global_sectors: 10 },
                census: Census::take(&Vec::from_iter((0..SECTORS * HOSTS).map(standing)), 8),
                has_second_operator: true,
            },
            orders: OrderBook::default(),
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
            *monitor = SectorMonitor::resume(now, registry.view(), self.mesh.last(registry.view().sector()).unwrap());
        }
    }

    /// For so many seconds the hosts that are `hit` have this fate, and the others are up.
    pub(super) fn run(&mut self, seconds: u64, fate: Fate, hit: impl Fn(u64) -> bool) {
        for _ in 0..seconds {
            self.second += 1;
            (0..SECTORS).for_each(|sector| self.live(sector, |host| if hit(host) { fate } else { Fate::Up }));
            let view = self.mesh.poll(self.now(), &self.rules, &self.orders);
            self.modes.extend(view.mode.filter(|_| view.mode != self.view.mode));
            let changed = view.breakers.iter().filter(|(scope, status)| self.view.breakers.get(scope) != Some(status));
            self.breakers.extend(changed.map(|(scope, status)| (*scope, status.cause)));
            self.view = view;
        }
    }

    fn live(&mut self, sector: u64, fate: impl Fn(u64) -> Fate) {
        let (now, second) = (self.now(), self.second);
        let (registry, monitor) = &mut self.sectors[sector as usize];
        let beats = |host: &u64| host % 5 == second % 5 && matches!(fate(*host), Fate::Up | Fate::Slow | Fate::Deaf);
        let batches = (sector * HOSTS..(sector + 1) * HOSTS).filter(beats).map(|host| {
            let reports = vec![report(host, if fate(host) == Fate::Slow { 300_000 } else { 100_000 })];
            let batch = batch(host, second, BatchKind::Full, now, reports);
            VerifiedBatch::trusted(SignedHostBatch { batch, signature: Signature([0; 64]) }).unwrap()
        });
        assert_eq!(registry.apply(Fencing::new(1, second), batches), []);
        for host in monitor.begin_probes(now, 32) {
            let outcome = match fate(host.0) {
                Fate::Muted => ProbeOutcome::Answers,
                fate => ProbeOutcome::of_witnesses(&[false, !matches!(fate, Fate::Dead | Fate::Deaf)], 3),
            };
            monitor.on_probe(now, host, outcome);
        }
        let health = monitor.poll(now, registry.view(), &self.rules, &self.orders);
        if !self.cut_off.contains(&(sector as u32)) {
            self.mesh.on_health(now, SectorId(sector as u32), health);
        }
    }

    /// The agents of sector 0 that get the parts of a task.
    pub(super) fn place(&self, request: &PlacementRequest) -> Result<BTreeSet<u64>, PlacementError> {
        let view = RegistryView::new().with_sector(self.sectors[0].0.view().clone());
        let plain = |request: &_| place(&view, &Default::default(), &Default::default(), request, self.now());
        Ok(place_around(&view, (&self.view, 1), request, plain)?.iter().map(|choice| choice.agent.0).collect())
    }

    pub(super) fn causes(&self, scope: Scope) -> Vec<BreakerCause> {
        self.breakers.iter().filter(|(of, _)| *of == scope).map(|(_, cause)| *cause).collect()
    }
}
