//! Trusted checkpoint tests: nodes join a chain that does or does not contain their checkpoint.

use mesh30k_chain::LedgerHandle;
use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::types::{Epoch, Hash, Height, Uftns};

use super::FINAL;
use super::fixture::{Mesh, transfer};
use super::sources::ahead;

async fn reach(ledger: &LedgerHandle, height: Height) {
    let mut finals = ledger.reader().finals();
    tokio::time::timeout(FINAL, finals.wait_for(|tip| tip.height >= height))
        .await
        .unwrap()
        .unwrap();
}

async fn newcomer(mesh: &mut Mesh, checkpoint: Checkpoint, reaches: Height) -> LedgerHandle {
    mesh.checkpoint = Some(checkpoint);
    mesh.join().await;
    let ledger = mesh.nodes.last().unwrap().ledger.clone();
    reach(&ledger, reaches).await;
    ledger
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chain_contradicting_checkpoint_is_never_synced() {
    let mut mesh = ahead(0).await;
    let validator = mesh.nodes[0].ledger.clone();
    let block = validator
        .reader()
        .store()
        .block(Height(3))
        .unwrap()
        .unwrap()
        .block
        .header
        .id();
    let real = Checkpoint {
        height: Height(3),
        block,
        epoch: Epoch(0),
        validators: mesh.genesis.validators.hash(),
    };
    let believer = newcomer(&mut mesh, real, Height(3)).await;
    assert!(
        believer
            .reader()
            .store()
            .block(Height(1))
            .unwrap()
            .is_none(),
        "it took no snapshot"
    );
    assert_eq!(believer.trust().checkpoint_warning(), None);

    // According to this checkpoint, the validators were replaced before block 3, so their later
    // blocks are forgeries.
    let other = Checkpoint {
        block: Hash::of(b"block"),
        epoch: Epoch(1),
        validators: Hash::of(b"heirs"),
        ..real
    };
    let doubter = newcomer(&mut mesh, other, Height(2)).await;
    let id = validator
        .transactions()
        .submit(transfer(
            &mesh,
            super::SNAPSHOT_AFTER_BLOCKS + 2,
            Uftns::ftns(1),
        ))
        .unwrap();
    believer
        .transactions()
        .wait_final(&id, FINAL)
        .await
        .unwrap();
    assert_eq!(doubter.reader().tip().height, Height(2));
    assert!(
        doubter
            .trust()
            .checkpoint_warning()
            .unwrap()
            .contains("block 3")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_snapshot_of_a_fork_with_the_same_validators_is_refused() {
    let mut mesh = ahead(0).await;
    let validators = mesh.genesis.validators.hash();
    let forked = Checkpoint {
        height: Height(3),
        block: Hash::of(b"block"),
        epoch: Epoch(0),
        validators,
    };
    let doubter = newcomer(&mut mesh, forked, Height(2)).await;
    assert_eq!(doubter.reader().tip().height, Height(2));
}
