//! Sector health monitoring, run by the sector's coordinator.

use std::collections::{BTreeMap, BTreeSet};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentClass, AgentId, Capabilities, ClusterId, Hash, NodeId, Scope};
use mesh30k_types::time::TimeUs;

use super::breaker::{Breaker, HealthSignals};
use super::damper::Damper;
use super::host::HostMonitor;
use super::slowness::Slowness;
use super::{BreakerCause, BreakerOverrides, BreakerStatus, HealthRules, ProbeOutcome};
use crate::fencing::FencingToken;
use crate::heartbeat::HEARTBEAT_INTERVAL_US;
use crate::registry::SectorView;

/// Retention time for silent hosts (one day). After this time, a host is no longer tracked or
/// counted as absent.
const SEEN_WITHIN_US: i64 = 24 * 3_600_000_000;
/// Timeout for detecting quorum loss. The sector's Raft group is assumed to have lost its quorum if
/// it commits no entry for this long.
const STALLED_AFTER_US: i64 = 15_000_000;
/// Minimum number of slow agents in one cluster before their hosts count as failed.
const SLOW_IN_CLUSTER: usize = 3;
/// Maximum number of slow agents listed in one summary.
const SLOW_LISTED_MAX: usize = 512;
/// Window length for detecting a cascading failure. A failure is cascading if the failure count
/// doubles twice over three consecutive windows.
const CASCADE_WINDOW_US: i64 = 10_000_000;
/// A cascading failure must also affect at least one fifth of the hosts. In a large sector, a
/// sequence of one, two and four failures can occur by chance.
const CASCADE_ONE_IN: usize = 5;

/// The health report that a coordinator publishes with its sector summary. The next coordinator
/// resumes from this report. It is empty while the sector is healthy.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SectorHealth {
    /// Hosts with a non-zero weight that have sent no heartbeat in the last day.
    pub unseen: BTreeSet<NodeId>,
    /// Hosts with a non-zero weight that are down, silent or flapping, or have shut down.
    pub absent: BTreeSet<NodeId>,
    /// Hosts confirmed down by indirect probes from other nodes.
    pub down: BTreeSet<NodeId>,
    /// Hosts that were recently down. Flap damping applies to their next outage.
    pub unsteady: BTreeSet<NodeId>,
    pub slow: BTreeSet<AgentId>,
    /// Status of the sector and cluster breakers. Only open, half-open and recently closed breakers
    /// are listed.
    pub breakers: BTreeMap<Scope, BreakerStatus>,
    /// The coordinator's [`BreakerOverrides::digest`].
    pub orders: Option<Hash>,
}

impl SectorHealth {
    /// Removes entries that do not exist or belong to another sector. This also bounds the report
    /// by the size of the sector.
    pub fn confine(
        &mut self,
        is_in_sector: impl Fn(Scope) -> bool,
        is_host: impl Fn(NodeId) -> bool,
    ) {
        let Self {
            unseen,
            absent,
            down,
            unsteady,
            slow,
            breakers,
            orders: _,
        } = self;
        for hosts in [unseen, absent, down, unsteady] {
            hosts.retain(|host| is_host(*host));
        }
        slow.retain(|agent| is_in_sector(Scope::Agent(*agent)));
        breakers.retain(|scope, _| !matches!(scope, Scope::Agent(_)) && is_in_sector(*scope));
    }

    /// Returns `true` if this report differs significantly from `published`. Such a change is
    /// published before the next regular summary.
    pub fn is_changed(&self, published: &Self) -> bool {
        (&self.unseen, &self.absent, &self.breakers, self.orders)
            != (
                &published.unseen,
                &published.absent,
                &published.breakers,
                published.orders,
            )
    }
}

/// Detects failures in one sector and runs its circuit breakers.
#[derive(Clone, Debug)]
pub struct SectorMonitor {
    hosts: BTreeMap<NodeId, HostMonitor>,
    agents: BTreeMap<AgentId, Slowness>,
    /// Hosts of slow agents, per cluster. These hosts count only towards that cluster's breaker,
    /// because a dishonest cluster lead could falsify the latency measurements.
    slow_hosts: BTreeMap<(Scope, NodeId), Damper>,
    sampled: TimeUs,
    /// The newest position in the sector's Raft log, and the time at which it was first seen.
    committed: (FencingToken, TimeUs),
    breakers: BTreeMap<Scope, Breaker>,
}

impl SectorMonitor {
    /// Creates a monitor that resumes from the sector's `last` known health report.
    pub fn resume(now: TimeUs, view: &SectorView, last: &SectorHealth) -> Self {
        let hosts = view.hosts().map(|(host, heartbeat)| {
            (
                host,
                HostMonitor::new(
                    now,
                    *heartbeat,
                    last.down.contains(&host),
                    last.unsteady.contains(&host),
                ),
            )
        });
        let breakers = last
            .breakers
            .iter()
            .map(|(scope, status)| (*scope, Breaker::resume(now, *status)));
        Self {
            hosts: hosts.collect(),
            agents: BTreeMap::new(),
            slow_hosts: BTreeMap::new(),
            sampled: now,
            committed: (view.version(), now),
            breakers: breakers.collect(),
        }
    }

    /// Returns up to `room` hosts to probe now. Suspected hosts come first. At most one
    /// confirmed-down host is included, so dead hosts cannot use up the probe budget.
    pub fn begin_probes(&mut self, now: TimeUs, room: usize) -> Vec<NodeId> {
        let (down, others): (Vec<_>, Vec<_>) =
            self.hosts.iter_mut().partition(|(_, host)| host.is_down);
        let candidates = others
            .into_iter()
            .chain(down.into_iter().min_by_key(|(_, host)| host.probed));
        candidates
            .filter_map(|(id, host)| host.begin_probe(now).then_some(*id))
            .take(room)
            .collect()
    }

    /// Records a probe result. Returns `false` if it changes nothing.
    pub fn on_probe(&mut self, now: TimeUs, host: NodeId, outcome: ProbeOutcome) -> bool {
        self.hosts
            .get_mut(&host)
            .is_some_and(|host| host.on_probe(now, outcome))
    }

    /// Updates the monitor from the registry and returns the health report. Call this about once
    /// per second.
    pub fn poll(
        &mut self,
        now: TimeUs,
        view: &SectorView,
        rules: &HealthRules,
        orders: &BreakerOverrides,
    ) -> SectorHealth {
        for (id, heartbeat) in view.hosts() {
            let host = self
                .hosts
                .entry(id)
                .or_insert_with(|| HostMonitor::new(now, *heartbeat, false, false));
            host.observe(now, *heartbeat);
        }

        let last_heartbeat_at = |host| {
            view.host(host)
                .map(|heartbeat| heartbeat.last_heartbeat.wall)
        };
        self.hosts.retain(|host, _| {
            last_heartbeat_at(*host).is_some_and(|at| now.since_us(at) < SEEN_WITHIN_US)
        });

        if now.since_us(self.sampled) >= HEARTBEAT_INTERVAL_US {
            self.sample_delays(now, view);
        }

        let counted: BTreeSet<NodeId> = rules
            .census
            .hosts(view.sector())
            .map(|(host, _)| host)
            .collect();
        self.poll_breakers(now, view, &counted, rules, orders);

        if view.version() != self.committed.0 {
            self.committed = (view.version(), now);
        }
        // Count a host as present if it answers probes. Otherwise a cluster lead, which can be any
        // node, could change the operating mode by withholding heartbeats.
        let has_quorum = now.since_us(self.committed.1) < STALLED_AFTER_US;
        let is_present = |host: &HostMonitor| host.is_up(now) || has_quorum && host.answers();
        let slow = self.agents.iter().filter(|(_, agent)| agent.is_slow());

        SectorHealth {
            unseen: counted
                .iter()
                .copied()
                .filter(|host| !self.hosts.contains_key(host))
                .collect(),
            absent: &counted & &self.hosts_that(|host| !is_present(host) || host.is_flapping(now)),
            down: self.hosts_that(|host| host.is_down),
            unsteady: &counted & &self.hosts_that(|host| host.outages.is_unsteady(now)),
            slow: slow.map(|(id, _)| *id).take(SLOW_LISTED_MAX).collect(),
            breakers: self
                .breakers
                .iter()
                .filter_map(|(scope, breaker)| Some((*scope, breaker.status(now)?)))
                .collect(),
            orders: orders.digest(),
        }
    }

    fn hosts_that(&self, holds: impl Fn(&HostMonitor) -> bool) -> BTreeSet<NodeId> {
        self.hosts
            .iter()
            .filter(|(_, host)| holds(host))
            .map(|(id, _)| *id)
            .collect()
    }

    fn sample_delays(&mut self, now: TimeUs, view: &SectorView) {
        self.sampled = now;
        let mut before = std::mem::take(&mut self.agents);

        let mut slow: BTreeMap<ClusterId, Vec<NodeId>> = BTreeMap::new();
        for record in view.iter() {
            // The latency of people and attached programs depends on the request, so it has no
            // baseline.
            let has_baseline = record.class != AgentClass::F
                && !record.capabilities.contains(Capabilities::ATTACHED);
            // Exclude queueing time, because being busy is not a failure.
            let delay_us = record
                .impedance
                .one_way_p50_us
                .saturating_add(record.impedance.processing_p50_us);

            if has_baseline
                && delay_us > 0
                && self
                    .hosts
                    .get(&record.host)
                    .is_some_and(|host| host.is_up(now))
            {
                let mut agent = before.remove(&record.agent).unwrap_or_default();
                agent.observe(delay_us);
                if agent.is_slow() {
                    slow.entry(record.cluster).or_default().push(record.host);
                }
                self.agents.insert(record.agent, agent);
            }
        }

        self.slow_hosts.retain(|_, damper| damper.is_unsteady(now));
        for (cluster, hosts) in slow
            .into_iter()
            .filter(|(_, hosts)| hosts.len() >= SLOW_IN_CLUSTER)
        {
            for host in hosts {
                self.slow_hosts
                    .entry((Scope::Cluster(cluster), host))
                    .or_default()
                    .on_failure(now, now);
            }
        }
    }

    fn poll_breakers(
        &mut self,
        now: TimeUs,
        view: &SectorView,
        counted: &BTreeSet<NodeId>,
        HealthRules { thresholds, .. }: &HealthRules,
        orders: &BreakerOverrides,
    ) {
        let mut scopes =
            BTreeMap::from([(Scope::Sector(view.sector()), self.hosts_that(|_| true))]);
        for record in view.iter() {
            scopes
                .entry(Scope::Cluster(record.cluster))
                .or_default()
                .insert(record.host);
        }
        self.breakers.retain(|scope, _| scopes.contains_key(scope));

        for (scope, hosts) in scopes {
            let mut signals = HealthSignals {
                reset: orders.closed_at(scope),
                ..HealthSignals::default()
            };
            for (id, host) in hosts.iter().filter_map(|id| self.hosts.get_key_value(id)) {
                signals.answers |= host.is_up(now);
                if counted.contains(id) {
                    let slow = self
                        .slow_hosts
                        .get(&(scope, *id))
                        .copied()
                        .unwrap_or_default();
                    signals.failures.extend(host.outages.began.max(slow.began));
                    signals.has_unrecovered_failure |= host.is_down
                        && host.outages.is_unsteady(now)
                        || slow.last == Some(self.sampled);
                }
            }

            let is_sector = matches!(scope, Scope::Sector(_));
            let limit = if is_sector {
                thresholds.sector_failures
            } else {
                thresholds.cluster_failures
            };
            self.breakers
                .entry(scope)
                .or_default()
                .poll(now, signals, |failures| {
                    if failures.len() > limit {
                        Some(BreakerCause::Failures(failures.len() as u64))
                    } else if is_sector && is_cascade(now, failures, counted.len()) {
                        Some(BreakerCause::Cascade)
                    } else {
                        None
                    }
                });
        }
    }
}

fn is_cascade(now: TimeUs, failures: &[TimeUs], hosts: usize) -> bool {
    let within = |window| {
        failures
            .iter()
            .filter(|at| now.since_us(**at) / CASCADE_WINDOW_US == window)
            .count()
    };

    // Window 0 is the most recent one, so `first` is the oldest.
    let [third, second, first] = [0, 1, 2].map(within);
    first > 0
        && second / 2 >= first
        && third / 2 >= second
        && failures.len() >= hosts / CASCADE_ONE_IN
}
