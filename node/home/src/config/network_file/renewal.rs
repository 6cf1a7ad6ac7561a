//! Automatic renewal of the network file, while one operator may sign it alone.

use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::state_receipt::StateReceipt;
use mesh30k_ledger::types::{PERIOD_MS, TimeMs};
use mesh30k_ledger::validator_set_change::{ValidatorSetChange, up_to};

use super::{NetworkDescription, NetworkFile, NetworkFileError};

/// Block time after which the network file is renewed. An edition is valid for 90 days.
const RENEWAL_MS: u64 = PERIOD_MS;

/// Returns a trusted checkpoint for the block that a verified proof certifies.
pub fn checkpoint_of(proof: &FinalityProof, genesis: &Genesis) -> Checkpoint {
    let FinalityProof {
        header,
        validator_set_changes,
        ..
    } = proof;
    let changes = up_to(validator_set_changes, header.epoch, header.round);
    let validators = changes
        .last()
        .map_or(&genesis.validators, ValidatorSetChange::validators)
        .hash();
    Checkpoint {
        height: header.height,
        block: header.id(),
        epoch: header.epoch,
        validators,
    }
}

impl NetworkDescription {
    /// Returns whether this edition should be replaced, given the time of the latest block. An
    /// edition from the future was signed under a wrong clock.
    pub fn is_due_for_renewal(&self, block_time: TimeMs) -> bool {
        let Some(proof) = &self.operators_proof else {
            return true;
        };
        let proven_at = proof.finality.header.time;
        block_time < proven_at || block_time.since_ms(proven_at) >= RENEWAL_MS
    }

    /// Returns the signed edition that follows this one, or `None` unless `key` alone may sign for
    /// the proven operators.
    ///
    /// # Errors
    /// As for [`NetworkFile::new`].
    pub fn next_edition(
        &self,
        proof: StateReceipt,
        protocol: u64,
        key: &SecretKey,
    ) -> Result<Option<NetworkFile>, NetworkFileError> {
        let next = Self {
            checkpoint: Some(checkpoint_of(&proof.finality, &self.genesis)),
            // The founder's clock may have been ahead at the launch.
            starts: self.starts.min(proof.finality.header.time),
            operators_proof: Some(Box::new(proof)),
            protocol: protocol.max(self.protocol),
            // The proof limits the validity.
            expires: None,
            ..self.clone()
        };
        next.sign_alone(key)
    }

    /// Returns this description as the next edition, or `None` unless `key` alone may sign for the
    /// proven operators.
    ///
    /// # Errors
    /// As for [`NetworkFile::new`].
    pub fn sign_alone(self, key: &SecretKey) -> Result<Option<NetworkFile>, NetworkFileError> {
        let mut next = NetworkFile::new(Self {
            edition: self.edition.saturating_add(1),
            ..self
        })?;
        if !next.is_run_by_one_party() || !next.operators().keys.contains(&key.public()) {
            return Ok(None);
        }
        next.sign(key)?;
        Ok(Some(next))
    }
}
