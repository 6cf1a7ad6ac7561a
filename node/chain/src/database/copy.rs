//! The spare copy of the ledger: a file outside the database, and the task that keeps it up to
//! date.

use std::fs::{self, File};
use std::io::{BufReader, BufWriter, Write};
use std::path::Path;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use mesh30k_chain_core::LedgerStore;
use mesh30k_consensus::storage::StoreError;
use mesh30k_home::config::datadir::LEDGER_COPY_FILE;
use mesh30k_home::keys::keystore::{SealedError, SealedReader, SealedWriter};
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::Height;
use mesh30k_platform::files::{Access, AtomicFile, if_present, spare};
use mesh30k_runtime::shared_tick;
use parking_lot::Mutex;

use super::error::DatabaseError;
use crate::handle::LedgerHandle;
use crate::recovery::fencing;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a node without a copy checks whether it needs one.
const NEED_CHECK_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_secs(30);
/// Limits the disk writes of a busy mesh: a state of 1 MiB is copied at most every 16 s.
const WRITE_BYTES_PER_S: u64 = 64 << 10;
/// Number of empty blocks after which the copy is renewed anyway. An idle mesh produces this many
/// in ten minutes.
const EMPTY_BLOCKS_MAX: u64 = 120;

/// Keeps a slow periodic copy from replacing the newer one that is written at shutdown.
static WRITING: Mutex<()> = Mutex::new(());

/// Selects whether a copy includes the history.
#[derive(Clone, Copy)]
pub(super) enum History {
    Kept,
    StateOnly,
}

/// Writes a copy of the ledger.
pub(super) fn write(
    store: &LedgerStore,
    history: History,
    out: impl Write,
) -> Result<(), DatabaseError> {
    let mut writer = SealedWriter::new(out, None)?;
    let mut emit = |record: &[u8]| writer.push(record).map_err(DatabaseError::Io);
    store.copy_state::<DatabaseError>(&mut emit)?;
    if matches!(history, History::Kept) {
        store.copy_history::<DatabaseError>(&mut emit)?;
    }
    Ok(writer.finish()?)
}

/// Returns the height of a copy, and a reader for its pages.
pub(super) fn read(path: &Path) -> Result<(Height, SealedReader<BufReader<File>>), SealedError> {
    let mut reader = SealedReader::open(BufReader::new(File::open(path)?), || {
        Err(SealedError::Damaged)
    })?;
    let first = reader.next_record()?.ok_or(SealedError::Damaged)?;
    let height = decode(&first, first.len()).map_err(|_| SealedError::Damaged)?;
    Ok((height, reader))
}

/// Blocks until all writes are on disk.
pub(super) fn sync(store: &LedgerStore) -> Result<(), StoreError> {
    let (synced, on_disk) = sync_channel(1);
    store.flush(Box::new(move |result| drop(synced.send(result))));
    on_disk.recv().unwrap_or(Err(StoreError::Closed))
}

/// Renews the copy in the data directory `dir` soon after each change. Runs until the future is
/// dropped.
pub(crate) async fn keep_current(ledger: &LedgerHandle, dir: &Path) {
    let mut finals = ledger.reader().finals();
    let mut copied = None;
    loop {
        ledger.disk().writable().await;
        if ledger.reader().read(|state| needs_copy(ledger, state)) == Ok(false) {
            // Delete the copy. A stale one would later be mistaken for a recent one.
            if let Err(error) = if_present(fs::remove_file(dir.join(LEDGER_COPY_FILE))) {
                tracing::warn!(rate_limited = true, %error, "cannot delete the spare copy of the ledger");
            }
            copied = None;
            shared_tick::sleep(NEED_CHECK_INTERVAL).await;
            continue;
        }

        let height = finals.borrow_and_update().height;
        match tokio::task::block_in_place(|| renew(ledger.reader().store(), dir, copied, height)) {
            Ok(Some(bytes)) => {
                copied = Some(height);
                shared_tick::sleep(
                    CHECK_INTERVAL.max(Duration::from_secs(bytes / WRITE_BYTES_PER_S)),
                )
                .await;
            }
            Ok(None) => {
                if finals.changed().await.is_err() {
                    return;
                }
            }
            Err(error) => {
                tracing::warn!(
                    ?error,
                    "cannot write the spare copy of the ledger; will retry"
                );
                shared_tick::sleep(RETRY_AFTER).await;
            }
        }
    }
}

/// Brings the copy in the data directory `dir` up to date, if the node keeps one. Ignores the rate
/// limit. Blocks.
///
/// # Errors
/// The ledger cannot be read, or the copy cannot be written. The old copy then stays.
pub fn flush_copy(ledger: &LedgerHandle, dir: &Path) -> Result<(), DatabaseError> {
    let height = ledger.reader().tip().height;
    let is_current = read(&dir.join(LEDGER_COPY_FILE)).is_ok_and(|(copied, _)| copied >= height);
    if !is_current && ledger.reader().read(|state| needs_copy(ledger, state))? {
        renew(ledger.reader().store(), dir, None, height)?;
    }
    Ok(())
}

/// Returns whether this node may have to continue the chain alone: any member of a private mesh, or
/// the only validator.
fn needs_copy(ledger: &LedgerHandle, state: &dyn StateRead) -> Result<bool, StateError> {
    Ok(query::network_kind(state)?.is_membership_closed()
        || fencing::only_seat(ledger, state)?.is_some())
}

/// Writes a new copy if one is due, and returns its size in bytes.
fn renew(
    store: &LedgerStore,
    dir: &Path,
    copied: Option<Height>,
    height: Height,
) -> Result<Option<u64>, DatabaseError> {
    if let Some(copied) = copied
        && !has_changed(store, copied, height)?
    {
        return Ok(None);
    }
    let _writing = WRITING.lock();
    fs::create_dir_all(dir.join(spare::DIR))?;
    let file = AtomicFile::begin(&dir.join(LEDGER_COPY_FILE), Access::Owner)?;
    write(store, History::StateOnly, BufWriter::new(file.file()))?;
    let bytes = file.file().metadata()?.len();
    // Sync the database first. After a power loss it could otherwise be older than its copy, and
    // would count as damaged.
    sync(store)?;
    file.replace()?;
    Ok(Some(bytes))
}

/// Returns whether the copy is out of date: a block after `copied` has transactions, starts a new
/// epoch or round, or is missing, or there are more than [`EMPTY_BLOCKS_MAX`] such blocks.
fn has_changed(store: &LedgerStore, copied: Height, height: Height) -> Result<bool, StoreError> {
    if height < copied || height.0 - copied.0 > EMPTY_BLOCKS_MAX {
        return Ok(true);
    }
    let place = store
        .block(copied)?
        .map(|stored| (stored.block.header.epoch, stored.block.header.round));
    for later in copied.next().0..=height.0 {
        let Some(stored) = store.block(Height(later))? else {
            return Ok(true);
        };
        let header = &stored.block.header;
        if !stored.block.transactions.is_empty() || place != Some((header.epoch, header.round)) {
            return Ok(true);
        }
    }
    Ok(false)
}
