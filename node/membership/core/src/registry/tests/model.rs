//! Model-based tests. They compare the registry with a naive list of agents that is scanned and
//! sorted for each query.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::types::{AgentClass, AgentId, ClusterId, NodeId, Region, SectorId};
use mesh30k_types::time::MeshTimeUs;
use proptest::prelude::*;

use crate::agent_state::{AgentState, EnergySource};
use crate::fencing::FencingToken;
use crate::heartbeat::{AgentReport, BatchKind, SignedHostBatch, VerifiedBatch};
use crate::impedance::score;
use crate::registry::*;
use crate::test_support::{batch, registration, report};

const T0: MeshTimeUs = MeshTimeUs(1_000_000_000);
const AGENTS: u64 = 40;
const HOSTS: u64 = 4;

/// One input to the registry.
#[derive(Clone, Debug)]
enum Step {
    /// A host sends a full batch or a delta for its agents in one sector.
    Batch {
        sector: u32,
        host: u64,
        full: bool,
        values: Vec<AgentReport>,
    },
    /// A host leaves.
    Leave { sector: u32, host: u64 },
    /// The ledger removes or restores an agent's registration.
    ToggleRegistration { agent: u64 },
    /// Time passes.
    Pass { us: i64 },
}

/// The state of the naive reference model.
struct Naive {
    registrations: BTreeMap<u64, AgentRegistration>,
    gone: BTreeSet<u64>,
    told: BTreeMap<u64, AgentReport>,
    /// Maps each (sector, host) to its newest batch, as (sequence number, send time, is shutdown
    /// notice).
    hosts: BTreeMap<(u32, u64), (u64, MeshTimeUs, bool)>,
}

fn registrations() -> BTreeMap<u64, AgentRegistration> {
    let seat_of = |agent: u64| {
        let class = [AgentClass::B, AgentClass::C, AgentClass::F][(agent % 3) as usize];
        AgentRegistration {
            cluster: ClusterId {
                sector: SectorId((agent % 2) as u32),
                index: (agent % 5) as u32,
            },
            // Bit 5 is rare, so that both search strategies are exercised.
            capabilities: Capabilities((agent % 4) | (u64::from(agent.is_multiple_of(19)) << 5)),
            region: Region::new(if agent.is_multiple_of(3) {
                *b"KE"
            } else {
                *b"NO"
            })
            .unwrap(),
            ..registration(agent, agent % HOSTS + 1, class)
        }
    };
    (1..=AGENTS).map(|agent| (agent, seat_of(agent))).collect()
}

impl Naive {
    fn own(&self, sector: u32, host: u64) -> Vec<u64> {
        let own = self
            .registrations
            .values()
            .filter(|s| s.host.0 == host && s.cluster.sector.0 == sector);
        own.map(|s| s.agent.0)
            .filter(|agent| !self.gone.contains(agent))
            .collect()
    }

    fn state(&self, agent: u64, now: MeshTimeUs) -> AgentState {
        let registration = &self.registrations[&agent];
        let told = &self.told[&agent];
        let (_, sent, left) = self.hosts[&(registration.cluster.sector.0, registration.host.0)];
        let slow = registration.class != AgentClass::F
            && score(told.impedance.z_us(), registration.class) > 800;
        match told.state {
            _ if left || now.since_us(sent) >= 30_000_000 => AgentState::Offline,
            AgentState::Active if slow => AgentState::Degraded,
            state => state,
        }
    }

    fn known(&self) -> Vec<u64> {
        self.told
            .keys()
            .copied()
            .filter(|agent| !self.gone.contains(agent))
            .collect()
    }

    fn find(&self, query: &Query, now: MeshTimeUs) -> Vec<AgentId> {
        let mut found: Vec<(u64, u64)> = Vec::new();
        for agent in self.known() {
            let registration = &self.registrations[&agent];
            let told = &self.told[&agent];
            let z = told.impedance.z_us();
            let points = score(told.impedance.z_us(), registration.class);
            let fits = [
                registration.capabilities.0 & query.capabilities.0 == query.capabilities.0,
                query.max_score.is_none_or(|max| points <= max),
                query.class.is_none_or(|class| class == registration.class),
                query
                    .region
                    .is_none_or(|region| region == registration.region),
                query
                    .sector
                    .is_none_or(|sector| sector == registration.cluster.sector),
                query
                    .cluster
                    .is_none_or(|cluster| cluster == registration.cluster),
                query
                    .state
                    .is_none_or(|state| state == self.state(agent, now)),
                !query.green || told.energy != EnergySource::Grid,
            ];
            let key = match query.order {
                SortKey::Score => u64::from(points),
                SortKey::Impedance => z,
                SortKey::Price => told.price_uftns,
                SortKey::Reliability => {
                    1_000_000 - u64::from(told.reliability_ppm.unwrap_or(900_000))
                }
                SortKey::Drift => u64::from(told.drift_ppm),
            };
            if fits.into_iter().all(|fits| fits) {
                found.push((key, agent));
            }
        }
        found.sort_unstable();
        found.truncate(query.n);
        found.into_iter().map(|(_, agent)| AgentId(agent)).collect()
    }
}

/// The real registries and the model, given the same inputs.
struct Pair {
    naive: Naive,
    registries: [Registry; 2],
    view: RegistryView,
    now: MeshTimeUs,
    index: u64,
}

impl Pair {
    fn new() -> Self {
        let naive = Naive {
            registrations: registrations(),
            gone: BTreeSet::new(),
            told: BTreeMap::new(),
            hosts: BTreeMap::new(),
        };
        let mut registries = [Registry::new(SectorId(0)), Registry::new(SectorId(1))];
        for r in &mut registries {
            r.set_registrations(naive.registrations.values().copied());
        }
        Self {
            naive,
            registries,
            view: RegistryView::new(),
            now: T0,
            index: 0,
        }
    }

    fn send(
        &mut self,
        sector: u32,
        host: u64,
        kind: fn(u64) -> BatchKind,
        reports: Vec<AgentReport>,
    ) {
        let newest = self
            .naive
            .hosts
            .get(&(sector, host))
            .map_or(0, |(sequence, ..)| *sequence);
        let kind = if newest == 0 {
            BatchKind::Full
        } else {
            kind(newest)
        };
        self.index += 1;
        let signed = SignedHostBatch {
            batch: batch(host, newest + 1, kind, self.now, reports),
            signature: Signature([0; 64]),
        };
        let registry = &mut self.registries[sector as usize];
        let refused = registry.apply(
            FencingToken::new(1, self.index),
            [VerifiedBatch::trusted(signed.clone()).unwrap()],
        );
        if !refused.is_empty() {
            // The only valid reason for a rejection is a missing full batch. The state is then
            // unchanged.
            assert!(
                refused.iter().all(crate::heartbeat::StoreError::needs_full),
                "{refused:?}"
            );
            return;
        }
        let batch = signed.batch;
        self.naive.hosts.insert(
            (sector, host),
            (batch.sequence, self.now, kind == BatchKind::Leave),
        );
        if kind == BatchKind::Full {
            let registrations = &self.naive.registrations;
            let is_own = |agent: &u64| {
                registrations[agent].host.0 == host
                    && registrations[agent].cluster.sector.0 == sector
            };
            self.naive.told.retain(|agent, _| !is_own(agent));
        }
        self.naive.told.extend(
            batch
                .reports
                .into_iter()
                .map(|report| (report.agent.0, report)),
        );
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Batch {
                sector,
                host,
                full,
                values,
            } => {
                let own = self.naive.own(sector, host);
                // A full batch omits agents with a price of zero, to simulate their removal from
                // the host.
                let reports = own
                    .iter()
                    .zip(&values)
                    .filter(|(_, v)| !full || v.price_uftns > 0);
                let reports = reports
                    .map(|(agent, v)| AgentReport {
                        agent: AgentId(*agent),
                        ..*v
                    })
                    .collect();
                let kind = if full {
                    |_| BatchKind::Full
                } else {
                    |base| BatchKind::Delta { base }
                };
                self.send(sector, host, kind, reports);
            }
            Step::Leave { sector, host } => {
                self.send(sector, host, |_| BatchKind::Leave, Vec::new())
            }
            Step::Pass { us } => self.now = self.now.plus_us(us),
            Step::ToggleRegistration { agent } => {
                if !self.naive.gone.remove(&agent) {
                    self.naive.gone.insert(agent);
                }
                let registrations: Vec<AgentRegistration> = self
                    .naive
                    .registrations
                    .values()
                    .filter(|s| !self.naive.gone.contains(&s.agent.0))
                    .copied()
                    .collect();
                for r in &mut self.registries {
                    r.set_registrations(registrations.clone());
                }
            }
        }
        for registry in &self.registries {
            self.view = self.view.with_sector(Arc::clone(registry.view()));
        }
    }
}

fn arb_report() -> impl Strategy<Value = AgentReport> {
    (0..3_000_000_u64, 0..4_u64, 0..1_000_000_u32, 0..5_u8).prop_map(|(z, price, share, state)| {
        AgentReport {
            price_uftns: price,
            reliability_ppm: (share > 200_000).then_some(share),
            drift_ppm: share / 7,
            state: if state == 0 {
                AgentState::Quarantined
            } else {
                AgentState::Active
            },
            energy: if state == 1 {
                EnergySource::Wind
            } else {
                EnergySource::Grid
            },
            ..report(0, z)
        }
    })
}

fn arb_step() -> impl Strategy<Value = Step> {
    let values = prop::collection::vec(arb_report(), 0..12);
    prop_oneof![
        8 => (0..2_u32, 1..=HOSTS, any::<bool>(), values)
            .prop_map(|(sector, host, full, values)| Step::Batch { sector, host, full, values }),
        1 => (0..2_u32, 1..=HOSTS).prop_map(|(sector, host)| Step::Leave { sector, host }),
        1 => (1..=AGENTS).prop_map(|agent| Step::ToggleRegistration { agent }),
        1 => (0..20_000_000_i64).prop_map(|us| Step::Pass { us }),
    ]
}

fn arb_query() -> impl Strategy<Value = Query> {
    let order = prop::sample::select(SortKey::ALL.to_vec());
    let class = prop::option::of(prop::sample::select(vec![AgentClass::B, AgentClass::F]));
    let state = prop::option::of(prop::sample::select(vec![
        AgentState::Active,
        AgentState::Offline,
    ]));
    let wanted = prop::sample::select(vec![0, 1, 2, 3, 1 << 5, (1 << 5) | 1, 1 << 9]);
    let place = (
        prop::option::of(0..2_u32),
        prop::option::of((0..2_u32, 0..5_u32)),
        any::<Option<bool>>(),
    );
    (
        order,
        class,
        state,
        wanted,
        place,
        0..50_usize,
        prop::option::of(0..1_000_u16),
        any::<bool>(),
    )
        .prop_map(
            |(order, class, state, wanted, (sector, cluster, kenya), n, max_score, green)| Query {
                capabilities: Capabilities(wanted),
                n,
                max_score,
                class,
                region: kenya
                    .map(|kenya| Region::new(if kenya { *b"KE" } else { *b"NO" }).unwrap()),
                sector: sector.map(SectorId),
                cluster: cluster.map(|(sector, index)| ClusterId {
                    sector: SectorId(sector),
                    index,
                }),
                state,
                green,
                order,
            },
        )
}

fn check_statistics(pair: &Pair) {
    let naive = &pair.naive;
    let now = pair.now;
    let summary = pair.view.summary(now);
    let known = naive.known();
    let in_state = |state| {
        known
            .iter()
            .filter(|agent| naive.state(**agent, now) == state)
            .count() as u32
    };
    let seated = naive.registrations.len() - naive.gone.len();
    assert_eq!(summary.agents as usize, seated);
    assert_eq!(
        (summary.active, summary.degraded),
        (in_state(AgentState::Active), in_state(AgentState::Degraded))
    );
    assert_eq!(
        summary.offline as usize,
        seated - known.len() + in_state(AgentState::Offline) as usize
    );
    let machines: Vec<u64> = known
        .iter()
        .copied()
        .filter(|a| {
            naive.registrations[a].class != AgentClass::F
                && naive.state(*a, now) != AgentState::Offline
        })
        .collect();
    let points = |agent: &u64| {
        u64::from(score(
            naive.told[agent].impedance.z_us(),
            naive.registrations[agent].class,
        ))
    };
    let mean = (!machines.is_empty())
        .then(|| machines.iter().map(points).sum::<u64>() / machines.len() as u64);
    assert_eq!(summary.mean_score(), mean);
    let value = |extreme: Option<Extreme>| extreme.map(|extreme| extreme.value);
    let reliability = |agent: &u64| naive.told[agent].reliability_ppm.map(u64::from);
    assert_eq!(value(summary.fastest), machines.iter().map(points).min());
    assert_eq!(value(summary.slowest), machines.iter().map(points).max());
    assert_eq!(
        value(summary.most_reliable),
        machines.iter().filter_map(reliability).max()
    );
    assert_eq!(
        value(summary.least_reliable),
        machines.iter().filter_map(reliability).min()
    );
    let mut by_cluster = Summary::default();
    for sector in pair.view.sectors() {
        for cluster in sector.cluster_summaries(now).values() {
            by_cluster.merge(cluster);
        }
    }
    assert_eq!(
        by_cluster, summary,
        "clusters and mesh agree, quantiles included"
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn registry_matches_naive_model(
        steps in prop::collection::vec((arb_step(), arb_query()), 1..40),
    ) {
        let mut pair = Pair::new();
        for (step, query) in steps {
            let before = pair.view.clone();
            pair.step(step);
            let found: Vec<AgentId> = pair.view.find(&query, pair.now).iter().map(|r| r.agent).collect();
            prop_assert_eq!(found, pair.naive.find(&query, pair.now), "{:?}", query);
            for agent in 1..=AGENTS {
                let told = pair.naive.told.get(&agent).filter(|_| !pair.naive.gone.contains(&agent));
                let record = pair.view.get(AgentId(agent));
                prop_assert_eq!(record.map(|r| r.impedance), told.map(|t| t.impedance));
                prop_assert_eq!(record.map(|r| r.price_uftns), told.map(|t| t.price_uftns));
                let state = told.map(|_| pair.naive.state(agent, pair.now));
                prop_assert_eq!(pair.view.state(AgentId(agent), pair.now), state);
            }
            check_statistics(&pair);
            for sector in before.sectors() {
                prop_assert!(pair.view.sector(sector.sector()).unwrap().version() >= sector.version());
            }
        }
    }

    /// An incrementally updated view must equal one rebuilt from scratch.
    #[test]
    fn incremental_view_equals_rebuilt_view(steps in prop::collection::vec(arb_step(), 1..40)) {
        let mut pair = Pair::new();
        for step in steps {
            pair.step(step);
        }
        for registry in &mut pair.registries {
            let grown = Arc::clone(registry.view());
            registry.set_registrations(pair.naive.registrations.values().filter(|s| !pair.naive.gone.contains(&s.agent.0)).copied());
            let fresh = registry.view();
            prop_assert_eq!(&grown.rows, &fresh.rows);
            prop_assert_eq!(&grown.rankings, &fresh.rankings);
            prop_assert_eq!(&grown.hosts, &fresh.hosts);
            prop_assert_eq!(&grown.records, &fresh.records);
            prop_assert_eq!(&grown.unreported, &fresh.unreported);
        }
    }
}

#[test]
fn moved_agent_is_found_during_transition() {
    let mut old = Registry::new(SectorId(0));
    let mut new = Registry::new(SectorId(1));
    let here = registration(7, 1, AgentClass::C);
    let there = AgentRegistration {
        cluster: ClusterId {
            sector: SectorId(1),
            index: 0,
        },
        ..here
    };
    old.set_registrations([here]);
    new.set_registrations([there]);
    let full = || batch(1, 1, BatchKind::Full, T0, vec![report(7, 5)]);
    let trusted = |batch| {
        VerifiedBatch::trusted(SignedHostBatch {
            batch,
            signature: Signature([0; 64]),
        })
        .unwrap()
    };
    old.apply(FencingToken::new(1, 1), [trusted(full())]);
    new.apply(FencingToken::new(1, 1), [trusted(full())]);
    let view = RegistryView::new()
        .with_sector(Arc::clone(old.view()))
        .with_sector(Arc::clone(new.view()));
    assert_eq!(view.get(AgentId(7)).unwrap().cluster.sector, SectorId(0));
    old.set_registrations([]);
    let view = view.with_sector(Arc::clone(old.view()));
    assert_eq!(view.get(AgentId(7)).unwrap().cluster.sector, SectorId(1));
    new.set_registrations([]);
    assert!(
        view.with_sector(Arc::clone(new.view()))
            .get(AgentId(7))
            .is_none()
    );
    assert_eq!(NodeId(1), here.host);
}
