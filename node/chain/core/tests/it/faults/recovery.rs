//! Recovery tests: after a halt or the loss of too many validators, a restart command resumes the
//! chain with the same history.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_chain_core::{
    FinalBlock, LedgerStore, RecoveryFollower, StoredBlock, ValidatorSetProof,
};
use mesh30k_consensus::finality::{FinalTip, HaltCause, HaltReport};
use mesh30k_consensus::storage::{FlushMode, MemDisk};
use mesh30k_ledger::authority::Authority;
use mesh30k_ledger::execute::{Execution, execute};
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Epoch, Hash, Height, NodeId, Round, TimeMs};
use mesh30k_ledger::validator_set_change::needed_for_certificate;
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;

use super::export::comes_back;
use super::sim::malice::Attack;
use super::sim::scene::{Scene, each_seed};

/// Asserts that these nodes store every block that was final anywhere, and every acknowledged
/// transaction.
///
/// A transaction is acknowledged when its block is executed, and the clients keep paying. The check
/// therefore covers the history up to this call, and waits only for the heights that are already
/// executed.
async fn same_history(scene: &Scene, nodes: &[NodeId]) {
    let (finals, acknowledged) = {
        let truth = scene.world.common.truth.lock();
        let finals: Vec<_> = truth
            .finals
            .iter()
            .map(|(height, known)| (*height, known.block))
            .collect();
        (finals, truth.acknowledged.clone())
    };
    let mut top = scene.top();
    for node in nodes {
        let process = scene.world.common.process(*node).unwrap();
        let executed: Height = process.shared.core().tracker.executed_tip().0;
        top = top.max(executed.0);
    }
    wait_until_final(scene, nodes, top).await;
    for node in nodes {
        let store = scene.world.common.process(*node).unwrap().store;
        for (height, block) in &finals {
            let stored = store.block(*height).unwrap();
            assert_eq!(
                stored.map(|stored| stored.block.id()),
                Some(*block),
                "{node} at {height}"
            );
        }
        for (id, at) in &acknowledged {
            let is_final = store.transaction(id).unwrap().is_some();
            assert!(
                is_final,
                "{node} lost {id}, which was acknowledged at {at} ms: {}",
                scene.told()
            );
        }
    }
}

/// Returns the final block at `height`, choosing the copy whose certificate has the most votes. A
/// copy taken from recovery statements may have only a few.
fn stored(scene: &Scene, nodes: &[NodeId], height: Height) -> StoredBlock {
    let held = nodes.iter().filter_map(|node| {
        scene
            .world
            .common
            .process(*node)?
            .store
            .block(height)
            .unwrap()
    });
    held.max_by_key(|stored| stored.certificate.signatures.len())
        .unwrap()
}

/// Asserts that a node with only the genesis can verify every final block, replay the chain and
/// reach the same state.
pub fn the_genesis_is_enough(scene: &Scene, nodes: &[NodeId]) {
    let genesis = &scene.world.common.genesis;
    let peer = scene.world.common.process(nodes[0]).unwrap().store;
    let top = peer.final_tip().unwrap().unwrap();
    let validator_set_changes = peer.validator_set_changes().unwrap();
    assert_eq!(validator_set_changes.len(), 1);
    let newcomer = LedgerStore::new(Arc::new(MemDisk::new(FlushMode::Immediate).open()));
    newcomer
        .replace_state(&genesis.initial_changes().unwrap(), None)
        .unwrap();
    let at = query::tip(&newcomer).unwrap();
    let mut tip = FinalTip {
        height: at.height,
        block: at.block,
        commitment: Hash::ZERO,
        time: at.time,
    };
    let certificate = stored(scene, nodes, top.height).certificate;
    let shown = ValidatorSetProof {
        validator_set_changes: validator_set_changes.clone(),
        certificate: Some(certificate),
    };
    let mut follower = RecoveryFollower::default();
    assert_eq!(
        follower.on_proof(&shown, Authority::of(genesis), &tip, (Epoch(0), Round(0))),
        Ok(true)
    );
    for height in (1..=top.height.0).map(Height) {
        let StoredBlock {
            block,
            certificate,
            commitment,
            ..
        } = stored(scene, nodes, height);
        let validator_set_changes =
            needed_for_certificate(&genesis.validators, &validator_set_changes, &certificate)
                .to_vec();
        let proof = FinalityProof {
            header: block.header,
            commitment,
            certificate: certificate.clone(),
            validator_set_changes,
        };
        assert_eq!(proof.verify(genesis), Ok(()), "block {height}");

        if let Some(handover) = follower.due(&tip) {
            newcomer.apply_set_change(&handover).unwrap();
        }
        let validators = query::validator_set(&newcomer).unwrap();
        let is_certified = certificate.verify(&validators, &genesis.context()).is_ok();
        assert!(
            is_certified || follower.keeps(&tip, &block, &certificate),
            "block {height} would not be taken"
        );
        tip = FinalTip::of(&block.header, &certificate);
        let Execution {
            changes,
            outcomes,
            due,
            movements,
            commitment,
            transactions,
            ..
        } = execute(&newcomer, &block).unwrap();
        let stored = StoredBlock {
            block,
            certificate,
            outcomes,
            due,
            movements,
            commitment,
        };
        let changes = &changes;
        let transactions = transactions.as_slice();
        newcomer
            .commit(&FinalBlock {
                stored: &stored,
                changes,
                transactions,
                position: None,
            })
            .unwrap();
    }
    assert_eq!(
        query::tip(&newcomer).unwrap().state_root,
        query::tip(&peer).unwrap().state_root
    );
    assert_eq!(
        newcomer.validator_set_changes().unwrap(),
        peer.validator_set_changes().unwrap()
    );
    for node in nodes {
        comes_back(genesis, &scene.world.common.process(*node).unwrap().store);
    }
}

/// Waits until all these nodes have the highest final block.
pub async fn level(scene: &Scene, nodes: &[NodeId]) {
    wait_until_final(scene, nodes, scene.top()).await;
}

/// Waits until all these nodes have a final block at height `top`.
async fn wait_until_final(scene: &Scene, nodes: &[NodeId], top: u64) {
    let holds = |scene: &Scene, node: &NodeId, top: u64| {
        let process = scene.world.common.process(*node);
        process.is_some_and(|process| {
            process
                .store
                .final_tip()
                .unwrap()
                .is_some_and(|tip| tip.height >= Height(top))
        })
    };
    scene
        .wait_for(20_000, |scene| {
            nodes.iter().all(|node| holds(scene, node, top))
        })
        .await;
}

#[test]
fn restart_recovers_from_lost_majority() {
    each_seed(|seed| async move {
        let mut scene = Scene::new(seed).await;
        let next = *scene
            .world
            .nodes()
            .iter()
            .find(|node| **node != scene.leader)
            .unwrap();
        let lost = [scene.leader, next];
        for node in lost {
            scene.world.lose(node).await;
        }
        let left: Vec<NodeId> = scene
            .world
            .nodes()
            .into_iter()
            .filter(|node| !lost.contains(node))
            .collect();
        SimRuntime::sleep(Duration::from_secs(3)).await;
        let stuck = scene.top();
        SimRuntime::sleep(Duration::from_secs(20)).await;
        assert_eq!(scene.top(), stuck, "two of four certify nothing");

        scene.world.recover(&left, None).await;
        for _ in 0..3 {
            scene.goes_on().await;
        }
        same_history(&scene, &left).await;
        the_genesis_is_enough(&scene, &left);
        scene.check();

        // The lost validators come back in the old round. The others no longer vote in that round.
        for node in lost {
            scene.world.find(node).await;
        }
        SimRuntime::sleep(Duration::from_secs(10)).await;
        scene.goes_on().await;
        scene.check();
    });
}

/// A validator that has signed a statement stops voting in that round, even if no restart command
/// follows.
#[test]
fn statement_ends_voting_in_its_round() {
    each_seed(|seed| async move {
        let mut scene = Scene::new(seed).await;
        let nodes = scene.world.nodes();
        for node in &nodes {
            scene.world.crash(*node).await;
        }
        let said: Vec<_> = nodes[..2]
            .iter()
            .map(|node| scene.world.statement(*node))
            .collect();
        assert_eq!(
            scene.world.statement(nodes[0]),
            said[0],
            "it stays the same"
        );
        let heights = |scene: &Scene| scene.top();
        for node in &nodes {
            scene.world.restart(*node).await;
        }
        SimRuntime::sleep(Duration::from_secs(3)).await;
        let stuck = heights(&scene);
        SimRuntime::sleep(Duration::from_secs(20)).await;
        assert_eq!(heights(&scene), stuck, "the other two certify nothing");
        assert!(
            !scene
                .world
                .common
                .process(nodes[0])
                .unwrap()
                .shared
                .core()
                .tracker
                .is_voting()
        );
    });
}

/// Two validators vote for wrong results, so no quorum is possible. All halt, and the report names
/// the recovery command.
#[test]
fn halted_chain_reports_cause_and_restarts() {
    each_seed(|seed| async move {
        let mut scene = Scene::new(seed).await;
        let nodes = scene.world.nodes();
        for node in &nodes[..2] {
            scene.world.common.corrupt(*node, Attack::WrongRoot);
        }
        scene
            .wait_for(20_000, |scene| {
                scene
                    .honest()
                    .iter()
                    .all(|node| scene.halted().contains(node))
            })
            .await;
        {
            let truth = scene.world.common.truth.lock();
            for (node, report) in truth.halts.iter().filter(|(node, _)| nodes.contains(node)) {
                assert_eq!(report.cause, HaltCause::NoQuorum, "{node}");
                assert!(
                    report.sentence.contains("mesh30k node recover"),
                    "{}",
                    report.sentence
                );
            }
        }
        {
            scene.world.common.malice.lock().clear();
            let mut truth = scene.world.common.truth.lock();
            truth.liars.clear();
            truth.halts.clear();
        }
        scene.world.recover(&nodes, Some(HaltCause::NoQuorum)).await;
        for _ in 0..3 {
            scene.goes_on().await;
        }
        same_history(&scene, &nodes).await;
        the_genesis_is_enough(&scene, &nodes);
    });
}

/// Halts only the leader, by loading a halt report as it would after a process restart.
#[test]
fn halted_leader_transfers_leadership() {
    each_seed(|seed| async move {
        let scene = Scene::new(seed).await;
        let leading = scene.world.common.process(scene.leader).unwrap();
        let report = HaltReport {
            cause: HaltCause::ExecutionDiverged,
            sentence: "its disk decayed".to_owned(),
            genesis: Hash::ZERO,
            final_height: Height(scene.top()),
            final_block: Hash::ZERO,
            height: Height(scene.top() + 1),
            halted_at: TimeMs(0),
            reporter: Some(scene.leader),
            culprits: vec![scene.leader],
            evidence_hex: Vec::new(),
        };
        leading.shared.core().tracker.resume_halt(report);
        scene.goes_on().await;
        assert!(!leading.group.is_leader());
        scene.check();
    });
}

/// The followers refused the leader's block from the future, but it is still in the leader's log.
#[test]
fn recovery_drops_block_from_future() {
    each_seed(|seed| async move {
        let mut scene = Scene::new(seed).await;
        let leading = scene.world.common.process(scene.leader).unwrap();
        leading.clock.set_error_ms(3_600_000);
        let mut followers = scene.world.common.others(scene.leader).into_iter();
        let follower = followers
            .find_map(|node| scene.world.common.process(node))
            .unwrap();
        scene
            .wait_for(10_000, |_| follower.group.refused_entry().is_some())
            .await;
        scene.world.stop_cleanly(scene.leader).await;
        leading.clock.set_error_ms(0);
        let nodes = scene.world.nodes();
        scene.world.recover(&nodes, None).await;
        scene.goes_on().await;
        same_history(&scene, &nodes).await;
    });
}

/// Two validators with fast clocks store a block that the others refuse. If recovery made that
/// block final, the chain would have to wait an hour for its next block.
#[test]
fn recovery_leaves_out_block_from_future() {
    each_seed(|seed| async move {
        let mut scene = Scene::new(seed).await;
        let followers: Vec<NodeId> = scene
            .world
            .nodes()
            .into_iter()
            .filter(|node| *node != scene.leader)
            .collect();
        let survivors = [scene.leader, followers[0]];
        let clocks = survivors.map(|node| scene.world.common.process(node).unwrap().clock);
        for clock in &clocks {
            clock.set_error_ms(3_600_000);
        }
        let refuser = scene.world.common.process(followers[1]).unwrap().group;
        scene
            .wait_for(10_000, |_| refuser.refused_entry().is_some())
            .await;
        SimRuntime::sleep(Duration::from_millis(200)).await;
        for node in &followers[1..] {
            scene.world.lose(*node).await;
        }
        for node in survivors {
            scene.world.stop_cleanly(node).await;
        }
        for clock in &clocks {
            clock.set_error_ms(0);
        }
        scene.world.recover(&survivors, None).await;
        scene.goes_on().await;
        same_history(&scene, &survivors).await;
    });
}
