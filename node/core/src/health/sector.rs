//! A coordinator's judgement of its sector.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentClass, AgentId, Capabilities, ClusterId, Hash, NodeId, Scope};

use super::breaker::{Breaker, Symptoms};
use super::damper::Damper;
use super::host::HostMonitor;
use super::slowness::Slowness;
use super::{BreakerCause, BreakerStatus, HealthRules, OrderBook, ProbeOutcome};
use crate::heartbeat::HEARTBEAT_INTERVAL_US;
use crate::lead::Fencing;
use crate::registry::SectorView;
use crate::time::TimeUs;

/// A host that was not heard for a day is missed no more.
const SEEN_WITHIN_US: i64 = 24 * 3_600_000_000;
/// A group that has committed not even a lease for so long has lost its quorum.
const STALLED_AFTER_US: i64 = 15_000_000;
/// From so many slow agents in one cluster on, their hosts have failed.
const SLOW_IN_CLUSTER: usize = 3;
/// Slow agents named in one summary, at most.
const SLOW_NAMED_MAX: usize = 512;
/// A cascade doubles from one such window to the next, twice,
const CASCADE_WINDOW_US: i64 = 10_000_000;
/// and takes at least one host in so many: among hundreds, one, two and four fail in turn by chance.
const CASCADE_ONE_IN: usize = 5;

/// What a coordinator tells the mesh with its summary, and what the next coordinator goes on from. Empty while all is well.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SectorHealth {
    /// Hosts that count and were not heard within a day, or not yet.
    pub unseen: BTreeSet<NodeId>,
    /// Hosts that count and are down, silent, gone or flapping.
    pub absent: BTreeSet<NodeId>,
    /// Hosts that witnesses do not reach either.
    pub down: BTreeSet<NodeId>,
    /// Hosts that were down lately, and whose next outage is no new failure.
    pub unsteady: BTreeSet<NodeId>,
    pub slow: BTreeSet<AgentId>,
    /// Those of the sector and its clusters that are not closed, or not for long.
    pub breakers: BTreeMap<Scope, BreakerStatus>,
    /// [`OrderBook::digest`] at the coordinator.
    pub orders: Option<Hash>,
}

impl SectorHealth {
    /// Drops what a coordinator made up or has no say in, which bounds its word by the size of its sector.
    pub fn confine(&mut self, is_in_sector: impl Fn(Scope) -> bool, is_host: impl Fn(NodeId) -> bool) {
        let Self { unseen, absent, down, unsteady, slow, breakers, orders: _ } = self;
        for hosts in [unseen, absent, down, unsteady] {
            hosts.retain(|host| is_host(*host));
        }
        slow.retain(|agent| is_in_sector(Scope::Agent(*agent)));
        breakers.retain(|scope, _| !matches!(scope, Scope::Agent(_)) && is_in_sector(*scope));
    }

    /// Whether it differs from what was `told` in what can't wait for the next summary.
    #[must_use]
    pub fn is_news(&self, told: &Self) -> bool {
        (&self.unseen, &self.absent, &self.breakers, self.orders)
            != (&told.unseen, &told.absent, &told.breakers, told.orders)
    }
}

/// Finds failures in one sector and works its breakers.
#[derive(Clone, Debug)]
pub struct SectorMonitor {
    hosts: BTreeMap<NodeId, HostMonitor>,
    agents: BTreeMap<AgentId, Slowness>,
    /// Hosts with a share in the slowness of a cluster. Its lead measures that and may lie, so it counts for no other breaker.
    slow_hosts: BTreeMap<(Scope, NodeId), Damper>,
    sampled: TimeUs,
    /// The group's newest position, and since when it is known.
    committed: (Fencing, TimeUs),
    breakers: BTreeMap<Scope, Breaker>,
}

impl SectorMonitor {
    /// Goes on from the `last` word that was heard of the sector.
    #[must_use]
    pub fn resume(now: TimeUs, view: &SectorView, last: &SectorHealth) -> Self {
        let hosts = view.hosts().map(|(host, heartbeat)| {
            (host, HostMonitor::new(now, *heartbeat, last.down.contains(&host), last.unsteady.contains(&host)))
        });
        let breakers = last.breakers.iter().map(|(scope, status)| (*scope, Breaker::resume(now, *status)));
        Self {
            hosts: hosts.collect(),
            agents: BTreeMap::new(),
            slow_hosts: BTreeMap::new(),
            sampled: now,
            committed: (view.version(), now),
            breakers: breakers.collect(),
        }
    }

    /// At most `room` hosts that the caller is to probe now: the suspected, and one that is down, so that the dead crowd out nobody.
    pub fn begin_probes(&mut self, now: TimeUs, room: usize) -> Vec<NodeId> {
        let (down, others): (Vec<_>, Vec<_>) = self.hosts.iter_mut().partition(|(_, host)| host.is_down);
        let in_turn = others.into_iter().chain(down.into_iter().min_by_key(|(_, host)| host.probed));
        in_turn.filter_map(|(id, host)| host.begin_probe(now).then_some(*id)).take(room).collect()
    }

    /// Takes in what came of a probe; false when that is no news.
    pub fn on_probe(&mut self, now: TimeUs, host: NodeId, outcome: ProbeOutcome) -> bool {
        self.hosts.get_mut(&host).is_some_and(|host| host.on_probe(now, outcome))
    }

    /// Looks at the registry; to be called about once a second.
    pub fn poll(&mut self, now: TimeUs, view: &SectorView, rules: &HealthRules, orders: &OrderBook) -> SectorHealth {
        for (id, heartbeat) in view.hosts() {
            let host = self.hosts.entry(id).or_insert_with(|| HostMonitor::new(now, *heartbeat, false, false));
            host.observe(now, *heartbeat);
        }
        let heard = |host| view.host(host).map(|heartbeat| heartbeat.last_heartbeat.wall);
        self.hosts.retain(|host, _| heard(*host).is_some_and(|at| now.since_us(at) < SEEN_WITHIN_US));
        if now.since_us(self.sampled) >= HEARTBEAT_INTERVAL_US {
            self.sample_delays(now, view);
        }
        let counted: BTreeSet<NodeId> = rules.census.hosts(view.sector()).map(|(host, _)| host).collect();
        self.poll_breakers(now, view, &counted, rules, orders);
        if view.version() != self.committed.0 {
            self.committed = (view.version(), now);
        }
        // Anybody may lead a cluster, and must not change the mode by withholding the heartbeats of others.
        let has_quorum = now.since_us(self.committed.1) < STALLED_AFTER_US;
        let is_there = |host: &HostMonitor| host.is_up(now) || has_quorum && host.answers();
        let slow = self.agents.iter().filter(|(_, agent)| agent.is_slow());
        SectorHealth {
            unseen: counted.iter().copied().filter(|host| !self.hosts.contains_key(host)).collect(),
            absent: &counted & &self.hosts_that(|host| !is_there(host) || host.is_flapping(now)),
            down: self.hosts_that(|host| host.is_down),
            unsteady: &counted & &self.hosts_that(|host| host.outages.is_unsteady(now)),
            slow: slow.map(|(id, _)| *id).take(SLOW_NAMED_MAX).collect(),
            breakers: self
                .breakers
                .iter()
                .filter_map(|(scope, breaker)| Some((*scope, breaker.status(now)?)))
                .collect(),
            orders: orders.digest(),
        }
    }

    fn hosts_that(&self, holds: impl Fn(&HostMonitor) -> bool) -> BTreeSet<NodeId> {
        self.hosts.iter().filter(|(_, host)| holds(host)).map(|(id, _)| *id).collect()
    }

    fn sample_delays(&mut self, now: TimeUs, view: &SectorView) {
        self.sampled = now;
        let mut before = std::mem::take(&mut self.agents);
        let mut slow: BTreeMap<ClusterId, Vec<NodeId>> = BTreeMap::new();
        for record in view.iter() {
            // How long people and programs take depends on what they were asked.
            let has_pace = record.class != AgentClass::F && !record.capabilities.contains(Capabilities::ATTACHED);
            // Without the queue: to be busy is no failure.
            let delay_us = record.impedance.one_way_p50_us.saturating_add(record.impedance.processing_p50_us);
            if has_pace && delay_us > 0 && self.hosts.get(&record.host).is_some_and(|host| host.is_up(now)) {
                let mut agent = before.remove(&record.agent).unwrap_or_default();
                agent.observe(delay_us);
                if agent.is_slow() {
                    slow.entry(record.cluster).or_default().push(record.host);
                }
                self.agents.insert(record.agent, agent);
            }
        }
        self.slow_hosts.retain(|_, damper| damper.is_unsteady(now));
        for (cluster, hosts) in slow.into_iter().filter(|(_, hosts)| hosts.len() >= SLOW_IN_CLUSTER) {
            for host in hosts {
                self.slow_hosts.entry((Scope::Cluster(cluster), host)).or_default().on_failure(now, now);
            }
        }
    }

    fn poll_breakers(
        &mut self,
        now: TimeUs,
        view: &SectorView,
        counted: &BTreeSet<NodeId>,
        HealthRules { thresholds, .. }: &HealthRules,
        orders: &OrderBook,
    ) {
        let mut scopes = BTreeMap::from([(Scope::Sector(view.sector()), self.hosts_that(|_| true))]);
        for record in view.iter() {
            scopes.entry(Scope::Cluster(record.cluster)).or_default().insert(record.host);
        }
        self.breakers.retain(|scope, _| scopes.contains_key(scope));
        for (scope, hosts) in scopes {
            let mut symptoms = Symptoms { reset: orders.closed_at(scope), ..Symptoms::default() };
            for (id, host) in hosts.iter().filter_map(|id| self.hosts.get_key_value(id)) {
                symptoms.answers |= host.is_up(now);
                if counted.contains(id) {
                    let slow = self.slow_hosts.get(&(scope, *id)).copied().unwrap_or_default();
                    symptoms.failures.extend(host.outages.began.max(slow.began));
                    symptoms.is_ailing |=
                        host.is_down && host.outages.is_unsteady(now) || slow.last == Some(self.sampled);
                }
            }
            let is_sector = matches!(scope, Scope::Sector(_));
            let limit = if is_sector { thresholds.sector_failures } else { thresholds.cluster_failures };
            self.breakers.entry(scope).or_default().poll(now, symptoms, |failures| {
                let cascade = (is_sector && is_cascade(now, failures, counted.len())).then_some(BreakerCause::Cascade);
                (failures.len() > limit).then_some(BreakerCause::Failures(failures.len() as u64)).or(cascade)
            });
        }
    }
}

fn is_cascade(now: TimeUs, failures: &[TimeUs], hosts: usize) -> bool {
    let within = |window| failures.iter().filter(|at| now.since_us(**at) / CASCADE_WINDOW_US == window).count();
    let [third, second, first] = [0, 1, 2].map(within);
    first > 0 && second / 2 >= first && third / 2 >= second && failures.len() >= hosts / CASCADE_ONE_IN
}
