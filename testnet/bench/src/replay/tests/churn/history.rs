//! A node's store of final blocks, with the default retention, on a simulated disk.

use std::sync::Arc;

use mesh30k_chain_core::{FinalBlock, LedgerStore, StoredBlock};
use mesh30k_consensus::storage::{FlushMode, MemDisk};
use mesh30k_home::config::Layers;
use mesh30k_ledger::block::Block;
use mesh30k_ledger::execute::Execution;
use mesh30k_ledger::finality::{Certificate, Phase, Vote};
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::Height;

pub(super) struct History {
    pub(super) store: LedgerStore,
    disk: MemDisk,
    context: ChainContext,
    /// The key of the only validator.
    validator: SecretKey,
}

impl History {
    pub(super) fn new(genesis: &Genesis, validator: SecretKey) -> Self {
        let disk = MemDisk::new(FlushMode::Immediate);
        let retention_ms = Layers::new().finish().unwrap().ledger.retention_ms();
        let store = LedgerStore::new(Arc::new(disk.open())).with_retention(retention_ms);
        store
            .replace_state(&genesis.initial_changes().unwrap(), None)
            .unwrap();
        Self {
            store,
            disk,
            context: genesis.context(),
            validator,
        }
    }

    /// Certifies and stores a block.
    pub(super) fn commit(&self, block: Block, execution: Execution) {
        let Execution {
            changes,
            outcomes,
            due,
            movements,
            commitment,
            transactions,
            ..
        } = execution;
        let header = block.header;
        let vote = Vote {
            phase: Phase::First,
            context: self.context,
            epoch: header.epoch,
            round: header.round,
            height: header.height,
            block: block.id(),
            parent: header.parent,
            commitment: commitment.hash(),
            lock: None,
            validator: header.proposer,
        };
        let certificate = Certificate::assemble(&[vote.sign(&self.validator)]).unwrap();
        let stored = &StoredBlock {
            block,
            certificate,
            outcomes,
            due,
            movements,
            commitment,
        };
        self.store
            .commit(&FinalBlock {
                stored,
                changes: &changes,
                transactions: &transactions,
                position: None,
            })
            .unwrap();
    }

    pub(super) fn prune(&self) {
        while self.store.prune(None).unwrap() {}
        // This empties the simulated write-ahead log.
        self.disk.flush();
    }

    /// Returns the age of the oldest stored block.
    pub(super) fn span_ms(&self) -> u64 {
        let oldest = self
            .store
            .block(self.store.pruned_below().unwrap().max(Height(1)))
            .unwrap()
            .unwrap();
        self.last_proof()
            .header
            .time
            .since_ms(oldest.block.header.time)
    }

    /// Returns the proof that the last block is final.
    pub(super) fn last_proof(&self) -> FinalityProof {
        let height = self.store.final_tip().unwrap().unwrap().height;
        let StoredBlock {
            block,
            certificate,
            commitment,
            ..
        } = self.store.block(height).unwrap().unwrap();
        FinalityProof {
            header: block.header,
            commitment,
            certificate,
            validator_set_changes: Vec::new(),
        }
    }
}
