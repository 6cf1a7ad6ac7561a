//! Clock skew tests: one wrong clock delays the chain by seconds at most.

use super::sim::genesis::START_MS;
use super::sim::now_ms;
use super::sim::scene::{Scene, each_seed};

const HOUR_MS: i64 = 3_600_000;
/// Maximum time by which a final block's timestamp may be ahead of real time, in ms. Followers enforce this limit.
const AHEAD_MS: u64 = mesh30k_chain_core::MAX_ORDER_AHEAD_MS;

/// The validator with the fast clock loses leadership whenever it proposes a block, because the followers refuse the
/// block. The other validators continue.
#[test]
fn fast_leader_clock_does_not_stall_chain() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        scene.world.common.process(scene.leader).unwrap().clock.set_error_ms(HOUR_MS);
        for _ in 0..5 {
            scene.goes_on().await;
        }
        scene.check();
        // Make it the leader again and expect the same result.
        let leads = |node: &mesh30k_ledger::types::NodeId| scene.world.common.process(*node).unwrap().group.is_leader();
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
            assert!(time.0 <= START_MS + now_ms() + AHEAD_MS, "{node} executed a block of {time}");
        }
    });
}

/// A validator whose clock is an hour slow still follows the chain and does not delay the others.
#[test]
fn slow_follower_clock_does_not_stall_chain() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        let slow = *scene.world.nodes().iter().find(|node| **node != scene.leader).unwrap();
        scene.world.common.process(slow).unwrap().clock.set_error_ms(-HOUR_MS);
        for _ in 0..5 {
            scene.goes_on().await;
        }
        let process = scene.world.common.process(slow).unwrap();
        scene.wait_for(20_000, |scene| process.store.final_tip().unwrap().unwrap().height.0 + 3 >= scene.top()).await;
        scene.check();
    });
}

/// Under a leader with a slow clock, block time would barely advance, so freezes, voting periods and deadlines would
/// never end. The leader is deposed, but its blocks remain valid.
#[test]
fn leader_with_slow_clock_is_deposed() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        scene.world.common.process(scene.leader).unwrap().clock.set_error_ms(-HOUR_MS);
        let others = || scene.world.nodes().into_iter().filter(|node| *node != scene.leader);
        let is_in_time = |node| {
            let (_, time) = scene.world.common.process(node).unwrap().shared.core().tip_header();
            time.0 + AHEAD_MS >= START_MS + now_ms()
        };
        // Wait until its block timestamps have become stale.
        for _ in 0..20 {
            scene.goes_on().await;
        }
        scene.wait_for(60_000, |_| now_ms() > 20_000 && others().all(is_in_time)).await;
        let leads = scene.world.common.process(scene.leader).unwrap().group.is_leader();
        assert!(!leads, "it still leads");
        scene.check();
    });
}

#[test]
fn chain_resumes_after_all_clocks_were_a_year_fast() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        scene.goes_on().await;
        let set_clocks = |error_ms| {
            for node in scene.world.nodes() {
                scene.world.common.process(node).unwrap().clock.set_error_ms(error_ms);
            }
        };
        set_clocks(365 * 24 * HOUR_MS);
        let corrected_at_ms = now_ms() + 12_000;
        scene.wait_for(20_000, |_| now_ms() >= corrected_at_ms).await;
        set_clocks(0);
        let stalled_at = scene.top();
        scene.wait_for(60_000, |scene| scene.top() >= stalled_at + 3).await;
        scene.check();
    });
}
