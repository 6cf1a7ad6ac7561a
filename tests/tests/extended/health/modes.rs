//! Operating modes: 3, 15, 30, 60 and 80 % of the agents in six sectors go down and come back. Set
//! `MESH30K_TIMELINE=FILE` to write a chart.

use std::thread;
use std::time::Duration;

use mesh30k_api::event_log::ChangeKind;
use mesh30k_api::routes;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_membership_core::health::Mode::{
    self, DegradedLight, DegradedModerate, DegradedSevere, Emergency, Full,
};
use mesh30k_tests::wait::{Stopwatch, wait_until};

use super::timeline::{self, Sample};
use super::{GrownMesh, TIMEOUT, cascade, is_refused, task};

/// Each step is (running hosts, running agents out of 100, expected mode).
const STEPS: [(usize, u32, Mode); 6] = [
    (6, 100, Full),
    (5, 97, Full),
    (4, 85, DegradedLight),
    (3, 70, DegradedModerate),
    (1, 40, DegradedSevere),
    (0, 20, Emergency),
];
/// Minimum duration of a step. It exceeds the delay before a mode change, so an unexpected change
/// has time to appear.
const STEP_MIN: Duration = Duration::from_secs(12);

#[test]
#[ignore = "five minutes, most of them dwell times: `make soak`"]
fn modes_are_entered_enforced_and_left_in_order() {
    let mut net = GrownMesh::start(
        20,
        &[20, 15, 15, 15, 12, 3],
        &[(Parameter::SectorCapacity, 20)],
    );
    net.sees("all are there", |seen| {
        (seen.mode, seen.active) == (Some(Full), 100)
    });
    assert_eq!(net.mesh.tree(1).unwrap().sectors.len(), 6);
    let api = net.mesh.api(1);
    let begun = Stopwatch::start();
    let mut samples = Vec::new();
    let alive = thread::scope(|scope| {
        let walker = scope.spawn(|| walk(&mut net, begun));
        while !walker.is_finished() {
            samples.extend(api.call(routes::HEALTH).map(|seen| Sample {
                at_s: begun.elapsed().as_secs_f64(),
                seen,
            }));
            thread::sleep(Duration::from_millis(500));
        }
        walker.join().unwrap()
    });
    let down = [
        Full,
        DegradedLight,
        DegradedModerate,
        DegradedSevere,
        Emergency,
    ];
    let both_ways: Vec<String> = down
        .iter()
        .chain(down.iter().rev().skip(1))
        .map(Mode::to_string)
        .collect();
    for number in net.mesh.numbers() {
        assert_eq!(
            net.states(number, ChangeKind::Mode),
            both_ways,
            "at node {number}"
        );
        assert_eq!(
            net.states(number, ChangeKind::Breaker),
            [""; 0],
            "a dead host closes nothing to the living"
        );
    }
    if let Some(path) = std::env::var_os("MESH30K_TIMELINE") {
        std::fs::write(path, timeline::draw(&alive, &samples)).unwrap();
    }
}

/// Runs all steps forwards and then backwards. Returns each step's start time in seconds and its
/// number of running agents.
fn walk(net: &mut GrownMesh, begun: Stopwatch) -> Vec<(f64, u32)> {
    let operator = net.mesh.wallet("operator", 1);
    let mut alive = Vec::new();
    for (hosts, agents, mode) in STEPS.into_iter().chain(STEPS.into_iter().rev().skip(1)) {
        net.keep(hosts);
        alive.push((begun.elapsed().as_secs_f64(), agents));
        let hit = Stopwatch::start();
        net.sees(&format!("{agents} agents are there"), |seen| {
            seen.active == agents
        });
        let noticed = hit.elapsed();
        let since = Stopwatch::start();
        net.sees(&format!("mode {mode}"), |seen| seen.mode == Some(mode));
        let entered = hit.elapsed();
        let least = (mode as u8).min(3);
        let name = format!("mode {mode}");
        for priority in 0..least {
            is_refused(&name, || cascade(&operator, priority));
        }
        let ready = wait_until("an event that the mode allows", TIMEOUT, || match cascade(
            &operator, least,
        )? {
            report if report.acted * 2 >= agents.into() => Ok(report.acted),
            report => Err(format!("{report:?}")),
        });
        wait_until("a task is done", TIMEOUT, || task(&net.mesh, 3));
        eprintln!(
            "{agents} agents: noticed after {noticed:.0?}, {mode} after {entered:.0?}, {ready} \
             ready"
        );
        thread::sleep(STEP_MIN.saturating_sub(since.elapsed()));
    }
    alive
}
