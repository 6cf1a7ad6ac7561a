//! Tells the two layouts of format 1 apart.

use std::io::{self, ErrorKind};
use std::path::Path;

use mesh30k_chain_core::StoredBlock;
use mesh30k_consensus::storage::Table;
use mesh30k_ledger::records::{Globals, Tip};

use super::ledger::block::OldBlock;
use super::ledger::keys;
use super::ledger::records::OldGlobals;
use super::ledger::source::{Source, is_damage};

/// Only layout 1a has this file.
const NEWEST_LOG_FILE: &str = "db/NEWEST-LOG";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// Written by commit 0a9f99a5.
    A,
    /// Written by commit d33a9bded.
    B,
}

impl Layout {
    /// Returns the layout of a data directory or an extracted backup. Changes nothing.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidData`] if the ledger is intact, but has neither layout.
    pub(super) fn of(dir: &Path) -> io::Result<Self> {
        for open in [Source::database, Source::copy] {
            match open(dir).and_then(|source| sample(source.as_ref())) {
                Ok(Some(sample)) => return sample.layout().ok_or_else(unknown),
                Ok(None) => {}
                Err(error) if is_damage(&error) => {}
                Err(error) => return Err(error),
            }
        }

        // The node has no ledger yet, or a damaged one.
        let is_first = dir.join(NEWEST_LOG_FILE).try_exists()?;
        Ok(if is_first { Self::A } else { Self::B })
    }
}

/// Two rows whose encodings differ between the layouts.
struct Sample {
    globals: Vec<u8>,
    /// A node that has just installed a snapshot has no block.
    last_block: Option<Vec<u8>>,
}

impl Sample {
    fn layout(&self) -> Option<Layout> {
        let block = self.last_block.as_deref();
        if borsh::from_slice::<Globals>(&self.globals).is_ok()
            && block.is_none_or(|bytes| borsh::from_slice::<StoredBlock>(bytes).is_ok())
        {
            return Some(Layout::B);
        }
        let is_first = borsh::from_slice::<OldGlobals>(&self.globals).is_ok()
            && block.is_none_or(|bytes| OldBlock::decode(bytes).is_ok());
        is_first.then_some(Layout::A)
    }
}

fn sample(source: Option<&Source>) -> io::Result<Option<Sample>> {
    let Some(source) = source else {
        return Ok(None);
    };
    let Some(globals) = source.get(Table::State, keys::GLOBALS)? else {
        return Ok(None);
    };
    let tip: Option<Tip> = source.tip()?;
    let last_block = match tip {
        Some(tip) => source.get(Table::Blocks, &keys::block(tip.height))?,
        None => None,
    };
    Ok(Some(Sample {
        globals,
        last_block,
    }))
}

fn unknown() -> io::Error {
    io::Error::new(
        ErrorKind::InvalidData,
        "no release has written a ledger with this layout, so nothing was changed; keep running \
         the build that wrote it, or join again with a new data directory",
    )
}
