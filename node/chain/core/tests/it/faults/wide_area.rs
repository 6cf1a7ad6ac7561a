//! Wide-area tests: validators on four continents, with measured latencies between their data
//! centres.

use std::time::Duration;

use openraft::type_config::AsyncRuntime;
use openraft_rt_sim::SimRuntime;

use super::sim::scene::{Scene, each_seed};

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
/// Duration of the observation.
const WATCHED: Duration = Duration::from_secs(20);

/// Applies the wide-area latencies to the network.
fn part(scene: &Scene) {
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

#[test]
fn leader_is_stable_at_intercontinental_latency() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        part(&scene);
        let before = scene.top();
        let leads = scene.leads();
        SimRuntime::sleep(WATCHED).await;
        let blocks = scene.top() - before;
        assert!(
            blocks >= 20,
            "{blocks} blocks in {WATCHED:?}: {}",
            scene.told()
        );
        assert_eq!(
            (scene.leads(), scene.recalls()),
            (leads, 0),
            "{}",
            scene.told()
        );
        scene.check();
    });
}

/// Without payments, only the answers to heartbeats renew the leader's lease.
#[test]
fn idle_leader_keeps_its_lease_at_intercontinental_latency() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        part(&scene);
        scene.closing.close();
        let leads = scene.leads();
        SimRuntime::sleep(WATCHED).await;

        scene.goes_on().await;
        assert_eq!(
            (scene.leads(), scene.recalls()),
            (leads, 0),
            "{}",
            scene.told()
        );
        scene.check();
    });
}

#[test]
fn failover_works_at_intercontinental_latency() {
    each_seed(|seed| async move {
        let mut scene = Scene::new(seed).await;
        part(&scene);
        let leader = scene.leader;
        scene.world.crash(leader).await;
        scene.goes_on().await;
        scene.check();
    });
}
