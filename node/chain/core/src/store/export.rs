//! Export and import of the ledger state.
//!
//! An export contains the state with a finality proof, so another node can bootstrap from it. This
//! module also exports all token movements since genesis as an accounting journal.

mod error;
mod import;
mod journal;

use mesh30k_ledger::export::export;
use mesh30k_ledger::finality::{Certificate, Commitment, Header};
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::Height;
use mesh30k_ledger::validator_set_change::{ValidatorSetChange, up_to};
use serde::{Deserialize, Serialize};

pub use error::ExportError;

use crate::store::LedgerStore;

/// Format identifier in the first line.
const FORMAT: &str = "mesh30k certified state v1";
/// Maximum length of a line in bytes. It bounds the memory that one line of an untrusted file can
/// take.
pub const MAX_EXPORT_LINE_BYTES: usize = 128 * 1_024 * 1_024;

/// The header line of an export. It identifies the last block and holds that block's finality
/// proof.
///
/// The records of the state follow.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Head {
    format: String,
    header: Header,
    commitment: Commitment,
    certificate: Certificate,
    /// The validator-set changes since genesis, up to the set that certified the last block.
    validator_set_changes: Vec<ValidatorSetChange>,
}

impl LedgerStore {
    /// Exports the state after the last final block, and returns that block's height. Passes each
    /// line to `each` without a line ending.
    ///
    /// # Errors
    /// Returns [`ExportError::NothingFinal`], [`ExportError::NoProof`],
    /// [`ExportError::JustRestarted`] or a storage error.
    pub fn export_state(&self, mut each: impl FnMut(String)) -> Result<Height, ExportError> {
        // Prevent commits during the export, so that all state entries belong to the same height.
        let _reading = self.reading();
        let tip = query::tip(self)?;
        let last = tip.height;
        if last == Height(0) {
            return Err(ExportError::NothingFinal);
        }

        let stored = self.block(last)?.ok_or(ExportError::NoProof(last))?;
        // Compare the round too. A chain restart with an unchanged validator set has a new round
        // but the same state root.
        if (stored.commitment.state_root, stored.block.header.round) != (tip.state_root, tip.round)
        {
            return Err(ExportError::JustRestarted(last));
        }

        let header = stored.block.header;
        let commitment = stored.commitment;
        let certificate = stored.certificate;
        let validator_set_changes = up_to(
            &self.validator_set_changes()?,
            certificate.epoch,
            certificate.round,
        )
        .to_vec();
        let head = Head {
            format: FORMAT.into(),
            header,
            commitment,
            certificate,
            validator_set_changes,
        };

        each(head.text()?);
        export(self, each)?;
        Ok(last)
    }
}

impl Head {
    fn text(&self) -> Result<String, StateError> {
        serde_json::to_string(self).map_err(|error| {
            StateError::Storage(format!("cannot serialise the export's header: {error}"))
        })
    }
}
