//! Full-disk tests: a read-only validator neither writes nor votes, and recovers automatically.

use std::time::Duration;

use mesh30k_ledger::types::{Height, NodeId};
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;

use super::sim::scene::{Scene, each_seed};

/// Time for in-flight writes to complete.
const DRAINED: Duration = Duration::from_secs(1);
/// Length of the outage in blocks. It exceeds the Raft log's retention, so the validator must catch
/// up by block sync.
const AWAY_BLOCKS: u64 = 80;

/// Enters or leaves read-only mode, as a node does when disk space runs out or returns.
async fn set_read_only(scene: &Scene, node: NodeId, read_only: bool) {
    let process = scene.world.common.process(node).unwrap();
    process.shared.core().set_read_only(read_only);
    process.shared.wake();
    process.set.set_read_only(read_only);
    if read_only {
        process.set.step_down_all().await;
    }
}

fn votes_of(scene: &Scene, node: NodeId) -> usize {
    scene.world.common.truth.lock().votes_of(node)
}

fn height_of(scene: &Scene, node: NodeId) -> Height {
    scene
        .world
        .common
        .process(node)
        .unwrap()
        .store
        .final_tip()
        .unwrap()
        .unwrap()
        .height
}

#[test]
fn full_disk_leader_steps_down_and_recovers() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        let full = scene.leader;
        let process = scene.world.common.process(full).unwrap();
        set_read_only(&scene, full, true).await;
        assert!(
            !process.group.is_leader(),
            "another leads when this returns"
        );
        let votes = votes_of(&scene, full);
        SimRuntime::sleep(DRAINED).await;
        // From now on any write terminates the process. If the process stays up, it has written
        // nothing.
        scene.world.fill(full, true);
        let top = scene.top();
        let own = height_of(&scene, full);
        scene
            .wait_for(120_000, |scene| scene.top() >= top + AWAY_BLOCKS)
            .await;
        assert!(process.is_up(), "{}", scene.told());
        assert_eq!(
            (votes_of(&scene, full), height_of(&scene, full)),
            (votes, own),
            "it neither votes nor follows"
        );
        assert!(!process.group.is_leader());

        scene.world.fill(full, false);
        set_read_only(&scene, full, false).await;
        let top = Height(scene.top());
        scene
            .wait_for(30_000, |scene| {
                height_of(scene, full) >= top && votes_of(scene, full) > votes
            })
            .await;
        scene.goes_on().await;
        scene.check();
    });
}

#[test]
fn chain_pauses_while_all_disks_are_full() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        let nodes = scene.world.nodes();
        for node in &nodes {
            set_read_only(&scene, *node, true).await;
        }
        SimRuntime::sleep(DRAINED).await;
        let top = scene.top();
        for node in &nodes {
            scene.world.fill(*node, true);
        }
        SimRuntime::sleep(Duration::from_secs(60)).await;
        assert_eq!(scene.top(), top, "nothing becomes final");
        for node in &nodes {
            assert!(
                scene
                    .world
                    .common
                    .process(*node)
                    .is_some_and(|process| process.is_up()),
                "{}",
                scene.told()
            );
            scene.world.fill(*node, false);
            set_read_only(&scene, *node, false).await;
        }
        scene.goes_on().await;
        scene.check();
    });
}
