//! Soak test that measures automatic recovery time after a kill. `MESH30K_SOAK_KILLS` sets the
//! number of kills per kind of victim (default 10).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use mesh30k_api::events::EventReport;
use mesh30k_api::mesh::{AgentRow, SectorRow};
use mesh30k_arrival_core::event::Strategy;
use mesh30k_client::events::{self, EventRequest};
use mesh30k_client::wallet::Wallet;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{AgentClass, NodeId};
use mesh30k_runtime::clock::wall_us;
use mesh30k_testnet::layout::OPERATOR;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::tasks::paid_cat;
use mesh30k_tests::wait::{Stopwatch, wait_closely, wait_until};
use rustix::process::Signal;

use super::{WAIT_MAX, ask, attach_counter, heal, only_counter, paste, saying, shell_at, signal};

/// Six sectors of two nodes each.
const NODES: usize = 12;
const AGENTS: u32 = 240;
const SECTOR_CAPACITY: u64 = 45;
/// Delay before a killed node is restarted. It matches the systemd units and the worst case of
/// `mesh30k testnet up`.
const RESTART_AFTER: Duration = Duration::from_secs(1);
/// Time that nodes need to detect a broken connection. An earlier event would still be routed
/// through the dead node and miss all agents below it.
const NOTICED_AFTER: Duration = Duration::from_millis(100);
/// Agent classes that are ready within a second. Using only these lets events run in quick
/// succession.
const CLASSES: [AgentClass; 3] = [AgentClass::A, AgentClass::B, AgentClass::C];
const WHOLE_MAX: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Victim {
    Agent,
    Lead,
    Coordinator,
    Sector,
}

struct Soak {
    mesh: TestMesh,
    /// The node that the test queries. It is never killed.
    query_node: u32,
    operator: Wallet,
    agents: Vec<AgentRow>,
    /// Number of events started between a kill and full recovery. An event is added to `violations`
    /// if it missed more agents than were killed.
    events: usize,
    violations: Vec<String>,
}

#[test]
#[ignore = "takes minutes: make soak"]
fn mesh_recovers_from_kills_within_slo() {
    let kills: usize =
        std::env::var("MESH30K_SOAK_KILLS").map_or(10, |kills| kills.parse().unwrap());
    let mesh = TestMesh::start_with(NODES, 4, AGENTS, |layout| {
        layout
            .genesis
            .parameters
            .set(Parameter::SectorCapacity, SECTOR_CAPACITY);
        layout.use_defaults(&[]).unwrap();
    });
    let query_node = 1;
    let _counter = attach_counter(&shell_at(&mesh, query_node));
    let is_over = Arc::new(AtomicBool::new(false));
    let alice = mesh.wallet("alice", query_node);
    let hosts: Vec<NodeId> = mesh
        .others(query_node)
        .into_iter()
        .map(|number| mesh.id(number))
        .collect();
    let buyer = thread::spawn({
        let is_over = Arc::clone(&is_over);
        move || buy(&alice, &hosts, &is_over)
    });
    let agents = mesh
        .api(query_node)
        .get("/v1/mesh/agents?limit=10000")
        .unwrap();
    let mut soak = Soak {
        operator: mesh.wallet(OPERATOR, query_node),
        mesh,
        query_node,
        agents,
        events: 0,
        violations: Vec::new(),
    };
    let mut missed = Vec::new();
    for (victim, bound_s) in [
        (Victim::Agent, 10),
        (Victim::Lead, 10),
        (Victim::Coordinator, 5),
        (Victim::Sector, 60),
    ] {
        let mut took: Vec<Duration> = (0..kills).map(|turn| soak.kill(victim, turn)).collect();
        took.sort();
        let p95 = took[(kills * 95).div_ceil(100) - 1];
        eprintln!("{victim:?}: p95 {p95:.1?} of {took:.1?}");
        missed.extend((p95 > Duration::from_secs(bound_s)).then_some((victim, p95)));
    }
    is_over.store(true, Ordering::Relaxed);
    let (done, failed) = buyer.join().unwrap();
    eprintln!(
        "{done} tasks done, {failed} failed; {} events meanwhile, {} lost more",
        soak.events,
        soak.violations.len()
    );
    assert!(
        missed.is_empty() && soak.violations.is_empty() && done > 0 && failed == 0,
        "{missed:?} {:#?}",
        soak.violations
    );
}

fn buy(wallet: &Wallet, hosts: &[NodeId], is_over: &AtomicBool) -> (u32, u32) {
    let mut done = 0;
    let mut failed = 0;
    while !is_over.load(Ordering::Relaxed) {
        match paid_cat(wallet, hosts, b"hello").inspect_err(|error| eprintln!("a task: {error}")) {
            Ok(_) => done += 1,
            Err(_) => failed += 1,
        }
        thread::sleep(Duration::from_secs(1));
    }
    (done, failed)
}

impl Soak {
    /// Kills a victim and returns the recovery time. For an agent, recovery ends when it responds
    /// with its saved state. For nodes, it ends at the target time of the first event that reaches
    /// every agent.
    fn kill(&mut self, victim: Victim, turn: usize) -> Duration {
        let (sector, nodes) =
            wait_until("there is a victim", WAIT_MAX, || self.choose(victim, turn));
        until_whole(&self.operator, &sector);
        if victim == Victim::Agent {
            let count = || {
                ask(&self.mesh, self.query_node, "counter")
                    .parse::<u32>()
                    .unwrap()
            };
            let before = count();
            let killed = Stopwatch::start();
            signal(
                only_counter(&shell_at(&self.mesh, self.query_node)),
                Signal::KILL,
            );
            assert_eq!(count(), before + 1);
            return killed.elapsed();
        }
        let numbers: Vec<u32> = nodes
            .iter()
            .map(|node| self.mesh.number_of(*node))
            .collect();
        let killed = Stopwatch::start();
        let killed_us = wall_us();
        for number in &numbers {
            self.mesh.kill(*number);
        }
        thread::sleep(NOTICED_AFTER);
        let (elected, reports) = thread::scope(|scope| {
            let events = scope.spawn(|| until_whole(&self.operator, &sector));
            // On every second turn, the killed node stays down until another node takes over its
            // role.
            let stays_dead = victim != Victim::Sector && turn % 2 == 1;
            thread::sleep(RESTART_AFTER);
            if !stays_dead {
                self.mesh.supervise();
            }
            wait_closely("the office is filled", WHOLE_MAX, || {
                let tree = self
                    .mesh
                    .tree(self.query_node)
                    .map_err(|error| error.to_string())?;
                let seen = tree
                    .sectors
                    .iter()
                    .find(|it| it.sector == sector.sector)
                    .unwrap();
                let is_led = seen
                    .clusters
                    .iter()
                    .all(|it| it.lead.is_some_and(|lead| !nodes.contains(&lead)));
                let is_filled = if victim == Victim::Coordinator {
                    seen.term > sector.term
                } else {
                    is_led || !stays_dead
                };
                if is_filled {
                    Ok(())
                } else {
                    Err(format!("{seen:?}"))
                }
            });
            let elected = killed.elapsed();
            self.mesh.supervise();
            (elected, events.join().unwrap())
        });
        let whole =
            Duration::from_micros((reports.last().unwrap().at_us - killed_us).unsigned_abs());
        let is_gone = |it: &&AgentRow| {
            nodes.contains(&it.host)
                && it.cluster.sector == sector.sector
                && CLASSES.contains(&it.class)
        };
        let gone = self.agents.iter().filter(is_gone).count() as u64;
        let lost: Vec<u64> = reports.iter().map(|report| report.transit).collect();
        let said = format!(
            "{victim:?} {numbers:?} with {gone} agents: events lost {lost:?}, whole after \
             {whole:.1?}"
        );
        eprintln!("{said}, office filled after {elected:.1?}");
        self.events += lost.len();
        self.violations.extend(
            lost.iter()
                .filter(|lost| **lost > gone)
                .map(|_| said.clone()),
        );
        for number in &numbers {
            self.mesh.wait_caught_up(*number, self.query_node);
        }
        whole
    }

    /// Chooses the victim's sector and nodes, rotating through the sectors.
    fn choose(&self, victim: Victim, turn: usize) -> Result<(SectorRow, Vec<NodeId>), String> {
        let sectors = self
            .mesh
            .tree(self.query_node)
            .map_err(|error| error.to_string())?
            .sectors;
        let of = |sector: &SectorRow| {
            let mut nodes: Vec<NodeId> = match victim {
                Victim::Lead => {
                    let mut leads = sector.clusters.iter().filter_map(|cluster| cluster.lead);
                    vec![leads.find(|lead| Some(*lead) != sector.coordinator)?]
                }
                Victim::Coordinator => vec![sector.coordinator?],
                _ => self
                    .agents
                    .iter()
                    .filter(|it| it.cluster.sector == sector.sector)
                    .map(|it| it.host)
                    .collect(),
            };
            nodes.sort();
            nodes.dedup();
            (!nodes.contains(&NodeId(self.query_node.into()))).then(|| (sector.clone(), nodes))
        };
        sectors
            .iter()
            .cycle()
            .skip(turn)
            .take(sectors.len())
            .find_map(of)
            .ok_or_else(|| format!("{sectors:?}"))
    }
}

/// Runs events in a sector until one reaches every agent.
fn until_whole(operator: &Wallet, sector: &SectorRow) -> Vec<EventReport> {
    let order = EventRequest {
        sector: Some(sector.sector),
        classes: CLASSES.to_vec(),
        ..EventRequest::cascade(Strategy::Hold)
    };
    let mut reports = Vec::new();
    wait_closely("an event reaches every agent", WHOLE_MAX, || {
        let (_, report) =
            events::run(operator, &order, WAIT_MAX).map_err(|error| error.to_string())?;
        reports.push(report.clone());
        if report.transit == 0 {
            Ok(())
        } else {
            Err(format!("{report:?}"))
        }
    });
    reports
}

#[test]
#[ignore = "waits for time-outs: make soak"]
fn concurrent_or_partitioned_heal_leaves_one_instance() {
    let mut mesh = TestMesh::start(4, 4, 16);
    let [first, second, host] = [1, 2, 4].map(|number| shell_at(&mesh, number));
    let _counter = attach_counter(&host);
    assert_eq!(ask(&mesh, 4, "counter"), "1");
    let program = only_counter(&host);
    // SIGSTOP simulates a partition: the process keeps its connections but sends nothing.
    for (cut_off, shell) in [(vec![4], &first), (vec![1, 2, 3], &host)] {
        for number in &cut_off {
            signal(mesh.pid(*number), Signal::STOP);
        }
        let reports = heal([shell], "global");
        for number in &cut_off {
            signal(mesh.pid(*number), Signal::CONT);
        }
        assert_eq!(
            saying(&reports, "not responding"),
            cut_off.len(),
            "{reports:?}"
        );
        paste(&first, "mesh30k doctor --fix global");
        assert_eq!(only_counter(&host), program);
    }
    signal(program, Signal::STOP);
    wait_until("it is missed", WAIT_MAX, || {
        match host.run_ok("agent show counter") {
            shown if shown.contains("away") => Ok(()),
            shown => Err(shown),
        }
    });
    let reports = heal([&first, &second], "global");
    assert_eq!(saying(&reports, "was restarted"), 1, "{reports:?}");
    assert_ne!(only_counter(&host), program);
    assert_eq!(ask(&mesh, 4, "counter"), "2");
}
