//! The health loop. Once per second it evaluates the sectors that this node coordinates, and the
//! mesh as a whole.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use mesh30k_api::event_log::ChangeKind;
use mesh30k_chain::LedgerReader;
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AccountId, NodeId, Scope, SectorId, Uftns};
use mesh30k_membership_core::health::{
    BreakerOverrides, HealthBulletin, HealthRules, HealthView, HostWeights, LedgerHostRecord,
    MeshMonitor, Mode, ProbeOutcome, SectorMonitor, Thresholds,
};
use mesh30k_runtime::roster::Roster;
use mesh30k_runtime::shared_tick;
use mesh30k_runtime::supervise::spawn_restarted;
use mesh30k_types::time::TimeUs;
use tokio_util::sync::CancellationToken;

use super::bonds::BondCache;
use super::follower::{exchange_commands, follow};
use super::probe::probe;
use crate::control::MeshTransport;
use crate::event_log::EventLog;
use crate::health::commands::BreakerCommandStore;
use crate::health::report;
use crate::sectors::{SectorHandle, sector_span, voters};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval for reloading host stakes and governance parameters from the ledger. They are also
/// reloaded when the roster changes.
const RULES_EVERY_US: u64 = 30_000_000;
/// Maximum number of concurrent probes. Further probes wait for a later iteration.
const PROBES_MAX: usize = 32;
const EXCHANGES_MAX: usize = 8;
/// Minimum cache time of the rules after a roster change, per node in the roster. The cost of
/// computing the rules grows with the number of nodes.
const RULES_PER_NODE_US: u64 = 1_000;
/// Up to this many sectors, the bulletin names every coordinator's term, so that ordinary nodes
/// know all coordinators.
const TERMS_MAX: usize = 16;

/// Starts the health loop. Breaker commands are stored in the data directory `data`.
pub fn start(sectors: &SectorHandle, ledger: &LedgerReader, data: &Path, stop: &CancellationToken) {
    let open = || {
        Arc::new(BreakerCommandStore::open(
            data.join("breakers.json"),
            ledger.clone(),
            sectors.transport().now().to_ms(),
        ))
    };
    let orders = Arc::clone(sectors.health().0.orders.get_or_init(open));

    spawn_restarted(
        "health",
        (sectors.clone(), orders, stop.clone()),
        |(sectors, orders, stop)| Box::pin(Service::new(sectors, orders).run(stop)),
    );
    spawn_restarted(
        "health-follower",
        (sectors.clone(), stop.clone()),
        |(sectors, stop)| {
            Box::pin(async move {
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = follow(sectors) => {}
                }
            })
        },
    );
}

struct Service<'a> {
    sectors: &'a SectorHandle,
    orders: &'a BreakerCommandStore,
    /// The cached rules, the time at which they were read, and the roster used to compute them.
    rules: Option<(Arc<HealthRules>, TimeUs, Arc<Roster>)>,
    bonds: BondCache,
    /// Whether this node was ordinary in the last check.
    is_ordinary: bool,
    /// The time at which the last bulletin was published.
    published: TimeUs,
    monitors: BTreeMap<SectorId, SectorMonitor>,
    probes: FuturesUnordered<BoxFuture<'a, (SectorId, NodeId, ProbeOutcome)>>,
    exchanges: FuturesUnordered<BoxFuture<'a, ()>>,
}

impl<'a> Service<'a> {
    fn new(sectors: &'a SectorHandle, orders: &'a BreakerCommandStore) -> Self {
        let (bonds, published, probes, exchanges) = Default::default();
        Self {
            sectors,
            orders,
            rules: None,
            bonds,
            is_ordinary: false,
            published,
            monitors: BTreeMap::new(),
            probes,
            exchanges,
        }
    }

    async fn run(mut self, stop: &CancellationToken) {
        loop {
            if let Err(error) = self.tick(self.sectors.transport().now()) {
                tracing::warn!(%error, "skipping health check: cannot read the ledger");
            }
            let mut next_tick = std::pin::pin!(shared_tick::sleep(POLL_INTERVAL));
            loop {
                tokio::select! {
                    () = stop.cancelled() => return,
                    () = &mut next_tick => break,
                    () = self.sectors.health().0.wake.notified() => break,
                    Some((sector, host, outcome)) = self.probes.next() => self.on_probe(sector, host, outcome),
                    Some(()) = self.exchanges.next() => {}
                }
            }
        }
    }

    fn tick(&mut self, now: TimeUs) -> Result<(), StateError> {
        let is_ordinary = self.sectors.transport().is_ordinary();
        if std::mem::replace(&mut self.is_ordinary, is_ordinary) != is_ordinary {
            tracing::debug!(is_ordinary, "role changed; resetting mesh health");
            self.on_role_change();
        }

        let health = self.sectors.health();
        let transport = self.sectors.transport();
        let rules = self.rules(now)?;
        let overrides = self.orders.overrides().clone();

        let coordinated = self.sectors.voter_groups().coordinated();
        self.monitors
            .retain(|sector, _| coordinated.contains(sector));
        health
            .state()
            .own
            .retain(|sector, _| coordinated.contains(sector));
        for sector in coordinated {
            self.check_sector(now, sector, &rules, &overrides);
        }
        self.sync_commands(&overrides);

        let old = health.view();
        let mut state = health.state();
        let mut new = if is_ordinary {
            state.followed.view(now, &rules, &overrides)
        } else {
            state.mesh.poll(now, &rules, &overrides)
        };
        drop(state);
        if self.orders.ledger.genesis().kind().is_membership_closed() {
            // The machines of a private mesh are often switched off. That is no reason to refuse
            // work on the others.
            new.mode = new.mode.and(Some(Mode::Full));
        } else if !is_ordinary {
            self.publish_bulletin(now, &new, &overrides);
        }

        report::measure(&transport.metrics().health, &new);
        if *old != new {
            report::journal(
                transport.journal(),
                transport.roster(),
                &old,
                &new,
                &overrides,
            );
            health.0.views.send_replace(Arc::new(new));
        }
        Ok(())
    }

    /// Discards the state of the previous role. A former hub keeps its view until its own hubs
    /// correct it.
    fn on_role_change(&mut self) {
        self.rules = None;
        self.bonds = BondCache::default();
        let health = self.sectors.health();
        let followed = HealthBulletin::of(&health.view());
        health.0.bulletins.send_replace(None);
        let mut state = health.state();
        state.mesh = MeshMonitor::default();
        state.followed = followed;
    }

    fn publish_bulletin(&mut self, now: TimeUs, view: &HealthView, overrides: &BreakerOverrides) {
        let sectors = self.sectors;
        let roster = self.sectors.transport().roster().load();
        let mut new = HealthBulletin::of(view);
        new.conflicts = sectors.conflict_counts();
        new.orders = overrides.digest();

        if roster.sectors.len() <= TERMS_MAX {
            let term_of =
                |sector: &SectorId| Some((*sector, sectors.coordinators().get(*sector)?.term));
            new.terms = roster.sectors.keys().filter_map(term_of).collect();
        }

        let bulletins = &sectors.health().0.bulletins;
        let age_us = now.since_us(self.published);
        let is_due = bulletins
            .borrow()
            .as_ref()
            .is_none_or(|(_, last)| new.replaces(last, age_us));
        if is_due {
            bulletins.send_replace(Some((new.hash(), new)));
            self.published = now;
        }
    }

    fn rules(&mut self, now: TimeUs) -> Result<Arc<HealthRules>, StateError> {
        let roster = self.sectors.transport().roster().load();

        if let Some((rules, at, of)) = &self.rules {
            let after_change_us = (roster.nodes.len() as u64)
                .saturating_mul(RULES_PER_NODE_US)
                .min(RULES_EVERY_US);
            let valid_us = if Arc::ptr_eq(of, &roster) {
                RULES_EVERY_US
            } else {
                after_change_us
            };
            if now.since_us(*at).unsigned_abs() < valid_us {
                return Ok(Arc::clone(rules));
            }
        }

        let operators = self.orders.operators()?;
        self.orders.overrides().prune(&operators, now.to_ms());
        let ledger = &self.orders.ledger;
        let rules = Arc::new(HealthRules {
            thresholds: ledger.read(|state| Thresholds::read(state))?,
            census: if self.is_ordinary {
                HostWeights::default()
            } else {
                read_weights(ledger, &roster, &mut self.bonds)?
            },
            has_second_operator: ledger.read(|state| query::operators(state))?.threshold > 1,
        });

        self.rules = Some((Arc::clone(&rules), now, roster));
        Ok(rules)
    }

    fn check_sector(
        &mut self,
        now: TimeUs,
        sector: SectorId,
        rules: &HealthRules,
        overrides: &BreakerOverrides,
    ) {
        let _span = sector_span(sector).entered();
        let sectors = self.sectors;
        let view = self.sectors.registry().view(sector);
        let monitor = self.monitors.entry(sector).or_insert_with(|| {
            SectorMonitor::resume(
                now,
                &view,
                &sectors
                    .health()
                    .state()
                    .mesh
                    .last(sector)
                    .cloned()
                    .unwrap_or_default(),
            )
        });
        let health = monitor.poll(now, &view, rules, overrides);

        for host in monitor.begin_probes(now, PROBES_MAX.saturating_sub(self.probes.len())) {
            tracing::debug!(%host, "probing host: its heartbeats are overdue");
            let witnesses = witnesses(
                &sectors.transport().roster().load(),
                &rules.census,
                sector,
                [sectors.transport().me(), host],
            );
            self.probes.push(Box::pin(async move {
                (
                    sector,
                    host,
                    probe(sectors.transport(), sectors.health(), host, &witnesses).await,
                )
            }));
        }

        // Publish a change now, without waiting for the next periodic summary.
        let previous = sectors.health().state().own.insert(sector, health.clone());
        if previous.is_none_or(|previous| health.is_changed(&previous))
            && let Some(voter_state) = sectors.voter_groups().state(sector)
        {
            voter_state.lock().coordinator.expedite_summary();
            voter_state.wake();
        }
    }

    fn on_probe(&mut self, sector: SectorId, host: NodeId, outcome: ProbeOutcome) {
        let _span = sector_span(sector).entered();
        tracing::debug!(%host, ?outcome, "probe ended");
        let is_changed = self
            .monitors
            .get_mut(&sector)
            .is_some_and(|monitor| monitor.on_probe(self.sectors.transport().now(), host, outcome));

        let reason = match outcome {
            _ if !is_changed => return,
            // Do not log here: every node logs a confirmed failure when it receives the sector
            // summary.
            ProbeOutcome::Down => return,
            ProbeOutcome::Answers => "responds to probes but sends no heartbeats",
            ProbeOutcome::AnswersOthers => "link failure: reachable only through other nodes",
            ProbeOutcome::Unconfirmed => {
                "not responding, but too few other nodes answered to confirm the failure"
            }
        };

        let transport = self.sectors.transport();
        let log = if transport.roster().may_be_absent(host) {
            EventLog::info
        } else {
            EventLog::warn
        };
        log(
            transport.journal(),
            ChangeKind::Failure,
            format!("node:{host}"),
            "suspected",
            reason,
        );
    }

    /// Anti-entropy: exchanges breaker commands with each coordinator whose summary has a different
    /// command digest.
    fn sync_commands(&mut self, overrides: &BreakerOverrides) {
        let sectors = self.sectors;
        let digest = overrides.digest();
        let mut state = sectors.health().state();
        if self.is_ordinary {
            // An operator has submitted a command on this node. Send it to the hubs, which spread
            // it.
            if self.exchanges.len() < EXCHANGES_MAX
                && !std::mem::take(&mut state.to_compare).is_empty()
            {
                for node in first_recipients(sectors.transport(), overrides) {
                    self.exchanges
                        .push(Box::pin(exchange_commands(sectors, node)));
                }
            }
            return;
        }

        while self.exchanges.len() < EXCHANGES_MAX
            && let Some(sector) = state.to_compare.pop_first()
        {
            if state.mesh.last(sector).and_then(|health| health.orders) == digest {
                continue;
            }
            self.exchanges.push(Box::pin(async move {
                let Some(other) = sectors
                    .coordinators()
                    .get(sector)
                    .filter(|coordinator| coordinator.node != sectors.transport().me())
                else {
                    return;
                };
                exchange_commands(sectors, other.node).await;
            }));
        }
    }
}

/// Lists the candidates for indirect probes in order of preference.
///
/// The sector's voters come first, because hosts behind NAT are connected to them. Hosts with a
/// non-zero weight come next, starting with those in this sector.
fn witnesses(
    roster: &Roster,
    census: &HostWeights,
    sector: SectorId,
    excluded: [NodeId; 2],
) -> Vec<NodeId> {
    let sectors = [sector].into_iter().chain(roster.sectors.keys().copied());
    let hosts = sectors
        .flat_map(|sector| census.hosts(sector))
        .map(|(host, _)| host);
    let mut seen = BTreeSet::from(excluded);
    voters(roster, sector)
        .iter()
        .copied()
        .chain(hosts)
        .filter(|node| seen.insert(*node))
        .collect()
}

/// Returns an ordinary node's hubs, and the voters of the sector that the newest command is about.
fn first_recipients(transport: &MeshTransport, overrides: &BreakerOverrides) -> BTreeSet<NodeId> {
    let mut nodes: BTreeSet<NodeId> = transport.roster().hubs().nodes().into_iter().collect();
    let sector = overrides
        .all()
        .into_iter()
        .max_by_key(|signed| signed.issued)
        .and_then(|signed| match signed.order.scope {
            Scope::Sector(sector) => Some(sector),
            Scope::Cluster(cluster) => Some(cluster.sector),
            Scope::Global | Scope::Agent(_) => None,
        });
    if let Some(sector) = sector {
        nodes.extend(voters(&transport.roster().load(), sector));
    }
    nodes
}

fn read_weights(
    ledger: &LedgerReader,
    roster: &Roster,
    bonds: &mut BondCache,
) -> Result<HostWeights, StateError> {
    let placed = || {
        roster
            .nodes
            .values()
            .filter_map(|node| Some((&node.record, node.record.sector?)))
    };

    let read = |accounts: &[AccountId]| {
        ledger.read(|state| {
            let host_bond = |account: &AccountId| -> Result<Uftns, StateError> {
                let bonds = query::bond(state, account)?.unwrap_or_default();
                Ok(bonds
                    .bonded
                    .get(&StakeRole::Host)
                    .copied()
                    .unwrap_or_default())
            };
            accounts
                .iter()
                .map(host_bond)
                .collect::<Result<Vec<Uftns>, StateError>>()
        })
    };
    bonds.refresh(&placed().map(|(record, _)| record.account).collect(), read)?;

    // Temporary members are expected to vanish, so they have no weight.
    let members = ledger.read(query::members)?;
    let is_temporary = |node| {
        members
            .iter()
            .any(|member| member.node == node && member.is_temporary)
    };

    let hosts = placed().map(|(record, sector)| LedgerHostRecord {
        node: record.id,
        sector,
        agents: if is_temporary(record.id) {
            0
        } else {
            record
                .agents
                .iter()
                .map(|range| range.count)
                .fold(0, u32::saturating_add)
        },
        service: record.service,
        account: record.account,
        bond: bonds.get(&record.account),
    });

    let unproven_agents_max =
        ledger.read(|state| query::parameter(state, Parameter::NewHostAgents))?;
    Ok(HostWeights::take(
        &hosts.collect::<Vec<_>>(),
        u32::try_from(unproven_agents_max).unwrap_or(u32::MAX),
    ))
}
