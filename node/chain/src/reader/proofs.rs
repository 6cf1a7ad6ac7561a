//! Light-client proofs, verifiable from the genesis alone: transaction receipts, state values and
//! the current validator set.

use mesh30k_chain_core::{StoredBlock, ValidatorSetProof};
use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::authority::Authority;
use mesh30k_ledger::execute::Execution;
use mesh30k_ledger::finality::Certificate;
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::query;
use mesh30k_ledger::receipt::Receipt;
use mesh30k_ledger::state::{ChangeSet, StateError, StateRead};
use mesh30k_ledger::state_receipt::{ProveError, StateReceipt};
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{Epoch, Height, Round, TxId};
use mesh30k_ledger::validator_set_change::{ValidatorSetChange, needed_for_certificate};
use mesh30k_ledger::witness::Witness;

use super::LedgerReader;
use crate::wire::SET_CHANGES_PER_RESPONSE;

/// The reason a state proof cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum StateProofError {
    /// This node does not store the certificate of the last block.
    #[error(
        "this node started from the state at block {0} and does not store its certificate; try \
         again after the next block"
    )]
    NoCertificate(Height),
    /// The proof for this key cannot be constructed.
    #[error(transparent)]
    Prove(#[from] ProveError),
    /// The state cannot be read.
    #[error(transparent)]
    State(#[from] StateError),
}

fn storage_error(error: StoreError) -> StateError {
    StateError::Storage(error.to_string())
}

impl LedgerReader {
    /// Returns the receipt that proves a final transaction.
    pub fn receipt(&self, id: &TxId) -> Result<Option<Receipt>, StateError> {
        let store = self.store();
        let Some((height, index)) = store.transaction(id).map_err(storage_error)? else {
            return Ok(None);
        };

        // The block may have been pruned. The store keeps some receipts beyond that.
        let Some(stored) = store.block(height).map_err(storage_error)? else {
            let Some(mut receipt) = store.kept_receipt(height, index).map_err(storage_error)?
            else {
                return Ok(None);
            };
            receipt.finality.validator_set_changes =
                self.set_changes_for(&receipt.finality.certificate)?;
            return Ok(Some(receipt));
        };

        // Building a receipt needs the block's results, but not its state changes.
        let finality = self.finality_of(&stored)?;
        let StoredBlock {
            block,
            outcomes,
            due,
            movements,
            commitment,
            ..
        } = stored;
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
        Ok(Receipt::build(&block, &execution, finality, index))
    }

    /// Returns a proof of a key's value, or of its absence, at the last final block. Commits wait
    /// until it returns.
    pub fn state_receipt(&self, key: &[u8]) -> Result<StateReceipt, StateProofError> {
        let store = self.store();
        let _reading = store.reading();
        let height = query::tip(store)?.height;
        let stored = store
            .block(height)
            .map_err(storage_error)?
            .ok_or(StateProofError::NoCertificate(height))?;
        Ok(StateReceipt::build(store, key, self.finality_of(&stored)?)?)
    }

    /// Runs `query` at the last final block, and proves the records that it has read. Commits wait
    /// until it returns.
    pub fn witness(
        &self,
        query: impl FnOnce(&dyn StateRead) -> Result<(), StateError>,
    ) -> Result<Witness, StateProofError> {
        let store = self.store();
        let _reading = store.reading();
        let height = query::tip(store)?.height;
        let stored = store
            .block(height)
            .map_err(storage_error)?
            .ok_or(StateProofError::NoCertificate(height))?;
        let header = stored.block.header;
        Ok(Witness::build(
            store,
            header,
            stored.commitment,
            stored.certificate,
            query,
        )?)
    }

    /// Returns the proof that a block is final, unless this node lacks the block.
    pub fn finality(&self, height: Height) -> Result<Option<FinalityProof>, StateError> {
        let stored = self.store().block(height).map_err(storage_error)?;
        stored.map(|it| self.finality_of(&it)).transpose()
    }

    /// Returns a proof of the validator-set changes since `after`, limited to what fits in one
    /// response.
    ///
    /// Returns `None` if the last block's certificate is not stored or this node has not reached
    /// `after`.
    pub(crate) fn validator_set_proof(
        &self,
        after: (Epoch, Round),
    ) -> Result<Option<ValidatorSetProof>, StateError> {
        let store = self.store();
        let _reading = store.reading();
        let height = query::tip(store)?.height;
        let Some((certificate, _)) = store.certified_state(height).map_err(storage_error)? else {
            return Ok(None);
        };

        let place = (certificate.epoch, certificate.round);
        let next = store
            .set_changes_after(after, SET_CHANGES_PER_RESPONSE)
            .map_err(storage_error)?;
        let last = next.last().map_or(after, ValidatorSetChange::leads_to);
        if last < place
            && !store
                .set_changes_after(last, 1)
                .map_err(storage_error)?
                .is_empty()
        {
            return Ok(Some(ValidatorSetProof {
                validator_set_changes: next,
                certificate: None,
            }));
        }

        let authority = self.authority(after)?;
        let validator_set_changes =
            needed_for_certificate(authority.validators(), &next, &certificate).to_vec();
        Ok((place >= after).then_some(ValidatorSetProof {
            validator_set_changes,
            certificate: Some(certificate),
        }))
    }

    /// Returns the validator set for an epoch and round. If the stored changes end earlier, returns
    /// the last known set.
    pub(crate) fn authority(&self, place: (Epoch, Round)) -> Result<Authority, StateError> {
        Ok(Authority::resume(
            self.genesis(),
            &self
                .store()
                .last_set_changes(place)
                .map_err(storage_error)?,
        ))
    }

    /// Returns the validator set of the next block.
    pub(crate) fn current_authority(&self) -> Result<Authority, StateError> {
        let place = self
            .read(|state| Ok::<_, StateError>((query::epoch(state)?, query::tip(state)?.round)))?;
        self.authority(place)
    }

    fn finality_of(&self, stored: &StoredBlock) -> Result<FinalityProof, StateError> {
        let header = stored.block.header;
        let certificate = stored.certificate.clone();
        let validator_set_changes = self.set_changes_for(&certificate)?;
        Ok(FinalityProof {
            header,
            commitment: stored.commitment,
            certificate,
            validator_set_changes,
        })
    }

    fn set_changes_for(
        &self,
        certificate: &Certificate,
    ) -> Result<Vec<ValidatorSetChange>, StateError> {
        let all = self
            .store()
            .validator_set_changes()
            .map_err(storage_error)?;
        Ok(needed_for_certificate(&self.genesis().validators, &all, certificate).to_vec())
    }
}
