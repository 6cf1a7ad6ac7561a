//! Tests that false reports lock the calibration, and that real slowdowns are learned with or
//! without a lock.

use std::ops::RangeInclusive;

use mesh30k_arrival_core::event::ArrivalParams;
use mesh30k_ledger::types::AgentId;
use mesh30k_types::time::MeshTimeUs;

use crate::hedging::{Behaviour, TestCluster};

const SLOWER_US: i64 = 400_000;

fn cluster(behaviours: &[(RangeInclusive<u64>, Behaviour)]) -> TestCluster {
    let mut cluster = TestCluster::new(20, ArrivalParams::default().unhedged());
    for (agents, behaviour) in behaviours {
        cluster
            .behaviours
            .extend(agents.clone().map(|agent| (AgentId(agent), *behaviour)));
    }
    cluster
}

/// Runs events, and returns the number of releases that were on time in the last one.
fn run_events(cluster: &mut TestCluster, nonces: RangeInclusive<u8>) -> usize {
    let targets: Vec<i64> = nonces.map(|nonce| cluster.wave(false, nonce).0).collect();
    cluster.released_in_time(*targets.last().unwrap())
}

fn locked(cluster: &TestCluster) -> Vec<u64> {
    let agents: Vec<u64> = cluster
        .lead
        .model()
        .locked_agents()
        .map(|agent| agent.0)
        .collect();
    assert_eq!(
        cluster
            .lead
            .model()
            .lead_time_report(MeshTimeUs(cluster.now))
            .locked as usize,
        agents.len()
    );
    agents
}

fn lead_time_us(cluster: &TestCluster) -> i64 {
    cluster
        .lead
        .model()
        .lead_time_report(MeshTimeUs(cluster.now))
        .classes
        .iter()
        .map(|class| class.hold_us)
        .max()
        .unwrap()
}

#[test]
fn false_reports_lock_calibration_until_they_stop() {
    let mut attacked = cluster(&[(1..=7, Behaviour::Inflating(SLOWER_US))]);
    let before_us = lead_time_us(&attacked);
    run_events(&mut attacked, 1..=1);
    assert!(
        locked(&attacked).is_empty(),
        "a clock step could explain one report"
    );
    assert_eq!(run_events(&mut attacked, 2..=20), 20);
    assert_eq!(locked(&attacked), [1, 2, 3, 4, 5, 6, 7]);
    assert!(
        lead_time_us(&attacked) < before_us + 10_000,
        "{} after {before_us}",
        lead_time_us(&attacked)
    );
    attacked.run(attacked.now + 330_000_000);
    assert!(locked(&attacked).is_empty());
    assert_eq!(attacked.lead.counters().calibration_locks, 1);
}

#[test]
fn few_false_reporters_are_ignored_without_lock() {
    let mut attacked = cluster(&[(1..=4, Behaviour::Inflating(SLOWER_US))]);
    let before_us = lead_time_us(&attacked);
    run_events(&mut attacked, 1..=10);
    let counters = attacked.lead.counters();
    assert_eq!(
        (counters.false_reports, counters.calibration_locks),
        (40, 0)
    );
    assert!(
        lead_time_us(&attacked) < before_us + 10_000,
        "{} after {before_us}",
        lead_time_us(&attacked)
    );
}

#[test]
fn broad_slowdown_is_learned_without_lock() {
    let mut slow = cluster(&[(1..=20, Behaviour::Slow(SLOWER_US))]);
    assert_eq!(run_events(&mut slow, 1..=1), 0);
    assert_eq!(run_events(&mut slow, 2..=20), 20);
    assert_eq!(slow.lead.counters().false_reports, 0);
}

#[test]
fn lock_does_not_hide_slowdown_of_other_agents() {
    let mut both = cluster(&[(1..=7, Behaviour::Inflating(1_200_000))]);
    run_events(&mut both, 1..=2);
    assert_eq!(locked(&both).len(), 7);
    both.behaviours
        .extend((8..=20).map(|agent| (AgentId(agent), Behaviour::Slow(SLOWER_US))));
    assert_eq!(run_events(&mut both, 3..=3), 7);
    assert_eq!(run_events(&mut both, 4..=22), 20);
    assert_eq!(locked(&both).len(), 7);
}
