//! The loop: once a second it judges the sectors that this node coordinates, and the mesh.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use mesh30k_api::journal::ChangeKind;
use mesh30k_core::health::{Census, HealthRules, HostStanding, OrderBook, ProbeOutcome, SectorMonitor, Thresholds};
use mesh30k_core::time::TimeUs;
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{NodeId, SectorId};
use mesh30k_ledger_service::LedgerHandle;
use mesh30k_runtime::pulse;
use mesh30k_runtime::roster::Roster;
use mesh30k_runtime::supervise::spawn_restarted;
use tokio_util::sync::CancellationToken;

use super::orders::OrderStore;
use super::probe::probe;
use super::report;
use crate::sectors::{ControlAnswer, ControlRequest, SectorHandle, voters};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Bonds and parameters are read this often, and when the roster changes.
const RULES_EVERY_US: u64 = 30_000_000;
/// Probes and exchanges of orders under way, at most; the others wait for a later look.
const PROBES_MAX: usize = 32;
const EXCHANGES_MAX: usize = 8;
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(3);

/// Starts judging; orders are kept in the data directory `data`.
pub(crate) fn start(sectors: &SectorHandle, ledger: &LedgerHandle, data: &Path, stop: &CancellationToken) {
    let open = || Arc::new(OrderStore::open(data.join("breakers.json"), ledger.clone(), sectors.now().to_ms()));
    let orders = Arc::clone(sectors.health().0.orders.get_or_init(open));
    spawn_restarted("health", (sectors.clone(), orders, stop.clone()), |(sectors, orders, stop)| {
        Box::pin(Service::new(sectors, orders).run(stop))
    });
}

struct Service<'a> {
    sectors: &'a SectorHandle,
    orders: &'a OrderStore,
    /// With when they were read, and by which roster.
    rules: Option<(Arc<HealthRules>, TimeUs, Arc<Roster>)>,
    monitors: BTreeMap<SectorId, SectorMonitor>,
    probes: FuturesUnordered<BoxFuture<'a, (SectorId, NodeId, ProbeOutcome)>>,
    exchanges: FuturesUnordered<BoxFuture<'a, ()>>,
}

impl<'a> Service<'a> {
    fn new(sectors: &'a SectorHandle, orders: &'a OrderStore) -> Self {
        let (probes, exchanges) = Default::default();
        Self { sectors, orders, rules: None, monitors: BTreeMap::new(), probes, exchanges }
    }

    async fn run(mut self, stop: &CancellationToken) {
        loop {
            if let Err(error) = self.look(self.sectors.now()) {
                tracing::warn!(%error, "the mesh's health is not judged: the ledger can't be read");
            }
            let mut next_look = std::pin::pin!(pulse::sleep(LOOK_EVERY));
            loop {
                tokio::select! {
                    () = stop.cancelled() => return,
                    () = &mut next_look => break,
                    () = self.sectors.health().0.wake.notified() => break,
                    Some((sector, host, outcome)) = self.probes.next() => self.on_probe(sector, host, outcome),
                    Some(()) = self.exchanges.next() => {}
                }
            }
        }
    }

    fn look(&mut self, now: TimeUs) -> Result<(), StateError> {
        let (health, post, rules) = (self.sectors.health(), self.sectors.post(), self.rules(now)?);
        let (book, coordinated) = (self.orders.book().clone(), self.sectors.coordinated());
        self.monitors.retain(|sector, _| coordinated.contains(sector));
        health.words().own.retain(|sector, _| coordinated.contains(sector));
        for sector in coordinated {
            self.judge(now, sector, &rules, &book);
        }
        self.compare_orders(&book);
        let (old, new) = (health.view(), health.words().mesh.poll(now, &rules, &book));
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

    fn judge(&mut self, now: TimeUs, sector: SectorId, rules: &HealthRules, book: &OrderBook) {
        let (sectors, view) = (self.sectors, self.sectors.view(sector));
        let monitor = self.monitors.entry(sector).or_insert_with(|| {
            SectorMonitor::resume(now, &view, &sectors.health().words().mesh.last(sector).cloned().unwrap_or_default())
        });
        let health = monitor.poll(now, &view, rules, book);
        for host in monitor.begin_probes(now, PROBES_MAX.saturating_sub(self.probes.len())) {
            let witnesses = witnesses(&sectors.roster(), &rules.census, sector, [sectors.me(), host]);
            self.probes.push(Box::pin(async move { (sector, host, probe(sectors, host, &witnesses).await) }));
        }
        let told = sectors.health().words().own.insert(sector, health.clone());
        if told.is_none_or(|told| health.is_news(&told))
            && let Some(seat) = sectors.seat(sector)
        {
            seat.lock().coordinator.hurry_summary();
            seat.wake();
        }
    }

    fn on_probe(&mut self, sector: SectorId, host: NodeId, outcome: ProbeOutcome) {
        let is_news = self.monitors.get_mut(&sector).is_some_and(|own| own.on_probe(self.sectors.now(), host, outcome));
        let reason = match outcome {
            _ if !is_news => return,
            // Every node notes this when the summary tells of it.
            ProbeOutcome::Down => return,
            ProbeOutcome::Answers => "no heartbeats, but it answers",
            ProbeOutcome::AnswersOthers => "a bad link: it answers only others",
            ProbeOutcome::Unconfirmed => "silent, and too few witnesses answer",
        };
        self.sectors.post().journal().warn(ChangeKind::Failure, format!("node:{host}"), "suspected", reason);
    }

    /// Anti-entropy: where a coordinator's summary shows other orders than this node has, both give each other theirs.
    fn compare_orders(&mut self, book: &OrderBook) {
        let (sectors, digest) = (self.sectors, book.digest());
        let mut words = sectors.health().words();
        while self.exchanges.len() < EXCHANGES_MAX
            && let Some(sector) = words.to_compare.pop_first()
        {
            if words.mesh.last(sector).and_then(|health| health.orders) == digest {
                continue;
            }
            let request = ControlRequest::BreakerOrders(book.all());
            self.exchanges.push(Box::pin(async move {
                let Some(other) = sectors.coordinator_of(sector).filter(|it| it.node != sectors.me()) else { return };
                // What fails is tried again after the next summary.
                let answer = sectors.post().ask(other.node, request, EXCHANGE_TIMEOUT).await;
                if let Ok(ControlAnswer::BreakerOrders(theirs)) = answer {
                    sectors.health().exchange(theirs, sectors.now());
                }
            }));
        }
    }
}

/// The sector's voters first, to which hosts behind routers are connected; then hosts that count, the sector's own before others.
fn witnesses(roster: &Roster, census: &Census, sector: SectorId, but: [NodeId; 2]) -> Vec<NodeId> {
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
        hosts.push(HostStanding {
            node: record.id,
            sector,
            agents: record.agents.iter().map(|range| range.count).fold(0, u32::saturating_add),
            service: record.service,
            account: record.account,
            bond: bonds.bonded.get(&StakeRole::Host).copied().unwrap_or_default(),
        });
    }
    let newcomer_agents = u32::try_from(query::parameter(state, Parameter::NewHostAgents)?).unwrap_or(u32::MAX);
    Ok(HealthRules {
        thresholds: Thresholds::read(state)?,
        census: Census::take(&hosts, newcomer_agents),
        has_second_operator: query::operators(state)?.threshold > 1,
    })
}
