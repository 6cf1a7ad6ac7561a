//! Tests of slow links and slow disks.
//!
//! They include pauses, because the answers to appends renew the leader's lease too. Clients that
//! keep paying therefore hide a heartbeat interval that is too short.

use std::time::Duration;

use mesh30k_consensus::raft::{STEP_DOWN_MAX, Timing};
use mesh30k_ledger::query;
use mesh30k_ledger::types::NodeId;
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;

use super::sim::disk::SLOWEST_FSYNC;
use super::sim::genesis::genesis;
use super::sim::net::Conditions;
use super::sim::scene::{Scene, each_seed, with_seeds};
use super::sim::world::{ACCOUNTS, World};
use super::sim::{Plan, now_ms};
use super::stalls::payment;

/// Median round-trip times between Frankfurt, Virginia, Tokyo and Sydney, in ms. Source:
/// `testnet/emulator/data/aws.csv.gz`.
const ROUND_TRIPS_MS: [(usize, usize, u64); 6] = [
    (0, 1, 93),
    (0, 2, 227),
    (0, 3, 251),
    (1, 2, 150),
    (1, 3, 200),
    (2, 3, 106),
];
/// Long enough for the leader's lease to expire, but not for an idle block.
const PAUSE: Duration = Duration::from_secs(4);
/// Time limit for a payment on the slowest links and disks, including a change of leader.
const SLOWEST_PAYMENT_MS: u64 = 30_000;
/// Timeouts that suit only a LAN with fast disks.
const LAN_PLAN: Plan = Plan {
    timing: Timing {
        heartbeat_ms: 100,
        election_timeout_ms: 600,
    },
    ..Plan::HEALTHY
};

fn spread_over_continents(scene: &Scene) {
    let nodes = scene.world.nodes();
    for (one, other, round_trip_ms) in ROUND_TRIPS_MS {
        let way = Duration::from_millis(round_trip_ms) / 2;
        scene
            .world
            .common
            .net
            .set_latency(nodes[one].0, nodes[other].0, way);
    }
}

fn slow_down_disks(scene: &Scene) {
    for node in scene.world.nodes() {
        scene.world.slow_down(node, SLOWEST_FSYNC);
    }
}

fn other_than(node: NodeId) -> NodeId {
    NodeId(node.0 % 4 + 1)
}

/// Stops the clients, and lets the chain become idle.
async fn pause(scene: &Scene) {
    scene.closing.close();
    scene
        .wait_for(SLOWEST_PAYMENT_MS, |scene| {
            scene.logs.lock().open.is_empty()
        })
        .await;
    SimRuntime::sleep(PAUSE).await;
}

/// Returns whether a payment on `node` becomes final there in time, and prints how long it took.
async fn pays_within(scene: &Scene, node: NodeId, limit_ms: u64, case: &str) -> bool {
    let process = scene.world.common.process(node).unwrap();
    let payer = payment(scene, 0).tx.account;
    let signed = payment(scene, query::next_nonce(&process.store, &payer).unwrap());
    process.submit(&signed).unwrap();

    let id = signed.id();
    let since = now_ms();
    while process.final_height(&id).is_none() {
        if now_ms() > since + limit_ms {
            println!("{case}: not final\n{}", scene.told());
            return false;
        }
        SimRuntime::sleep(Duration::from_millis(10)).await;
    }
    println!("{case}: final after {} ms", now_ms() - since);
    true
}

fn assert_term_without_suspension(scene: &Scene, term: u64) {
    assert_eq!(
        (scene.leads().1, scene.recalls()),
        (term, 0),
        "{}",
        scene.told()
    );
    scene.check();
}

#[test]
fn failover_between_continents_takes_under_ten_seconds() {
    each_seed(|seed| async move {
        let mut scene = Scene::with(seed, Plan::HEALTHY).await;
        let (leader, term) = scene.leads();
        spread_over_continents(&scene);
        pause(&scene).await;
        assert!(pays_within(&scene, other_than(leader), 2_000, "pause").await);

        scene.world.crash(leader).await;
        assert!(pays_within(&scene, other_than(leader), 10_000, "crash").await);
        assert_term_without_suspension(&scene, term + 1);
    });
}

#[test]
fn payment_after_pause_takes_three_round_trips() {
    const ROUND_TRIP_MS: u64 = 150;
    with_seeds(1..=1, |seed| async move {
        let scene = Scene::with(seed, Plan::HEALTHY).await;
        let way_us = ROUND_TRIP_MS * 1_000 / 2;
        scene.world.common.net.set_conditions(Conditions {
            delay_us: way_us..way_us + 1,
            ..Conditions::FAIR
        });
        pause(&scene).await;
        assert!(pays_within(&scene, scene.leader, 3 * ROUND_TRIP_MS + 50, "pause").await);
    });
}

#[test]
fn slowest_leader_changes_only_by_transfer_or_crash() {
    each_seed(|seed| async move {
        let mut scene = Scene::with(seed, Plan::HEALTHY).await;
        let (first, term) = scene.leads();
        scene.world.common.net.set_conditions(Conditions::SLOWEST);
        slow_down_disks(&scene);
        SimRuntime::sleep(Duration::from_secs(20)).await;
        assert!(pays_within(&scene, first, SLOWEST_PAYMENT_MS, "load").await);
        pause(&scene).await;
        assert!(pays_within(&scene, first, SLOWEST_PAYMENT_MS, "pause").await);
        assert_term_without_suspension(&scene, term);

        let group = scene.world.common.process(first).unwrap().group;
        group.step_down(STEP_DOWN_MAX).await;
        assert!(pays_within(&scene, first, SLOWEST_PAYMENT_MS, "transfer").await);
        assert_term_without_suspension(&scene, term + 1);

        let (second, _) = scene.leads();
        scene.world.crash(second).await;
        assert!(pays_within(&scene, first, SLOWEST_PAYMENT_MS, "crash").await);
        assert_term_without_suspension(&scene, term + 2);
    });
}

/// Three validators need no agreement, so each would vote for every block.
#[test]
fn validator_with_the_only_slow_disk_keeps_up() {
    with_seeds(1..=1, |seed| async move {
        let world = World::of(seed, Plan::HEALTHY, genesis(3, ACCOUNTS), 3).await;
        let scene = Scene::of(seed, world).await;
        let (leader, term) = scene.leads();
        for slow in [NodeId(leader.0 % 3 + 1), leader] {
            scene.world.slow_down(slow, SLOWEST_FSYNC);
            SimRuntime::sleep(Duration::from_secs(6)).await;
            assert!(pays_within(&scene, slow, 5_000, "load").await);
            scene.world.slow_down(slow, Duration::ZERO);
        }
        assert_term_without_suspension(&scene, term);
    });
}

/// Tests the simulation itself.
#[test]
fn lan_timing_fails_between_continents_only_after_pause() {
    with_seeds(1..=1, |seed| async move {
        let scene = Scene::with(seed, LAN_PLAN).await;
        spread_over_continents(&scene);
        SimRuntime::sleep(PAUSE).await;
        assert!(pays_within(&scene, scene.leader, 2_000, "load").await);

        pause(&scene).await;
        assert!(!pays_within(&scene, scene.leader, 2_000, "pause").await);
    });
}

/// Tests the simulation itself.
#[test]
fn lan_timing_elects_no_leader_on_slow_disks() {
    with_seeds(1..=1, |seed| async move {
        let mut scene = Scene::with(seed, LAN_PLAN).await;
        slow_down_disks(&scene);
        scene.world.crash(scene.leader).await;
        let survivor = other_than(scene.leader);
        assert!(!pays_within(&scene, survivor, SLOWEST_PAYMENT_MS, "crash").await);
    });
}
