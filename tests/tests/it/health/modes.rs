//! 3, 15, 30, 60 and 80 % of the agents of six sectors go down and come back. `MESH30K_TIMELINE=FILE` draws it.

use std::thread;
use std::time::Duration;

use mesh30k_api::journal::ChangeKind;
use mesh30k_core::health::Mode::{self, DegradedLight, DegradedModerate, DegradedSevere, Emergency, Full};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_tests::wait::{Stopwatch, wait_until};

use super::timeline::{self, Sample};
use super::{Grown, PATIENCE, cascade, is_refused, task};

/// Hosts left running, agents of 100 that this leaves, and the mode.
const STEPS: [(usize, u32, Mode); 6] = [
    (6, 100, Full),
    (5, 97, Full),
    (4, 85, DegradedLight),
    (3, 70, DegradedModerate),
    (1, 40, DegradedSevere),
    (0, 20, Emergency),
];
/// Each step lasts longer than the dwell, so that a mode would show that is not to come.
const STEP_MIN: Duration = Duration::from_secs(12);

#[test]
#[ignore = "five minutes, most of them dwell times: `make soak`"]
fn each_mode_is_entered_enforced_and_left_once_each_way() {
    let mut net = Grown::start(20, &[20, 15, 15, 15, 12, 3], &[(Parameter::SectorCapacity, 20)]);
    net.sees("all are there", |seen| (seen.mode, seen.active) == (Some(Full), 100));
    assert_eq!(net.mesh.tree(1).unwrap().sectors.len(), 6);
    let (api, begun, mut samples) = (net.mesh.api(1), Stopwatch::start(), Vec::new());
    let alive = thread::scope(|scope| {
        let walker = scope.spawn(|| walk(&mut net, begun));
        while !walker.is_finished() {
            samples.extend(api.health().map(|seen| Sample { at_s: begun.elapsed().as_secs_f64(), seen }));
            thread::sleep(Duration::from_millis(500));
        }
        walker.join().unwrap()
    });
    let down = [Full, DegradedLight, DegradedModerate, DegradedSevere, Emergency];
    let both_ways: Vec<String> = down.iter().chain(down.iter().rev().skip(1)).map(Mode::to_string).collect();
    for number in net.mesh.numbers() {
        assert_eq!(net.states(number, ChangeKind::Mode), both_ways, "at node {number}");
        assert_eq!(net.states(number, ChangeKind::Breaker), [""; 0], "a dead host closes nothing to the living");
    }
    if let Some(path) = std::env::var_os("MESH30K_TIMELINE") {
        std::fs::write(path, timeline::draw(&alive, &samples)).unwrap();
    }
}

/// Gives from which second on how many agents ran.
fn walk(net: &mut Grown, begun: Stopwatch) -> Vec<(f64, u32)> {
    let [operator, alice] = ["operator", "alice"].map(|name| net.mesh.wallet(name, 1));
    let mut alive = Vec::new();
    for (hosts, agents, mode) in STEPS.into_iter().chain(STEPS.into_iter().rev().skip(1)) {
        net.keep(hosts);
        alive.push((begun.elapsed().as_secs_f64(), agents));
        let hit = Stopwatch::start();
        net.sees(&format!("{agents} agents are there"), |seen| seen.active == agents);
        let (noticed, since) = (hit.elapsed(), Stopwatch::start());
        net.sees(&format!("mode {mode}"), |seen| seen.mode == Some(mode));
        let (entered, least, name) = (hit.elapsed(), (mode as u8).min(3), format!("mode {mode}"));
        (0..least).for_each(|priority| is_refused(&name, || cascade(&operator, priority)));
        let ready = wait_until("an event that the mode allows", PATIENCE, || match cascade(&operator, least)? {
            report if report.ready * 2 >= agents.into() => Ok(report.ready),
            report => Err(format!("{report:?}")),
        });
        if mode >= DegradedSevere {
            is_refused(&name, || task(&alice, None));
        } else {
            wait_until("a task is done", PATIENCE, || task(&alice, None));
        }
        eprintln!("{agents} agents: noticed after {noticed:.0?}, {mode} after {entered:.0?}, {ready} ready");
        thread::sleep(STEP_MIN.saturating_sub(since.elapsed()));
    }
    alive
}
