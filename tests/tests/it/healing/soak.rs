//! How soon the mesh is whole after a kill, with nobody typing; `MESH30K_SOAK_KILLS` of each kind, ten unless set.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use mesh30k_api::client::events::{self, EventOrder};
use mesh30k_api::client::tasks::{self, Module, TaskOrder};
use mesh30k_api::client::wallet::Wallet;
use mesh30k_api::events::EventReport;
use mesh30k_api::mesh::{AgentRow, SectorRow};
use mesh30k_core::event::Strategy;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{AgentClass, NodeId};
use mesh30k_runtime::clock::wall_us;
use mesh30k_testnet::layout::OPERATOR;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{Stopwatch, wait_until};
use rustix::process::Signal;

use super::{WAIT_MAX, ask, attach_counter, heal, only_counter, paste, saying, shell_at, signal};

/// Six sectors of two nodes.
const NODES: usize = 12;
const AGENTS: u32 = 240;
const SECTOR_CAPACITY: u64 = 45;
/// As in `mesh30k testnet up` at worst, and by the units for systemd.
const RESTART_AFTER: Duration = Duration::from_secs(1);
/// An event that is planned before the broken connection shows is as one that was on its way: it loses all below the dead.
const NOTICED_AFTER: Duration = Duration::from_millis(100);
/// Those that are ready within a second, so that events follow each other closely.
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
    /// The node that is asked, and never killed.
    desk: u32,
    operator: Wallet,
    agents: Vec<AgentRow>,
    /// Events begun after a kill and before the mesh was whole; those of them that lost more than was gone.
    events: usize,
    breaches: Vec<String>,
}

#[test]
#[ignore = "takes minutes: make soak"]
fn agents_leads_coordinators_and_sectors_that_are_killed_are_whole_again_in_time() {
    let kills: usize = std::env::var("MESH30K_SOAK_KILLS").map_or(10, |kills| kills.parse().unwrap());
    let mesh = TestMesh::start_with(NODES, 4, AGENTS, |layout| {
        layout.genesis.parameters.0.insert(Parameter::SectorCapacity, SECTOR_CAPACITY);
        layout.use_defaults(&[]).unwrap();
    });
    let desk = 1;
    let _counter = attach_counter(&shell_at(&mesh, desk));
    let (is_over, alice) = (Arc::new(AtomicBool::new(false)), mesh.wallet("alice", desk));
    let buyer = thread::spawn({
        let is_over = Arc::clone(&is_over);
        move || buy(&alice, &is_over)
    });
    let agents = mesh.api(desk).get("/v1/mesh/agents?limit=10000").unwrap();
    let mut soak = Soak { operator: mesh.wallet(OPERATOR, desk), mesh, desk, agents, events: 0, breaches: Vec::new() };
    let mut missed = Vec::new();
    for (victim, bound_s) in [(Victim::Agent, 10), (Victim::Lead, 10), (Victim::Coordinator, 5), (Victim::Sector, 60)] {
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
        soak.breaches.len()
    );
    assert!(
        missed.is_empty() && soak.breaches.is_empty() && done > 0 && failed == 0,
        "{missed:?} {:#?}",
        soak.breaches
    );
}

fn buy(wallet: &Wallet, is_over: &AtomicBool) -> (u32, u32) {
    let (mut done, mut failed) = (0, 0);
    while !is_over.load(Ordering::Relaxed) {
        let order = TaskOrder::new(Module::Named("hello".to_owned()), vec![wall_us().to_string().into_bytes()]);
        match tasks::run(wallet, &order, &|_| ()).inspect_err(|error| eprintln!("a task: {error:?}")) {
            Ok(_) => done += 1,
            Err(_) => failed += 1,
        }
        thread::sleep(Duration::from_secs(1));
    }
    (done, failed)
}

impl Soak {
    /// Until the agent answers with its state; else until the T of an event that misses nobody.
    fn kill(&mut self, victim: Victim, turn: usize) -> Duration {
        let (sector, nodes) = wait_until("there is a victim", WAIT_MAX, || self.choose(victim, turn));
        until_whole(&self.operator, &sector);
        if victim == Victim::Agent {
            let count = || ask(&self.mesh, self.desk, "counter").parse::<u32>().unwrap();
            let (before, killed) = (count(), Stopwatch::start());
            signal(only_counter(&shell_at(&self.mesh, self.desk)), Signal::KILL);
            assert_eq!(count(), before + 1);
            return killed.elapsed();
        }
        let numbers: Vec<u32> = nodes.iter().map(|node| self.mesh.number_of(*node)).collect();
        let (killed, killed_us) = (Stopwatch::start(), wall_us());
        numbers.iter().for_each(|number| self.mesh.kill(*number));
        thread::sleep(NOTICED_AFTER);
        let (elected, reports) = thread::scope(|scope| {
            let events = scope.spawn(|| until_whole(&self.operator, &sector));
            // Every other time the holder of an office stays dead until another has it.
            let stays_dead = victim != Victim::Sector && turn % 2 == 1;
            thread::sleep(RESTART_AFTER);
            if !stays_dead {
                self.mesh.supervise();
            }
            wait_until("the office is filled", WHOLE_MAX, || {
                let tree = self.mesh.tree(self.desk).map_err(|error| error.to_string())?;
                let seen = tree.sectors.iter().find(|it| it.sector == sector.sector).unwrap();
                let is_led = seen.clusters.iter().all(|it| it.lead.is_some_and(|lead| !nodes.contains(&lead)));
                let is_filled =
                    if victim == Victim::Coordinator { seen.term > sector.term } else { is_led || !stays_dead };
                if is_filled { Ok(()) } else { Err(format!("{seen:?}")) }
            });
            let elected = killed.elapsed();
            self.mesh.supervise();
            (elected, events.join().unwrap())
        });
        let whole = Duration::from_micros((reports.last().unwrap().at_us - killed_us).unsigned_abs());
        let is_gone = |it: &&AgentRow| {
            nodes.contains(&it.host) && it.cluster.sector == sector.sector && CLASSES.contains(&it.class)
        };
        let gone = self.agents.iter().filter(is_gone).count() as u64;
        let lost: Vec<u64> = reports.iter().map(|report| report.transit).collect();
        let said = format!("{victim:?} {numbers:?} with {gone} agents: events lost {lost:?}, whole after {whole:.1?}");
        eprintln!("{said}, office filled after {elected:.1?}");
        self.events += lost.len();
        self.breaches.extend(lost.iter().filter(|lost| **lost > gone).map(|_| said.clone()));
        numbers.iter().for_each(|number| self.mesh.wait_level(*number, self.desk));
        whole
    }

    /// The sectors take turns.
    fn choose(&self, victim: Victim, turn: usize) -> Result<(SectorRow, Vec<NodeId>), String> {
        let sectors = self.mesh.tree(self.desk).map_err(|error| error.to_string())?.sectors;
        let of = |sector: &SectorRow| {
            let mut nodes: Vec<NodeId> = match victim {
                Victim::Lead => {
                    let mut leads = sector.clusters.iter().filter_map(|cluster| cluster.lead);
                    vec![leads.find(|lead| Some(*lead) != sector.coordinator)?]
                }
                Victim::Coordinator => vec![sector.coordinator?],
                _ => self.agents.iter().filter(|it| it.cluster.sector == sector.sector).map(|it| it.host).collect(),
            };
            nodes.sort();
            nodes.dedup();
            (!nodes.contains(&NodeId(self.desk.into()))).then(|| (sector.clone(), nodes))
        };
        sectors.iter().cycle().skip(turn).take(sectors.len()).find_map(of).ok_or_else(|| format!("{sectors:?}"))
    }
}

/// One event after the other in a sector, until one has heard of every agent.
fn until_whole(operator: &Wallet, sector: &SectorRow) -> Vec<EventReport> {
    let order =
        EventOrder { sector: Some(sector.sector), classes: CLASSES.to_vec(), ..EventOrder::cascade(Strategy::Hold) };
    let mut reports = Vec::new();
    wait_until("an event misses nobody", WHOLE_MAX, || {
        let (_, report) = events::run(operator, &order, WAIT_MAX).map_err(|error| error.to_string())?;
        reports.push(report.clone());
        if report.transit == 0 { Ok(()) } else { Err(format!("{report:?}")) }
    });
    reports
}

#[test]
#[ignore = "waits for time-outs: make soak"]
fn heal_twice_at_once_and_on_either_side_of_a_partition_leaves_one_instance() {
    let mut mesh = TestMesh::start(4, 4, 16);
    let [first, second, host] = [1, 2, 4].map(|number| shell_at(&mesh, number));
    let _counter = attach_counter(&host);
    assert_eq!(ask(&mesh, 4, "counter"), "1");
    let program = only_counter(&host);
    // A stopped process keeps its connections and says nothing, as one behind a broken link does.
    for (cut_off, shell) in [(vec![4], &first), (vec![1, 2, 3], &host)] {
        cut_off.iter().for_each(|number| signal(mesh.pid(*number), Signal::STOP));
        let reports = heal([shell], "global");
        cut_off.iter().for_each(|number| signal(mesh.pid(*number), Signal::CONT));
        assert_eq!(saying(&reports, "does not answer"), cut_off.len(), "{reports:?}");
        paste(&first, "mesh30k heal global");
        assert_eq!(only_counter(&host), program);
    }
    signal(program, Signal::STOP);
    wait_until("it is missed", WAIT_MAX, || match host.does("agent show counter") {
        shown if shown.contains("away") => Ok(()),
        shown => Err(shown),
    });
    let reports = heal([&first, &second], "global");
    assert_eq!(saying(&reports, "was started again"), 1, "{reports:?}");
    assert_ne!(only_counter(&host), program);
    assert_eq!(ask(&mesh, 4, "counter"), "2");
}
