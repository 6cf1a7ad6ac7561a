//! Clock skew tests: one wrong clock delays the chain by seconds at most, and any number of them by
//! a minute after their correction.

use mesh30k_ledger::query;
use mesh30k_ledger::types::NodeId;

use super::sim::genesis::START_MS;
use super::sim::now_ms;
use super::sim::scene::{Scene, each_seed};

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
/// Maximum time by which a final block's timestamp may be ahead of real time, in ms. Followers
/// enforce this limit.
const AHEAD_MS: u64 = mesh30k_chain_core::MAX_ORDER_AHEAD_MS;

/// The validator with the fast clock loses leadership whenever it proposes a block, because the
/// followers refuse the block. The other validators continue.
#[test]
fn fast_leader_clock_does_not_stall_chain() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        scene
            .world
            .common
            .process(scene.leader)
            .unwrap()
            .clock
            .set_error_ms(HOUR_MS);
        for _ in 0..5 {
            scene.goes_on().await;
        }
        scene.check();
        // Make it the leader again and expect the same result.
        let leads = |node: &NodeId| scene.world.common.process(*node).unwrap().group.is_leader();
        let now_leads = scene.world.nodes().into_iter().find(leads).unwrap();
        assert_ne!(now_leads, scene.leader, "another node is the leader");
        let group = scene.world.common.process(now_leads).unwrap().group;
        group.transfer_leader(scene.leader.0).await.unwrap();
        for _ in 0..5 {
            scene.goes_on().await;
        }
        scene.check();
        for node in scene.world.nodes() {
            let process = scene.world.common.process(node).unwrap();
            let (_, time) = process.shared.core().tip_header();
            assert!(
                time.0 <= START_MS + now_ms() + AHEAD_MS,
                "{node} executed a block of {time}"
            );
        }
    });
}

/// A validator whose clock is an hour slow still follows the chain and does not delay the others.
#[test]
fn slow_follower_clock_does_not_stall_chain() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        let slow = *scene
            .world
            .nodes()
            .iter()
            .find(|node| **node != scene.leader)
            .unwrap();
        scene
            .world
            .common
            .process(slow)
            .unwrap()
            .clock
            .set_error_ms(-HOUR_MS);
        for _ in 0..5 {
            scene.goes_on().await;
        }
        let process = scene.world.common.process(slow).unwrap();
        scene
            .wait_for(20_000, |scene| {
                process.store.final_tip().unwrap().unwrap().height.0 + 3 >= scene.top()
            })
            .await;
        scene.check();
    });
}

/// Under a leader with a slow clock, block time would barely advance, so freezes, voting periods
/// and deadlines would never end. The leader is deposed, but its blocks remain valid.
#[test]
fn leader_with_slow_clock_is_deposed() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        scene
            .world
            .common
            .process(scene.leader)
            .unwrap()
            .clock
            .set_error_ms(-HOUR_MS);
        let others = || {
            scene
                .world
                .nodes()
                .into_iter()
                .filter(|node| *node != scene.leader)
        };
        let is_in_time = |node| {
            let (_, time) = scene
                .world
                .common
                .process(node)
                .unwrap()
                .shared
                .core()
                .tip_header();
            time.0 + AHEAD_MS >= START_MS + now_ms()
        };
        // Wait until its block timestamps have become stale.
        for _ in 0..20 {
            scene.goes_on().await;
        }
        scene
            .wait_for(60_000, |_| now_ms() > 20_000 && others().all(is_in_time))
            .await;
        let leads = scene
            .world
            .common
            .process(scene.leader)
            .unwrap()
            .group
            .is_leader();
        assert!(!leads, "it still leads");
        scene.check();
    });
}

fn set_clocks(scene: &Scene, nodes: &[NodeId], error_ms: i64) {
    for node in nodes {
        scene
            .world
            .common
            .process(*node)
            .unwrap()
            .clock
            .set_error_ms(error_ms);
    }
}

async fn pass(scene: &Scene, duration_ms: u64) {
    let end_ms = now_ms() + duration_ms;
    scene
        .wait_for(2 * duration_ms, |_| now_ms() >= end_ms)
        .await;
}

/// Waits for a minute at most until every validator has a new final block whose time has this
/// error.
async fn reaches_time(scene: &Scene, error_ms: i64) {
    let top = scene.top();
    let is_there = |node| {
        let tip = query::tip(&scene.world.common.process(node).unwrap().store).unwrap();
        tip.height.0 > top
            && tip
                .time
                .0
                .abs_diff((START_MS + now_ms()).saturating_add_signed(error_ms))
                <= AHEAD_MS
    };
    scene
        .wait_for(60_000, |scene| {
            scene.world.nodes().into_iter().all(is_there)
        })
        .await;
}

/// Gives the leader and some followers, `count` in all, the same clock error for a few seconds.
/// Then corrects the followers one after the other, and the leader last.
fn survives_wrong_clocks(count: usize) {
    each_seed(|seed| async move {
        let error_ms = [2 * HOUR_MS, 3 * DAY_MS, 365 * DAY_MS, -3 * DAY_MS][seed as usize % 4];
        let scene = Scene::new(seed).await;
        let mut wrong = scene.world.nodes();
        wrong.sort_by_key(|node| *node != scene.leader);
        wrong.truncate(count);
        set_clocks(&scene, &wrong, error_ms);
        pass(&scene, 3_000).await;
        for node in wrong.iter().rev() {
            pass(&scene, 1_000).await;
            set_clocks(&scene, &[*node], 0);
        }
        reaches_time(&scene, 0).await;
        scene.goes_on().await;
        scene.check();
    });
}

/// Half of the logs hold a block that the other half refuses, and only the first half can win an
/// election.
#[test]
fn chain_returns_to_true_time_after_half_of_the_clocks_were_wrong() {
    survives_wrong_clocks(2);
}

#[test]
fn chain_returns_to_true_time_after_a_quorum_of_clocks_was_wrong() {
    survives_wrong_clocks(3);
}

#[test]
fn chain_returns_to_true_time_after_all_clocks_were_wrong() {
    survives_wrong_clocks(4);
}

/// To the validators, an outage is a step of all clocks that is never corrected.
#[test]
fn chain_resumes_after_a_long_outage() {
    each_seed(|seed| async move {
        let gap_ms = [10, 100, 400, 4_000][seed as usize % 4] * DAY_MS;
        let scene = Scene::new(seed).await;
        set_clocks(&scene, &scene.world.nodes(), gap_ms);
        reaches_time(&scene, gap_ms).await;
        scene.check();
    });
}
