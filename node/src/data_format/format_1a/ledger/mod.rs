//! Converts a ledger of layout 1a, in a data directory, a backup or an [`export`].
//!
//! The chain keeps its genesis, its heights and its validators. Only the state after the last block
//! changes ([`state`]), so the next block continues from a new checkpoint. Earlier blocks can no
//! longer be executed, and become rows of the archive ([`history`]).
//!
//! Nodes that stopped at the same block get the same state. So the chain resumes once a quorum of
//! validators with the last block runs again, and the other nodes then download a snapshot.

pub(super) mod block;
mod converter;
mod database;
pub(super) mod export;
mod history;
pub(super) mod keys;
mod operation;
pub(super) mod records;
pub(super) mod source;
mod state;
#[cfg(test)]
mod tests;

use std::fs;
use std::io::{self, BufWriter};
use std::path::Path;
use std::sync::mpsc::sync_channel;

use mesh30k_chain_core::LedgerStore;
use mesh30k_home::config::datadir::LEDGER_COPY_FILE;
use mesh30k_home::keys::keystore::SealedWriter;
use mesh30k_ledger::types::Height;
use mesh30k_platform::files::if_present;

use self::database::Built;
use self::source::{DATABASE_DIR, Source, is_damage};
use crate::data_format::Draft;

/// Converts the database, or else the copy of the ledger. Returns sentences for the owner about the
/// settled funds.
pub(super) fn convert(draft: &mut Draft) -> io::Result<Vec<String>> {
    let dir = draft.old_dir().to_owned();
    let copy = Source::copy(&dir)?;
    let copy_height = match copy.as_ref().map(Source::tip).transpose() {
        Err(error) if is_damage(&error) => Err(error),
        tip => Ok(tip?.flatten().map(|tip| tip.height)),
    };

    let scratch = draft.scratch_dir();
    let height_min = copy_height.as_ref().ok().copied().flatten();
    let database_damage = match convert_database(&dir, height_min, &scratch) {
        Ok(Some(built)) => return install_database(draft, built, &scratch, copy.is_some()),
        Ok(None) => None,
        Err(error) if is_damage(&error) => Some(error),
        Err(error) => return Err(error),
    };

    // This is a backup, or the database is damaged. That one stays where it is: the node sets it
    // aside, and rebuilds it from the converted copy.
    let Some((copy, height)) = copy.zip(copy_height?) else {
        return database_damage.map_or(Ok(Vec::new()), Err);
    };
    if_present(fs::remove_dir_all(&scratch))?;
    let built = database::build(&copy, height, &scratch)?;
    write_copy(draft, &built.store, true)?;
    Ok(built.notices)
}

/// Converts the database of `dir` into `path`. Returns `None` if it has no ledger, or if its last
/// block is below `height_min`.
fn convert_database(
    dir: &Path,
    height_min: Option<Height>,
    path: &Path,
) -> io::Result<Option<Built>> {
    let Some(source) = Source::database(dir)? else {
        return Ok(None);
    };
    match source.tip()? {
        Some(tip) if Some(tip.height) >= height_min => {
            database::build(&source, tip.height, path).map(Some)
        }
        _ => Ok(None),
    }
}

fn install_database(
    draft: &mut Draft,
    built: Built,
    path: &Path,
    has_copy: bool,
) -> io::Result<Vec<String>> {
    if has_copy {
        write_copy(draft, &built.store, false)?;
    }
    // Close the database before it moves.
    drop(built.store);
    fs::rename(path, draft.replace(Path::new(DATABASE_DIR))?)?;
    Ok(built.notices)
}

fn write_copy(draft: &mut Draft, store: &LedgerStore, with_history: bool) -> io::Result<()> {
    let file = draft.create(Path::new(LEDGER_COPY_FILE))?;
    let mut writer = SealedWriter::new(BufWriter::new(file), None).map_err(io::Error::other)?;
    let mut emit = |record: &[u8]| anyhow::Ok(writer.push(record)?);
    store.copy_state(&mut emit).map_err(io::Error::other)?;
    if with_history {
        store.copy_history(&mut emit).map_err(io::Error::other)?;
    }
    writer.finish()
}

/// Blocks until all writes are on disk.
fn sync(store: &LedgerStore) -> io::Result<()> {
    let (synced, on_disk) = sync_channel(1);
    store.flush(Box::new(move |result| drop(synced.send(result))));
    on_disk
        .recv()
        .map_err(io::Error::other)?
        .map_err(io::Error::other)
}
