//! Validator-set changes by vote: the chain continues without a gap, in a new Raft group for each
//! set.

use std::time::Duration;

use mesh30k_chain_core::{LedgerStore, StoredBlock};
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Epoch, Height, NodeId};
use mesh30k_ledger::validator_set_change::needed_for_certificate;
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;

use super::export::{comes_back, comes_back_between_two_epochs};
use super::sim::observer::OBSERVER;
use super::sim::scene::{Scene, each_seed, seeds_up_to};
use super::sim::{Plan, run, seat};

/// Number of seeds that combine a vote with random faults.
const SEEDS: u64 = 24;

const fn plan() -> Plan {
    Plan {
        takes_seat: true,
        ..Plan::HEALTHY
    }
}

/// Restarts stopped validators until `done` returns `true`. Each validator restarts in the current
/// epoch of its ledger.
pub(super) async fn kept_running(scene: &mut Scene, most_ms: u64, done: impl Fn(&Scene) -> bool) {
    for _ in 0..most_ms / 20 {
        if done(scene) {
            return;
        }
        scene.world.sweep().await;
        for node in scene.world.nodes() {
            scene.world.restart(node).await;
        }
        SimRuntime::sleep(Duration::from_millis(20)).await;
    }
    panic!("not within {most_ms} ms: {}", scene.told());
}

fn epoch_of(scene: &Scene, node: NodeId) -> Option<Epoch> {
    scene
        .world
        .common
        .process(node)
        .map(|process| process.epoch)
}

/// Asserts that every final block can be verified from the genesis alone, across the validator-set
/// change.
fn the_genesis_is_enough(scene: &Scene, store: &LedgerStore, last: u64) {
    let genesis = &scene.world.common.genesis;
    let all = store.validator_set_changes().unwrap();
    let mut led = 0;
    for height in 1..=last {
        let StoredBlock {
            block,
            certificate,
            commitment,
            ..
        } = store.block(Height(height)).unwrap().unwrap();
        let validator_set_changes =
            needed_for_certificate(&genesis.validators, &all, &certificate).to_vec();
        led = validator_set_changes.len();
        let proof = FinalityProof {
            header: block.header,
            commitment,
            certificate,
            validator_set_changes,
        };
        assert_eq!(proof.verify(genesis), Ok(()), "block {height}");
        // Without the change in the proof, certificates by the new set are rejected.
        let bare = FinalityProof {
            validator_set_changes: Vec::new(),
            ..proof
        };
        assert_eq!(bare.verify(genesis).is_ok(), led == 0);
    }
    assert_eq!((led, all.len()), (1, 1));
    comes_back(genesis, store);
    comes_back_between_two_epochs(genesis, store);
}

#[test]
fn chain_continues_after_validator_removal() {
    each_seed(|seed| async move {
        let mut scene = Scene::with(seed, plan()).await;
        let loser = seat::loser(&scene.world.common);
        let stay: Vec<NodeId> = scene
            .world
            .nodes()
            .into_iter()
            .filter(|node| *node != loser)
            .collect();
        SimRuntime::spawn(seat::take(scene.world.common.clone()));
        kept_running(&mut scene, 30_000, |scene| {
            let is_over = scene.world.common.has_left(loser);
            is_over
                && stay
                    .iter()
                    .all(|node| epoch_of(scene, *node) == Some(Epoch(1)))
        })
        .await;
        let before = scene.top();
        kept_running(&mut scene, 20_000, |scene| scene.top() >= before + 20).await;
        scene.check();
        assert_eq!(scene.halted(), [], "{}", scene.told());
        let process = scene.world.common.process(stay[0]).unwrap();
        assert_eq!(query::validator_set(&process.store).unwrap().0.len(), 4);
        the_genesis_is_enough(&scene, &process.store, before + 10);
        let seen = |scene: &Scene| {
            let truth = scene.world.common.truth.lock();
            let line = format!("{OBSERVER} holds block {} final", before + 20);
            truth.trace.iter().any(|(_, told)| told.starts_with(&line))
        };
        kept_running(&mut scene, 20_000, seen).await;
    });
}

/// Injects the usual crashes, partitions, pauses, clock jumps and disk faults while the set
/// changes.
#[test]
fn invariants_hold_during_set_change() {
    for seed in seeds_up_to(SEEDS) {
        // A run counts as recovered only when every remaining validator is in the new epoch.
        let outcome = run(1_000 + seed, plan());
        let told = || {
            outcome
                .trace
                .iter()
                .map(|(at, line)| format!("{at:>7} ms  {line}\n"))
                .collect::<String>()
        };
        assert!(
            outcome.violations.is_empty(),
            "seed {}:\n{}{:#?}",
            outcome.seed,
            told(),
            outcome.violations
        );
    }
}
