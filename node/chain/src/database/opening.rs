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
use mesh30k_platform::files::{if_present, set_aside};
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
        Some(_) => retire_sign_log(&store, &data.sign_log())?,
        None => {
            forget_votes(&store)?;
            if_present(set_aside(&data.sign_log()))?;
        }
    }
    Ok(kv)
}

/// Renames an intact sign-log whose key or round this node has given up. Blocks.
pub(crate) fn retire_sign_log(store: &LedgerStore, path: &Path) -> Result<(), DatabaseError> {
    forget_votes(store)?;
    if_present(fs::rename(path, path.with_extension("retired")))?;
    Ok(())
}

/// Records durably that the node has no sign-log. Call it before moving the file.
fn forget_votes(store: &LedgerStore) -> Result<(), StoreError> {
    store.forget_signed()?;
    copy::sync(store)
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

    // A restored node has no database yet. Opening would create one, only to set it aside.
    let is_missing = fs::read_dir(data.db())?.next().is_none();
    let reason = if is_missing && height_min.is_some() {
        "it is missing".to_owned()
    } else {
        match open_verified(&data.db(), memory, height_min) {
            Err(StoreError::Corrupt { reason }) => reason,
            opened => return Ok(opened?),
        }
    };

    // Move nothing until the replacement is verified, so that a failed start can be repeated.
    let rebuilt = data.db().with_extension("new");
    let height = rebuild(data, kind, &rebuilt, memory, &reason).inspect_err(|_| {
        // The next attempt deletes what is left.
        drop(fs::remove_dir_all(&rebuilt));
    })?;

    if data.has_run() {
        let loss = format!(
            "the damaged database was rebuilt from the state at block {}, without the history of \
             earlier transactions. {LATER_BLOCKS}",
            height.unwrap_or(Height(0))
        );
        losses::record(data.path(), &loss);
    }

    if is_missing {
        fs::remove_dir_all(data.db())?;
    } else {
        let kept = set_aside(&data.db())?;
        tracing::error!(%reason, path = %kept.display(), "the database is damaged, and was set aside");
    }
    fs::rename(rebuilt, data.db())?;
    File::open(data.path())?.sync_all()?;

    // The node would soon replace an unreadable copy, which may be all that is left of the ledger.
    if height.is_none() {
        if_present(set_aside(&copy_path))?;
    }
    Ok(open_rocks(&data.db(), memory)?)
}

fn open_verified(
    path: &Path,
    memory: RocksMemory,
    height_min: Option<Height>,
) -> Result<Arc<dyn KvStore>, StoreError> {
    let kv = open_rocks(path, memory)?;
    verify(&kv, height_min)?;
    Ok(kv)
}

fn verify(kv: &Arc<dyn KvStore>, height_min: Option<Height>) -> Result<(), StoreError> {
    if inspect::verify(kv)? < height_min {
        return Err(StoreError::Corrupt {
            reason: "it is empty or lacks its newest blocks".to_owned(),
        });
    }
    Ok(())
}

/// Creates a fenced database in `path`, to replace one that is unusable for this `reason`. Returns
/// its height, or `None` if it is empty because there is no readable copy.
fn rebuild(
    data: &DataDir,
    kind: NetworkKind,
    path: &Path,
    memory: RocksMemory,
    reason: &str,
) -> Result<Option<Height>, DatabaseError> {
    let copy_path = data.path().join(LEDGER_COPY_FILE);
    let lost = |copy_reason: String| DatabaseError::Lost {
        reason: reason.to_owned(),
        copy: copy_path.clone(),
        copy_reason,
    };
    let (height, store) = match load_copy(&copy_path, path, memory) {
        Ok((height, store)) => (Some(height), store),
        // On a public network, start with an empty ledger and download it from the nodes named in
        // the genesis. In a private mesh, no other node may have the ledger.
        Err(DatabaseError::Unreadable(_)) if !kind.is_membership_closed() => {
            (None, LedgerStore::new(create(path, memory)?))
        }
        Err(DatabaseError::Unreadable(error)) => return Err(lost(error.to_string())),
        // The copy has intact checksums, so another version has probably written both.
        Err(DatabaseError::Store(StoreError::Corrupt { reason })) => return Err(lost(reason)),
        Err(error) => return Err(error),
    };

    // A node's own copy is seconds old, so its member list is current. A backup may have any age.
    let is_current = data.has_run() || data.path().join(ONLY_MEMBER_MARKER).try_exists()?;
    let fence = if height.is_some() && is_current {
        Fence::Blocks
    } else {
        Fence::Members
    };
    store.set_fence(Some(fence))?;
    copy::sync(&store)?;
    Ok(height)
}

/// Creates a database in `path` with the content of a copy, and verifies it as each start of a node
/// does. Also returns its height.
pub(super) fn load_copy(
    copy_path: &Path,
    path: &Path,
    memory: RocksMemory,
) -> Result<(Height, LedgerStore), DatabaseError> {
    let (height, mut pages) = copy::read(copy_path)?;
    let kv = create(path, memory)?;
    let store = LedgerStore::new(Arc::clone(&kv));
    while let Some(page) = pages.next_record()? {
        store.put_page(&page)?;
    }

    verify(&kv, Some(height))?;
    Ok((height, store))
}

/// Creates an empty database, in place of any that an interrupted repair has left in `path`.
fn create(path: &Path, memory: RocksMemory) -> Result<Arc<dyn KvStore>, DatabaseError> {
    if_present(fs::remove_dir_all(path))?;
    Ok(open_rocks(path, memory)?)
}

fn open_rocks(path: &Path, memory: RocksMemory) -> Result<Arc<dyn KvStore>, StoreError> {
    Ok(Arc::new(RocksStore::open_with(
        path,
        memory,
        Arc::new(|why| end_process(why)),
    )?))
}

#[cfg(test)]
mod tests {
    use mesh30k_home::keys::keystore::SealedWriter;
    use mesh30k_ledger::codec::encode;
    use tempfile::TempDir;

    use super::*;

    /// Returns a data directory without a readable database. Its file `db/original` has `content`.
    fn damaged(dir: &TempDir, content: &str) -> DataDir {
        let data = DataDir::open(dir.path()).unwrap();
        fs::write(data.db().join("CURRENT"), "garbage").unwrap();
        fs::write(data.db().join("original"), content).unwrap();
        data
    }

    fn write_copy(data: &DataDir, bytes: &[u8]) {
        let path = data.path().join(LEDGER_COPY_FILE);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }

    fn start(data: &DataDir, kind: NetworkKind) -> Result<(), DatabaseError> {
        open_or_rebuild(data, kind, RocksMemory::default()).map(drop)
    }

    /// Returns the sorted names of the database directories.
    fn databases(dir: &TempDir) -> Vec<String> {
        let entries = dir.path().read_dir().unwrap().map(Result::unwrap);
        let mut names: Vec<String> = entries
            .filter(|entry| entry.path().is_dir())
            .map(|entry| entry.file_name().into_string().unwrap())
            .filter(|name| name.starts_with("db"))
            .collect();
        names.sort();
        names
    }

    #[test]
    fn every_unreadable_database_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        // The first one has no marker that says that a node has run here.
        for content in ["first", "second", "third"] {
            let data = damaged(&dir, content);
            start(&data, NetworkKind::Public).unwrap();
            data.mark_database_created().unwrap();
        }

        let kept = ["db.damaged", "db.2.damaged", "db.3.damaged"]
            .map(|name| fs::read_to_string(dir.path().join(name).join("original")).unwrap());
        assert_eq!(kept, ["first", "second", "third"]);
    }

    #[test]
    fn unreadable_copy_is_kept_and_causes_no_second_rebuild() {
        let dir = tempfile::tempdir().unwrap();
        let data = damaged(&dir, "");
        write_copy(&data, b"garbage");
        for _ in 0..3 {
            start(&data, NetworkKind::Public).unwrap();
        }

        assert_eq!(databases(&dir), ["db", "db.damaged"]);
        let kept = fs::read(dir.path().join("spare.d/ledger.damaged")).unwrap();
        assert_eq!(kept, b"garbage");
    }

    #[test]
    fn nothing_moves_if_the_rebuilt_database_fails_verification() {
        // This copy has intact checksums, but not the ledger that it announces.
        let mut copy = Vec::new();
        let mut writer = SealedWriter::new(&mut copy, None).unwrap();
        writer.push(&encode(&Height(7))).unwrap();
        writer.finish().unwrap();

        let dir = tempfile::tempdir().unwrap();
        let data = damaged(&dir, "");
        write_copy(&data, &copy);
        for kind in [NetworkKind::Private, NetworkKind::Public] {
            let error = start(&data, kind).unwrap_err();
            assert!(matches!(error, DatabaseError::Lost { .. }), "{error:?}");
            assert_eq!(databases(&dir), ["db"]);
            assert!(data.db().join("original").exists());
            assert_eq!(losses::warning(dir.path()), None);
        }
    }
}
