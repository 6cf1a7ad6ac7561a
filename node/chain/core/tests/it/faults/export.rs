//! Export checks for simulation runs: an import must reproduce the exporter's state.

use std::sync::Arc;

use mesh30k_chain_core::{FinalBlock, LedgerStore, StoredBlock};
use mesh30k_consensus::storage::{FlushMode, MemDisk};
use mesh30k_ledger::execute::{Execution, execute};
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::query;
use mesh30k_ledger::receipt::Receipt;
use mesh30k_ledger::state::ChangeSet;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{Height, TxId};
use mesh30k_ledger::validator_set_change::{ValidatorSetChange, needed_for_certificate};

pub(super) fn newcomer(genesis: &Genesis) -> LedgerStore {
    let store = LedgerStore::new(Arc::new(MemDisk::new(FlushMode::Immediate).open()));
    store
        .replace_state(&genesis.initial_changes().unwrap(), None)
        .unwrap();
    store
}

/// Asserts that the state survives an export and import unchanged, and that the receipts of the
/// stored blocks verify.
pub(super) fn comes_back(genesis: &Genesis, store: &LedgerStore) {
    let mut lines = Vec::new();
    let last = store.export_state(|line| lines.push(line)).unwrap();
    let copy = newcomer(genesis);
    let tip = copy
        .import_state(genesis, lines.iter().map(Ok))
        .unwrap_or_else(|error| panic!("{error:?}"));
    assert_eq!(Some(tip), store.final_tip().unwrap());
    assert_eq!(query::tip(&copy).unwrap(), query::tip(store).unwrap());
    assert_eq!(
        copy.validator_set_changes().unwrap(),
        store.validator_set_changes().unwrap()
    );

    for height in (1..=last.0).rev().map(Height) {
        let Some(stored) = store.block(height).unwrap() else {
            break;
        };
        for signed in &stored.block.transactions {
            receipt(store, genesis, &signed.id())
                .verify(genesis)
                .unwrap();
        }
    }
}

/// Builds a receipt in the same way as a node.
fn receipt(store: &LedgerStore, genesis: &Genesis, id: &TxId) -> Receipt {
    let (height, index) = store.transaction(id).unwrap().unwrap();
    let StoredBlock {
        block,
        certificate,
        outcomes,
        due,
        movements,
        commitment,
    } = store.block(height).unwrap().unwrap();
    let validator_set_changes = needed_for_certificate(
        &genesis.validators,
        &store.validator_set_changes().unwrap(),
        &certificate,
    )
    .to_vec();
    let finality = FinalityProof {
        header: block.header,
        commitment,
        certificate,
        validator_set_changes,
    };
    let transactions = block
        .transactions
        .iter()
        .map(SignedTransaction::id)
        .collect();
    let execution = Execution {
        changes: ChangeSet::new(),
        outcomes,
        due,
        movements,
        commitment,
        block: block.id(),
        transactions,
    };
    Receipt::build(&block, &execution, finality, index).unwrap()
}

/// Checks the round trip directly after the last block of an epoch, before the new validator set
/// has certified a block.
pub(super) fn comes_back_between_two_epochs(genesis: &Genesis, store: &LedgerStore) {
    let Some(ValidatorSetChange::Voted(voted)) =
        store.validator_set_changes().unwrap().into_iter().next()
    else {
        panic!("the first hand-over is not by a vote")
    };
    let until = newcomer(genesis);
    for height in (1..=voted.header.height.0).map(Height) {
        let StoredBlock {
            block, certificate, ..
        } = store.block(height).unwrap().unwrap();
        let Execution {
            changes,
            outcomes,
            due,
            movements,
            commitment,
            transactions,
            ..
        } = execute(&until, &block).unwrap();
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
        until
            .commit(&FinalBlock {
                stored: &stored,
                changes,
                transactions,
                position: None,
            })
            .unwrap();
    }
    assert_eq!(until.validator_set_changes().unwrap().len(), 1);
    comes_back(genesis, &until);
}
