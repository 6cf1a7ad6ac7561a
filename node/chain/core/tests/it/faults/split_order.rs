//! A leader gives its followers different logs and withholds its vote. The chain then needs the
//! votes of all three honest validators, and must resume without an operator.

use std::ops::RangeInclusive;

use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;

use super::recovery::{level, the_genesis_is_enough};
use super::sim::attacker::{Abuse, Takeover};
use super::sim::scene::{each_seed, seeds_up_to};
use super::takeover::Siege;

/// Time from a split until payments must be final again, in virtual ms.
const RESUME_MAX_MS: u64 = 30_000;
/// Number of final payments that show that the chain has resumed. It exceeds those that were under
/// way at the split.
const PAYMENTS: usize = 20;
const SPLITS: [Abuse; 6] = [
    Abuse::SplitOrder,
    Abuse::SplitOmit,
    Abuse::SplitThreeWays,
    Abuse::SplitForgery,
    Abuse::HideBlock,
    Abuse::FalseSnapshot,
];

/// Splits the order, and asserts that payments resume in time on every honest validator.
async fn resumes(seed: u64, abuse: Abuse) -> Siege {
    let siege = Siege::start(seed, Takeover::Election, abuse).await;
    let scene = &siege.scene;
    scene.wait_for(10_000, |_| siege.remote.has_split()).await;
    let paid = || scene.logs.lock().paid.len();
    let before = paid();
    scene
        .wait_for(RESUME_MAX_MS, |_| paid() >= before + PAYMENTS)
        .await;
    scene.goes_on().await;
    level(scene, &scene.honest()).await;
    for node in scene.honest() {
        let process = scene.world.common.process(node).unwrap();
        assert!(
            process.shared.core().tracker.is_voting(),
            "{abuse:?}, seed {seed}: {node} has stopped voting"
        );
    }
    scene.check();
    siege
}

fn resumes_after_each_split(seeds: RangeInclusive<u64>) {
    for seed in seeds {
        for abuse in SPLITS {
            eprintln!("{abuse:?}, seed {seed}");
            SimRuntime::with_seed(seed).block_on(async move {
                resumes(seed, abuse).await;
            });
        }
    }
}

#[test]
fn chain_resumes_after_every_kind_of_split() {
    resumes_after_each_split(seeds_up_to(2));
}

#[test]
#[ignore = "takes several minutes: make soak"]
fn chain_resumes_after_every_kind_of_split_with_many_seeds() {
    resumes_after_each_split(3..=100);
}

/// The deceived validator has voted for blocks that are not in its Raft log. Its statement must
/// still contain them.
#[test]
fn operators_can_recover_after_false_snapshot() {
    each_seed(|seed| async move {
        let Siege { mut scene, .. } = resumes(seed, Abuse::FalseSnapshot).await;
        let honest = scene.honest();
        let deceived = scene.world.common.process(honest[0]).unwrap();
        // Without the other follower's vote, the next block cannot become final.
        let (leader, _) = scene.leads();
        let follower = *honest[1..].iter().find(|node| **node != leader).unwrap();
        scene
            .world
            .common
            .process(follower)
            .unwrap()
            .shared
            .core()
            .tracker
            .stop_voting();
        let has_voted = || {
            let awaited = deceived.shared.core().tracker.awaited_votes();
            awaited.is_some_and(|(_, missing)| !missing.contains(&deceived.me))
        };
        scene.attack().await;
        scene.wait_for(10_000, |_| has_voted()).await;
        let (header, _) = deceived.shared.core().tracker.awaited_votes().unwrap();
        for node in &honest {
            scene.world.stop_cleanly(*node).await;
        }
        let statement = scene.world.statement(honest[0]).statement;
        assert_eq!(
            statement.tail.first().map(|tail| tail.block.header),
            Some(header)
        );

        // The checks verify evidence against the current validator set, which the offender is about
        // to leave.
        scene.world.common.truth.lock().evidence.clear();
        scene.world.recover(&honest, None).await;
        scene.goes_on().await;
        level(&scene, &honest).await;
        the_genesis_is_enough(&scene, &honest);
        scene.check();
    });
}
