//! Opens the database, or rebuilds it from the copy of the ledger.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;

use mesh30k_chain_core::{Fence, LedgerStore};
use mesh30k_consensus::storage::{KvStore, RocksMemory, RocksStore, StoreError};
use mesh30k_home::config::datadir::{DataDir, LEDGER_COPY_FILE, ONLY_MEMBER_MARKER};
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Epoch, Height, NetworkKind};
use mesh30k_platform::files::if_present;
use mesh30k_runtime::losses;
use mesh30k_runtime::supervise::end_process;

use super::error::DatabaseError;
use super::{copy, inspect};

const LATER_BLOCKS: &str = "Later blocks are lost unless another node has them";

/// Opens the database, repairs it, and fences the node if it may have forgotten a vote. Blocks.
pub fn open(
    data: &DataDir,
    genesis: &Genesis,
    identity: &NodeIdentity,
    memory: RocksMemory,
) -> Result<Arc<dyn KvStore>, DatabaseError> {
    let kv = open_or_rebuild(data, genesis.kind(), memory)?;
    let store = LedgerStore::new(Arc::clone(&kv));
    // The marker file is no longer needed, because a rebuild has already used it to choose the
    // fence.
    if_present(fs::remove_file(data.path().join(ONLY_MEMBER_MARKER)))?;

    let sign_log = inspect::intact_sign_log(&store, &data.sign_log(), identity)?;
    if store.fence()?.is_none() {
        let Some(fence) = inspect::needed_fence(&kv, &data.sign_log(), sign_log.as_ref())? else {
            return Ok(kv);
        };
        report(data, &store, fence)?;
        store.set_fence(Some(fence))?;
    }

    let epoch = if query::is_initialized(&store)? {
        query::epoch(&store)?
    } else {
        Epoch(0)
    };
    match sign_log {
        // Keep an intact sign-log, and record that it exists, which a rebuilt database does not
        // know. Retire one that refuses to sign in this epoch, because it lacks some votes.
        Some(log) if log.refused() < Some(epoch) => store.mark_signed()?,
        _ => retire_sign_log(&store, &data.sign_log())?,
    }
    Ok(kv)
}

/// Renames a sign-log that is damaged, or whose key or round this node has given up. Blocks.
pub(crate) fn retire_sign_log(store: &LedgerStore, path: &Path) -> Result<(), DatabaseError> {
    store.forget_signed()?;
    copy::sync(store)?;
    if_present(fs::rename(path, path.with_extension("retired")))?;
    Ok(())
}

fn report(data: &DataDir, store: &LedgerStore, fence: Fence) -> Result<(), DatabaseError> {
    if fence == Fence::Blocks {
        let height = query::tip(store)?.height;
        let loss = format!(
            "the database ended at block {height}, before this node's last vote. {LATER_BLOCKS}"
        );
        losses::record(data.path(), &loss);
    } else {
        tracing::error!(path = %data.sign_log().display(), "the sign-log is missing or damaged; replacing it");
    }
    Ok(())
}

fn open_or_rebuild(
    data: &DataDir,
    kind: NetworkKind,
    memory: RocksMemory,
) -> Result<Arc<dyn KvStore>, DatabaseError> {
    let copy_path = data.path().join(LEDGER_COPY_FILE);
    // A damaged copy has no usable height, but still proves that a ledger existed. If the database
    // is intact, the node soon replaces the copy.
    let height_min = if copy_path.try_exists()? {
        Some(copy::read(&copy_path).map_or(Height(0), |(height, _)| height))
    } else {
        None
    };
    let reason = match open_verified(&data.db(), memory, height_min) {
        Err(StoreError::Corrupt { reason }) => reason,
        opened => return Ok(opened?),
    };

    let rebuilt = data.db().with_extension("new");
    // A node's own copy is seconds old, so its member list is current. A backup may have any age.
    let knows_members = data.has_run() || data.path().join(ONLY_MEMBER_MARKER).try_exists()?;
    let fence = if knows_members {
        Fence::Blocks
    } else {
        Fence::Members
    };
    let height = match rebuild(&copy_path, &rebuilt, memory, fence) {
        // On a public network, start with an empty ledger and download it from the nodes named in
        // the genesis. In a private mesh, no other node may have the ledger.
        Err(DatabaseError::Unreadable(_)) if !kind.is_membership_closed() => {
            let store = create(&rebuilt, memory)?;
            store.set_fence(Some(Fence::Members))?;
            copy::sync(&store)?;
            Height(0)
        }
        Err(DatabaseError::Unreadable(_)) => {
            return Err(DatabaseError::Lost {
                reason,
                copy: copy_path,
            });
        }
        height => height?,
    };

    // Keep the damaged database for inspection. A freshly restored node has only an empty one.
    if data.has_run() {
        tracing::error!(%reason, "the database is damaged; moving it to db.damaged");
        let loss = format!(
            "the damaged database was rebuilt from the state at block {height}, without the \
             history of earlier transactions. {LATER_BLOCKS}"
        );
        losses::record(data.path(), &loss);
        let damaged = data.db().with_extension("damaged");
        if_present(fs::remove_dir_all(&damaged))?;
        fs::rename(data.db(), damaged)?;
    } else {
        fs::remove_dir_all(data.db())?;
    }

    fs::rename(rebuilt, data.db())?;
    File::open(data.path())?.sync_all()?;
    Ok(open_rocks(&data.db(), memory)?)
}

fn open_verified(
    path: &Path,
    memory: RocksMemory,
    height_min: Option<Height>,
) -> Result<Arc<dyn KvStore>, StoreError> {
    let kv = open_rocks(path, memory)?;
    if inspect::verify(&kv)? < height_min {
        return Err(StoreError::Corrupt {
            reason: "it is empty or lacks its newest blocks".to_owned(),
        });
    }
    Ok(kv)
}

/// Creates a fenced database in `path` from a copy, and returns its height.
fn rebuild(
    copy_path: &Path,
    path: &Path,
    memory: RocksMemory,
    fence: Fence,
) -> Result<Height, DatabaseError> {
    let (height, store) = load_copy(copy_path, path, memory)?;
    // Verify the state. This fails for an intact copy that another version wrote, and the old
    // database is then left untouched.
    store.prepare()?;
    store.set_fence(Some(fence))?;
    copy::sync(&store)?;
    Ok(height)
}

/// Creates a database in `path` with the content of a copy. Also returns its height.
pub(super) fn load_copy(
    copy_path: &Path,
    path: &Path,
    memory: RocksMemory,
) -> Result<(Height, LedgerStore), DatabaseError> {
    let (height, mut pages) = copy::read(copy_path)?;
    let store = create(path, memory)?;
    while let Some(page) = pages.next_record()? {
        store.put_page(&page)?;
    }
    Ok((height, store))
}

/// Creates an empty database, in place of any that an interrupted repair has left in `path`.
fn create(path: &Path, memory: RocksMemory) -> Result<LedgerStore, DatabaseError> {
    if_present(fs::remove_dir_all(path))?;
    Ok(LedgerStore::new(open_rocks(path, memory)?))
}

fn open_rocks(path: &Path, memory: RocksMemory) -> Result<Arc<dyn KvStore>, StoreError> {
    Ok(Arc::new(RocksStore::open_with(
        path,
        memory,
        Arc::new(|why| end_process(why)),
    )?))
}
