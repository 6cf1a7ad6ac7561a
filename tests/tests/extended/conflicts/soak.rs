//! Soak test that runs for `SOAK_MINUTES`. One host in ten is repeatedly killed and restarted (it
//! flaps), and one agent in twenty returns wrong answers.
//!
//! With `SOAK_FLAPPER=lead` or `coordinator`, each round picks a host with that role to flap.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use mesh30k_api::conflicts::ConflictRow;
use mesh30k_api::harness::Fault;
use mesh30k_arrival_core::event::Strategy;
use mesh30k_client::events::{self, EventRequest};
use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_membership_core::conflict::{ConflictDecision, ResolveCommand};
use mesh30k_testnet::layout::OPERATOR;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{Stopwatch, wait_until};

use super::{MINUTE, PACE, ask_digest, cases, held, machines, set_fault};

const MINUTES_DEFAULT: u32 = 5;
const AGENTS: u32 = 300;
const NODES: u32 = 10;
const FLAP_EVERY: Duration = Duration::from_secs(20);
/// Length of a round. After each round, the dishonest agents are released from quarantine and new
/// ones are chosen. The length is not a multiple of `FLAP_EVERY`, so that rounds and flaps are not
/// synchronised.
const ROUND: Duration = Duration::from_secs(67);

/// On-time statistics of the honest agents on stable hosts, according to ground truth.
#[derive(Default)]
struct Arrivals {
    events: u32,
    wanted: usize,
    released: usize,
    within_10ms: usize,
    /// The lead time of each event. It is tracked because a longer lead time makes it easier to be
    /// on time.
    lead_times_ms: Vec<i64>,
    /// One `(number of missed agents, event index)` pair per event.
    misses: Vec<(usize, u32)>,
}

impl Arrivals {
    /// Runs one cascade and records the result.
    fn add(&mut self, mesh: &TestMesh, flapper: u32, honest: &BTreeSet<AgentId>) {
        self.events += 1;
        self.wanted += honest.len();
        let ran = events::run(
            &mesh.wallet(OPERATOR, 1),
            &EventRequest::cascade(Strategy::Hold),
            MINUTE,
        );
        let Ok((started, _)) = ran.inspect_err(|error| eprintln!("no event: {error}")) else {
            return;
        };
        let nodes: Vec<_> = mesh
            .others(flapper)
            .into_iter()
            .map(|number| mesh.api(number))
            .collect();
        let mut rows = events::truth(&nodes, started.id).unwrap().unwrap();
        rows.retain(|row| honest.contains(&row.agent));
        rows.sort_by_key(|row| (row.agent, row.error_us));
        rows.dedup_by_key(|row| row.agent);
        self.released += rows.len();
        let within_10ms = rows
            .iter()
            .filter(|row| row.error_us.abs() <= 10_000)
            .count();
        self.within_10ms += within_10ms;
        self.lead_times_ms
            .push((started.plan.at_us - started.plan.now_us) / 1_000);
        self.lead_times_ms.sort_unstable();
        self.misses.push((honest.len() - within_10ms, self.events));
        self.misses.sort_unstable();
    }

    fn median_lead_time_ms(&self) -> i64 {
        self.lead_times_ms
            .get(self.lead_times_ms.len() / 2)
            .copied()
            .unwrap_or(0)
    }

    fn percent(&self) -> f64 {
        100.0 * self.within_10ms as f64 / self.wanted as f64
    }
}

impl fmt::Display for Arrivals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            events,
            wanted,
            released,
            ..
        } = self;
        let worst: Vec<_> = self.misses.iter().rev().take(5).collect();
        write!(
            f,
            "{:.2} % of {wanted} ({released} released) in {events} events; ",
            self.percent()
        )?;
        write!(
            f,
            "median lead time {} ms; worst (missed, event) {worst:?}",
            self.median_lead_time_ms()
        )
    }
}

#[test]
#[ignore = "takes SOAK_MINUTES on a quiet machine: make soak"]
fn honest_agents_arrive_despite_flapping_and_lying() {
    let length = MINUTE
        * std::env::var("SOAK_MINUTES").map_or(MINUTES_DEFAULT, |minutes| minutes.parse().unwrap());
    let mut mesh = TestMesh::start(NODES as usize, 4, AGENTS);
    let agents = machines(&mesh);
    let nodes = node_numbers(&mesh);
    let all_but = |numbers: &[u32]| -> BTreeSet<AgentId> {
        agents
            .iter()
            .filter(|row| !numbers.contains(&nodes[&row.host]))
            .map(|row| row.agent)
            .collect()
    };
    let office = std::env::var("SOAK_FLAPPER").ok();
    let mut flapper = NODES;
    let mut before = Arrivals::default();
    let mut during = Arrivals::default();
    for _ in 0..15 {
        before.add(&mesh, flapper, &all_but(&[flapper]));
    }
    eprintln!("before: {before}; peak RSS {:?} MiB", peak_rss_mib(&mesh));
    let begun = Stopwatch::start();
    let mut flapped = Stopwatch::start();
    let mut is_up = true;
    let mut times = Vec::new();
    let count = AGENTS as usize / 20;
    for round in (0..).take_while(|_| begun.elapsed() < length) {
        let last = flapper;
        if let Some(office) = &office {
            if !is_up {
                mesh.restart(last);
                mesh.wait_caught_up(last, 1);
            }
            flapper = holder(&mesh, office).unwrap_or(last);
            is_up = true;
        }
        let steady = all_but(&[last, flapper]);
        let spread = steady
            .iter()
            .cycle()
            .skip(round)
            .step_by(steady.len() / count);
        let liars: Vec<AgentId> = spread.take(count).copied().collect();
        let honest = steady
            .iter()
            .filter(|agent| !liars.contains(agent))
            .copied()
            .collect();
        for number in mesh.others(flapper) {
            set_fault(&mesh, number, &liars, Some(Fault::WrongOutput));
        }
        let lying = Stopwatch::start();
        let mut caught = BTreeMap::new();
        while lying.elapsed() < ROUND {
            if flapped.elapsed() >= FLAP_EVERY {
                if is_up {
                    mesh.kill(flapper)
                } else {
                    mesh.restart(flapper)
                }
                flapped = Stopwatch::start();
                is_up = !is_up;
            }
            during.add(&mesh, flapper, &honest);
            if caught.len() < count {
                expose(&mesh, &liars);
            }
            for agent in held(&mesh, 1).unwrap_or_default() {
                assert!(
                    liars.contains(&agent),
                    "agent {agent} is honest: {:?}",
                    cases(&mesh)
                );
                caught.entry(agent).or_insert_with(|| lying.elapsed());
            }
            std::thread::sleep(PACE);
        }
        assert!(
            caught.len() == count && caught.values().all(|after| *after <= MINUTE),
            "{liars:?}: {caught:?}"
        );
        times.extend(caught.into_values());
        release(&mesh, flapper, &liars);
        eprintln!("after {:.0?}: {during}", begun.elapsed());
    }
    times.sort();
    eprintln!("at the end: peak RSS {:?} MiB", peak_rss_mib(&mesh));
    print_detection_times(&times);
    let logged = wait_until("a list", MINUTE, || cases(&mesh));
    let convicted = logged
        .iter()
        .filter(|row| row.case.conflict.convicts())
        .count();
    assert!(
        convicted <= times.len(),
        "a quarantine was missed between two polls: {logged:?}"
    );
    assert!(during.percent() >= 99.0, "{during}, and before {before}");
    assert!(
        during.median_lead_time_ms() <= 2 * before.median_lead_time_ms(),
        "{during}, and before {before}"
    );
}

/// Asks the liars for a digest. A cascade collects no answers, so only a question shows them to
/// their cluster leads.
fn expose(mesh: &TestMesh, liars: &[AgentId]) {
    if let Err(error) = ask_digest(mesh, liars) {
        eprintln!("no question: {error}");
    }
}

/// Prints how long the mesh took to quarantine the liars. `times` must be sorted.
fn print_detection_times(times: &[Duration]) {
    eprintln!(
        "{} liars were held after {:.1?} (median), {:.1?} at most",
        times.len(),
        times[times.len() / 2],
        times[times.len() - 1]
    );
}

fn peak_rss_mib(mesh: &TestMesh) -> BTreeMap<u32, u64> {
    (1..=NODES)
        .filter_map(|number| Some((number, mesh.status(number).ok()?.peak_rss_kib? >> 10)))
        .collect()
}

/// Returns a node that holds the role. Node 1 is excluded, because the test queries it.
fn holder(mesh: &TestMesh, office: &str) -> Option<u32> {
    let holders = mesh
        .tree(1)
        .unwrap()
        .sectors
        .into_iter()
        .flat_map(|sector| match office {
            "coordinator" => vec![sector.coordinator],
            "lead" => sector.clusters.iter().map(|cluster| cluster.lead).collect(),
            other => panic!("SOAK_FLAPPER is `{other}`; it may be lead or coordinator"),
        });
    let holder = holders
        .flatten()
        .map(|node| mesh.number_of(node))
        .find(|number| *number != 1);
    eprintln!("the {office} that flaps now: {holder:?}");
    holder
}

fn release(mesh: &TestMesh, flapper: u32, liars: &[AgentId]) {
    for number in mesh.others(flapper) {
        set_fault(mesh, number, liars, None);
    }
    let operator = mesh.wallet(OPERATOR, 1);
    wait_until("all are free", MINUTE, || {
        for row in cases(mesh)?.iter().filter(|row| row.case.quarantines()) {
            let order = ResolveCommand {
                conflict: row.id(),
                verdict: ConflictDecision::Released,
                reason: "fixed".to_owned(),
            };
            let order = operator.order(order).unwrap();
            let sent = operator
                .client()
                .post::<_, ConflictRow>("/v1/conflicts/resolutions", &order);
            sent.map_err(|error| error.to_string())?;
        }
        let found = held(mesh, 1)?;
        let told = mesh.status(1).unwrap().conflicts;
        if found.is_empty() && told.quarantined == 0 {
            Ok(())
        } else {
            Err(format!("{found:?}, {told:?}"))
        }
    });
}

/// Returns the number that each node has in the test mesh.
fn node_numbers(mesh: &TestMesh) -> BTreeMap<NodeId, u32> {
    (1..=NODES)
        .map(|number| (mesh.status(number).unwrap().node.unwrap(), number))
        .collect()
}
