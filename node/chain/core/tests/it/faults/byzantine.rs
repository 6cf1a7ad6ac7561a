//! Full-stack tests with Byzantine leaders and followers.
//!
//! No two conflicting blocks may become final, evidence must name the offender, and a halt must
//! report its cause. Attack numbers refer to the list in `node/chain/core/tests/README.md`.

use std::cell::Cell;
use std::time::Duration;

use mesh30k_consensus::finality::{Evidence, HaltCause, Refusal};
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;

use super::sim::malice::Attack;
use super::sim::observer::OBSERVER;
use super::sim::scene::{Scene, each_seed, with_seeds};

/// Attack 31: the second block is skipped, its header becomes evidence, the proposer is jailed and
/// the chain continues.
#[test]
fn equivocating_proposer_is_convicted() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        scene.world.common.corrupt(scene.leader, Attack::TwoBlocks);
        scene.attack().await;
        scene.check();
        assert_eq!(scene.named(), [scene.leader].into());
        assert!(scene.has_evidence(|one| matches!(one, Evidence::DoubleHeader { .. })));
        assert_eq!(scene.locked_out(), [].into());
        scene.prove();
        scene
            .wait_for(10_000, |scene| scene.locked_out() == [scene.leader].into())
            .await;
        scene.goes_on().await;
    });
}

/// Attacks 33 and 34: the leader sends conflicting blocks at the same log index, one to a single
/// follower and one to the other two. Only one block becomes final, and no validator halts.
#[test]
fn split_log_never_finalises_conflicting_blocks() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        scene.world.common.corrupt(scene.leader, Attack::SplitOrder);
        scene.attack().await;
        scene.check();
        scene.goes_on().await;
        scene.check();
    });
}

/// Attack 39: two of four validators collude, so a fork can no longer be prevented. Both are
/// convicted, and every honest validator that sees both branches halts permanently.
#[test]
fn colluders_are_convicted_and_honest_validators_halt() {
    let convictions = &Cell::new(0);
    with_seeds(1..=8, |seed| async move {
        let scene = Scene::new(seed).await;
        let second = *scene
            .world
            .nodes()
            .iter()
            .find(|node| **node != scene.leader)
            .unwrap();
        scene.world.common.corrupt(scene.leader, Attack::VotesTwice);
        scene.world.common.corrupt(second, Attack::VotesTwice);
        scene
            .wait_for(10_000, |scene| {
                scene
                    .honest()
                    .iter()
                    .all(|node| scene.halted().contains(node))
            })
            .await;
        scene.check();
        let named = scene.named();
        let truth = scene.world.common.truth.lock();
        for (node, report) in truth
            .halts
            .iter()
            .filter(|(node, _)| !truth.liars.contains(node) && **node != OBSERVER)
        {
            // The halt cause depends on which arrives first: both equivocations, or enough false
            // votes to make a quorum impossible. A halted node ignores later votes.
            let told = match report.cause {
                HaltCause::TooManyOffenders => {
                    assert_eq!(named, [scene.leader, second].into());
                    convictions.set(convictions.get() + 1);
                    "new chain id"
                }
                HaltCause::NoQuorum => "a new round that leaves the block out",
                _ => panic!("{node}: {report:?}"),
            };
            assert!(
                report.sentence.contains(told) && !report.evidence().is_empty(),
                "{}",
                report.sentence
            );
        }
    });
    assert!(convictions.get() > 0);
}

/// Attack 43: a validator that votes twice is identified, and the chain continues.
#[test]
fn single_equivocator_is_identified_without_halt() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        scene.world.common.corrupt(scene.leader, Attack::VotesTwice);
        scene.attack().await;
        scene.check();
        assert_eq!(scene.named(), [scene.leader].into());
        scene.goes_on().await;
    });
}

/// Attack 37: a vote for a wrong result is refuted by re-execution.
#[test]
fn wrong_state_root_is_refuted() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        scene.world.common.corrupt(scene.leader, Attack::WrongRoot);
        scene.attack().await;
        scene.check();
        assert_eq!(scene.named(), [scene.leader].into());
        assert!(scene.has_evidence(|one| matches!(one, Evidence::RefutedVote { .. })));
        scene.goes_on().await;
    });
}

#[test]
fn withheld_votes_do_not_stall_chain() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        scene
            .world
            .common
            .corrupt(scene.leader, Attack::WithholdsVotes);
        scene.goes_on().await;
        scene.check();
        assert_eq!(scene.named(), [].into());
    });
}

/// Attack 36: a censored client is served without manual intervention. The followers hold its
/// transactions, detect the censorship and depose the leader.
#[test]
fn censored_client_is_served_by_next_leader() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        let served = |scene: &Scene| {
            scene
                .logs
                .lock()
                .paid
                .iter()
                .filter(|paid| paid.from == 0)
                .count()
        };
        scene.world.common.corrupt(scene.leader, Attack::Censors(0));
        // Let transactions that were already ordered become final.
        SimRuntime::sleep(Duration::from_millis(500)).await;
        let before = served(&scene);
        scene.attack().await;
        assert_eq!(served(&scene), before, "censored");
        scene
            .wait_for(20_000, |scene| served(scene) > before + 1)
            .await;
        assert_eq!(scene.recalls(), 1, "{}", scene.told());
        scene.check();
        scene.goes_on().await;
    });
}

/// Attack 36: a leader that proposes nothing is treated as a censor.
#[test]
fn idle_leader_is_replaced() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        scene.world.common.corrupt(scene.leader, Attack::Idles);
        scene.goes_on().await;
        assert_eq!(scene.recalls(), 1, "{}", scene.told());
        scene.check();
    });
}

/// Attack 36: with one validator down, the two remaining followers need the leader's vote to elect
/// a successor. The chain continues whether or not they get it.
#[test]
fn chain_survives_censor_with_one_validator_down() {
    each_seed(|seed| async move {
        let mut scene = Scene::new(seed).await;
        let down = *scene
            .world
            .nodes()
            .iter()
            .find(|node| **node != scene.leader)
            .unwrap();
        scene.world.crash(down).await;
        scene.world.common.corrupt(scene.leader, Attack::Censors(0));
        scene.wait_for(20_000, |scene| scene.recalls() > 0).await;
        for _ in 0..5 {
            scene.goes_on().await;
        }
        scene.check();
    });
}

#[test]
fn single_complainer_cannot_depose_leader() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        let (leader, term) = scene.leads();
        let liar = *scene
            .world
            .nodes()
            .iter()
            .find(|node| **node != leader)
            .unwrap();
        scene.world.common.corrupt(liar, Attack::Complains);
        for _ in 0..4 {
            scene.attack().await;
        }
        assert_eq!((scene.leads(), scene.recalls()), ((leader, term), 0));
        scene.check();
    });
}

/// Attack 32: validators never vote again on a final height, in any term.
#[test]
fn final_height_in_new_term_is_skipped() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        let process = scene.world.common.process(scene.leader).unwrap();
        let next = *scene
            .world
            .nodes()
            .iter()
            .find(|node| **node != scene.leader)
            .unwrap();
        scene.world.common.corrupt(next, Attack::RepeatsHeights);
        process.group.transfer_leader(next.0).await.unwrap();
        scene
            .wait_for(20_000, |scene| scene.world.common.truth.lock().noops > 10)
            .await;
        scene.check();
        scene.goes_on().await;
    });
}

/// Attack 33: votes forged in the names of other validators are ignored.
#[test]
fn forged_votes_are_rejected_and_counted() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        scene
            .world
            .common
            .corrupt(scene.leader, Attack::ForgesVotes);
        scene.attack().await;
        scene.check();
        for node in scene.honest() {
            let process = scene.world.common.process(node).unwrap();
            let refused = process
                .shared
                .core()
                .tracker
                .refusals()
                .of(scene.leader, Refusal::BadSignature);
            assert!(refused > 0, "{node} counted nothing");
        }
        assert!(scene.named().is_subset(&[scene.leader].into()));
        scene.goes_on().await;
    });
}
