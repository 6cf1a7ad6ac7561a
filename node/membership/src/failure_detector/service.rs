//! The health loop. Once per second it evaluates the sectors that this node coordinates, and the mesh as a whole.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use mesh30k_api::event_log::ChangeKind;
use mesh30k_chain::LedgerHandle;
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{NodeId, SectorId};
use mesh30k_membership_core::health::{
    BreakerOverrides, HealthRules, HostWeights, LedgerHostRecord, Mode, ProbeOutcome, SectorMonitor, Thresholds,
};
use mesh30k_runtime::roster::Roster;
use mesh30k_runtime::shared_tick;
use mesh30k_runtime::supervise::spawn_restarted;
use mesh30k_types::time::TimeUs;
use tokio_util::sync::CancellationToken;

use super::probe::probe;
use crate::control::{ControlAnswer, ControlRequest};
use crate::health::commands::BreakerCommandStore;
use crate::health::report;
use crate::sectors::{SectorHandle, voters};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval for reloading host stakes and governance parameters from the ledger. They are also reloaded when the roster
/// changes.
const RULES_EVERY_US: u64 = 30_000_000;
/// Maximum number of concurrent probes. Further probes wait for a later iteration.
const PROBES_MAX: usize = 32;
const EXCHANGES_MAX: usize = 8;
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(3);

/// Starts the health loop. Breaker commands are stored in the data directory `data`.
pub fn start(sectors: &SectorHandle, ledger: &LedgerHandle, data: &Path, stop: &CancellationToken) {
    let open =
        || Arc::new(BreakerCommandStore::open(data.join("breakers.json"), ledger.clone(), sectors.now().to_ms()));
    let orders = Arc::clone(sectors.health().0.orders.get_or_init(open));
    spawn_restarted("health", (sectors.clone(), orders, stop.clone()), |(sectors, orders, stop)| {
        Box::pin(Service::new(sectors, orders).run(stop))
    });
}

struct Service<'a> {
    sectors: &'a SectorHandle,
    orders: &'a BreakerCommandStore,
    /// The cached rules, the time at which they were read, and the roster used to compute them.
    rules: Option<(Arc<HealthRules>, TimeUs, Arc<Roster>)>,
    monitors: BTreeMap<SectorId, SectorMonitor>,
    probes: FuturesUnordered<BoxFuture<'a, (SectorId, NodeId, ProbeOutcome)>>,
    exchanges: FuturesUnordered<BoxFuture<'a, ()>>,
}

impl<'a> Service<'a> {
    fn new(sectors: &'a SectorHandle, orders: &'a BreakerCommandStore) -> Self {
        let (probes, exchanges) = Default::default();
        Self { sectors, orders, rules: None, monitors: BTreeMap::new(), probes, exchanges }
    }

    async fn run(mut self, stop: &CancellationToken) {
        loop {
            if let Err(error) = self.tick(self.sectors.now()) {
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
        let (health, post, rules) = (self.sectors.health(), self.sectors.post(), self.rules(now)?);
        let (book, coordinated) = (self.orders.book().clone(), self.sectors.coordinated());
        self.monitors.retain(|sector, _| coordinated.contains(sector));
        health.state().own.retain(|sector, _| coordinated.contains(sector));
        for sector in coordinated {
            self.check_sector(now, sector, &rules, &book);
        }
        self.sync_commands(&book);
        let (old, mut new) = (health.view(), health.state().mesh.poll(now, &rules, &book));
        if self.orders.ledger.genesis().kind().is_private() {
            // The machines of a private mesh are often switched off. That is no reason to refuse work on the others.
            new.mode = new.mode.and(Some(Mode::Full));
        }
        report::measure(&post.metrics().health, &new);
        if *old != new {
            report::journal(post.journal(), &old, &new, &book);
            health.0.views.send_replace(Arc::new(new));
        }
        Ok(())
    }

    fn rules(&mut self, now: TimeUs) -> Result<Arc<HealthRules>, StateError> {
        let roster = self.sectors.roster();
        if let Some((rules, at, of)) = &self.rules
            && Arc::ptr_eq(of, &roster)
            && now.since_us(*at).unsigned_abs() < RULES_EVERY_US
        {
            return Ok(Arc::clone(rules));
        }
        let operators = self.orders.operators()?;
        self.orders.book().prune(&operators, now.to_ms());
        let rules = Arc::new(self.orders.ledger.read(|state| read_rules(state, &roster))?);
        self.rules = Some((Arc::clone(&rules), now, roster));
        Ok(rules)
    }

    fn check_sector(&mut self, now: TimeUs, sector: SectorId, rules: &HealthRules, book: &BreakerOverrides) {
        let (sectors, view) = (self.sectors, self.sectors.view(sector));
        let monitor = self.monitors.entry(sector).or_insert_with(|| {
            SectorMonitor::resume(now, &view, &sectors.health().state().mesh.last(sector).cloned().unwrap_or_default())
        });
        let health = monitor.poll(now, &view, rules, book);
        for host in monitor.begin_probes(now, PROBES_MAX.saturating_sub(self.probes.len())) {
            let witnesses = witnesses(&sectors.roster(), &rules.census, sector, [sectors.me(), host]);
            self.probes.push(Box::pin(async move { (sector, host, probe(sectors, host, &witnesses).await) }));
        }
        let told = sectors.health().state().own.insert(sector, health.clone());
        if told.is_none_or(|told| health.is_changed(&told))
            && let Some(voter_state) = sectors.voter_state(sector)
        {
            voter_state.lock().coordinator.expedite_summary();
            voter_state.wake();
        }
    }

    fn on_probe(&mut self, sector: SectorId, host: NodeId, outcome: ProbeOutcome) {
        let is_changed =
            self.monitors.get_mut(&sector).is_some_and(|own| own.on_probe(self.sectors.now(), host, outcome));
        let reason = match outcome {
            _ if !is_changed => return,
            // Do not log here: every node logs a confirmed failure when it receives the sector summary.
            ProbeOutcome::Down => return,
            ProbeOutcome::Answers => "responds to probes but sends no heartbeats",
            ProbeOutcome::AnswersOthers => "link failure: reachable only through other nodes",
            ProbeOutcome::Unconfirmed => "not responding, but too few other nodes answered to confirm the failure",
        };
        self.sectors.post().journal().warn(ChangeKind::Failure, format!("node:{host}"), "suspected", reason);
    }

    /// Anti-entropy: exchanges breaker commands with each coordinator whose summary has a different command digest.
    fn sync_commands(&mut self, book: &BreakerOverrides) {
        let (sectors, digest) = (self.sectors, book.digest());
        let mut state = sectors.health().state();
        while self.exchanges.len() < EXCHANGES_MAX
            && let Some(sector) = state.to_compare.pop_first()
        {
            if state.mesh.last(sector).and_then(|health| health.orders) == digest {
                continue;
            }
            let request = ControlRequest::BreakerOrders(book.all());
            self.exchanges.push(Box::pin(async move {
                let Some(other) = sectors.coordinator_of(sector).filter(|it| it.node != sectors.me()) else { return };
                // A failed exchange is retried after the next summary.
                let answer = sectors.post().ask(other.node, request, EXCHANGE_TIMEOUT).await;
                if let Ok(ControlAnswer::BreakerOrders(theirs)) = answer {
                    sectors.health().exchange(theirs, sectors.now());
                }
            }));
        }
    }
}

/// Lists the candidates for indirect probes in order of preference.
///
/// The sector's voters come first, because hosts behind NAT are connected to them. Hosts with a non-zero weight come
/// next, starting with those in this sector.
fn witnesses(roster: &Roster, census: &HostWeights, sector: SectorId, but: [NodeId; 2]) -> Vec<NodeId> {
    let sectors = [sector].into_iter().chain(roster.sectors.keys().copied());
    let hosts = sectors.flat_map(|sector| census.hosts(sector)).map(|(host, _)| host);
    let mut named = BTreeSet::from(but);
    voters(roster, sector).iter().copied().chain(hosts).filter(|node| named.insert(*node)).collect()
}

fn read_rules(state: &dyn StateRead, roster: &Roster) -> Result<HealthRules, StateError> {
    let mut hosts = Vec::new();
    for record in roster.nodes.values().map(|node| &node.record) {
        let Some(sector) = record.sector else { continue };
        let bonds = query::bond(state, &record.account)?.unwrap_or_default();
        hosts.push(LedgerHostRecord {
            node: record.id,
            sector,
            agents: record.agents.iter().map(|range| range.count).fold(0, u32::saturating_add),
            service: record.service,
            account: record.account,
            bond: bonds.bonded.get(&StakeRole::Host).copied().unwrap_or_default(),
        });
    }
    let unproven_agents_max = u32::try_from(query::parameter(state, Parameter::NewHostAgents)?).unwrap_or(u32::MAX);
    Ok(HealthRules {
        thresholds: Thresholds::read(state)?,
        census: HostWeights::take(&hosts, unproven_agents_max),
        has_second_operator: query::operators(state)?.threshold > 1,
    })
}
