//! Ledger archives: export to a file and import from one.
//!
//! An archive contains the blocks and the state with a finality proof, so another node can bootstrap from it. This
//! module also exports all token movements since genesis as an accounting journal.

mod block_line;
mod error;
mod journal;
mod lineage;
mod reader;

use std::io;

use mesh30k_consensus::finality::FinalTip;
use mesh30k_ledger::export::export;
use mesh30k_ledger::finality::{Certificate, Commitment, Header};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::Height;
use mesh30k_ledger::validator_set_change::{ValidatorSetChange, up_to};
use serde::{Deserialize, Serialize};

pub use error::ArchiveError;
pub use lineage::HistoryError;

use crate::store::LedgerStore;
use reader::Reader;

/// Format identifier in the first line.
const FORMAT: &str = "mesh30k ledger archive v2";
/// Maximum length of an archive line in bytes. It fits the largest block as JSON, where one byte can take six
/// characters.
pub const MAX_ARCHIVE_LINE_BYTES: usize = 128 * 1_024 * 1_024;

/// The header line of an archive. It identifies the last block and holds that block's finality proof.
///
/// One line per block follows, starting at `first_block`. The state export comes last.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Head {
    format: String,
    /// The first block in the file, or `None` if the file contains only the state.
    first_block: Option<Height>,
    header: Header,
    commitment: Commitment,
    certificate: Certificate,
    /// The validator-set changes since genesis, up to the set that certified the last block.
    validator_set_changes: Vec<ValidatorSetChange>,
}

/// Selects the blocks to include in an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum History {
    /// The longest contiguous range of stored blocks that ends at the last final block.
    Kept,
    /// No blocks, only the state.
    StateOnly,
}

/// The block range of a written archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Archived {
    /// The first block in the archive, if it contains blocks.
    pub first: Option<Height>,
    /// The height of the archived state.
    pub last: Height,
}

impl LedgerStore {
    /// Exports an archive as of the last final block, passing each line to `each` without a line ending.
    ///
    /// Only one block is in memory at a time.
    ///
    /// # Errors
    /// Returns [`ArchiveError::NothingFinal`], [`ArchiveError::NoProof`], [`ArchiveError::JustRestarted`] or a storage
    /// error.
    pub fn archive(&self, history: History, mut each: impl FnMut(String)) -> Result<Archived, ArchiveError> {
        // Prevent commits during the export, so that all state entries belong to the same height.
        let _reading = self.reading();
        let tip = query::tip(self)?;
        let last = tip.height;
        if last == Height(0) {
            return Err(ArchiveError::NothingFinal);
        }
        let stored = self.block(last)?.ok_or(ArchiveError::NoProof(last))?;
        // Compare the round too. A chain restart with an unchanged validator set has a new round but the same state
        // root.
        if (stored.commitment.state_root, stored.block.header.round) != (tip.state_root, tip.round) {
            return Err(ArchiveError::JustRestarted(last));
        }
        let first = match history {
            History::Kept => self.kept_from(last)?,
            History::StateOnly => None,
        };
        let header = stored.block.header;
        let commitment = stored.commitment;
        let certificate = stored.certificate;
        let validator_set_changes =
            up_to(&self.validator_set_changes()?, certificate.epoch, certificate.round).to_vec();
        let head =
            Head { format: FORMAT.into(), first_block: first, header, commitment, certificate, validator_set_changes };
        each(head.text()?);
        for height in (first.unwrap_or(last.next()).0..=last.0).map(Height) {
            let stored = self.block(height)?.ok_or(ArchiveError::NoBlock(height))?;
            each(block_line::write(stored).map_err(|error| unwritten(&error))?);
        }
        export(self, each)?;
        Ok(Archived { first, last })
    }

    /// Imports an archive, replacing the genesis state.
    ///
    /// The archive's certificate is verified by following its validator-set changes from the genesis set. The changes
    /// and the blocks are stored too. Only the state and one block are in memory at a time.
    ///
    /// # Errors
    /// Returns an [`ArchiveError`] and leaves the store unchanged. If the process exits during the import,
    /// [`Self::roll_back_import`] rolls it back.
    pub fn read_archive<L: AsRef<str>>(
        &self,
        genesis: &Genesis,
        lines: impl IntoIterator<Item = io::Result<L>>,
    ) -> Result<FinalTip, ArchiveError> {
        if let Some(tip) = self.final_tip()? {
            return Err(ArchiveError::NotNew(tip.height));
        }
        let read = self.read_lines(genesis, lines.into_iter());
        if read.is_err() {
            self.roll_back_import()?;
        }
        read
    }

    fn read_lines<L: AsRef<str>>(
        &self,
        genesis: &Genesis,
        lines: impl Iterator<Item = io::Result<L>>,
    ) -> Result<FinalTip, ArchiveError> {
        let mut lines =
            (1_u64..).zip(lines).map(|(line, text)| text.map_err(|source| ArchiveError::Unread { line, source }));
        let Some(first) = lines.next() else { return Err(ArchiveError::Head("the file is empty".into())) };
        let mut reader = Reader::begin(self, genesis, first?.as_ref())?;
        for line in lines {
            reader.take(line?.as_ref())?;
        }
        reader.finish()
    }
}

impl Head {
    fn text(&self) -> Result<String, StateError> {
        serde_json::to_string(self).map_err(|error| unwritten(&error))
    }
}

fn unwritten(error: &serde_json::Error) -> StateError {
    StateError::Storage(format!("cannot serialise an archive line: {error}"))
}
