//! Copies the node's store into the draft, where its tables are then converted in place.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use mesh30k_home::store::{DIR, MARK_FILE, Store, StoreError};
use mesh30k_platform::files::{self, Access, if_present};

use super::invalid;
use crate::data_format::Draft;

/// Opens a copy of the store, which has the same epoch. Returns `None` if there is no store.
pub(super) fn copy(draft: &mut Draft) -> io::Result<Option<Store>> {
    let dir = draft.old_dir().to_owned();
    let mark = if_present(fs::read(dir.join(MARK_FILE)))?;
    let has_store = dir.join(DIR).try_exists()?;
    if !has_store && mark.is_none() {
        return Ok(None);
    }

    let copy = draft.replace(Path::new(DIR))?;
    if has_store {
        copy_tree(&dir.join(DIR), &copy)?;
    }
    // Today's mark repeats its number, so that a torn write is recognised.
    if let Some(number) = mark.as_deref().and_then(<[u8]>::first_chunk::<8>) {
        let path = copy.with_file_name(MARK_FILE);
        files::create(&path, &number.repeat(2), Access::Owner)?;
    }

    // Verify first, because opening for writing would repair damage by dropping data.
    let new_dir = copy.parent().unwrap_or(&copy);
    Store::open_read_only(new_dir).map_err(|error| failure(&dir, error))?;
    let store = Store::open(new_dir).map_err(|error| failure(&dir, error))?;
    Ok(Some(store))
}

/// Returns the step's error for a failure of the store of the data directory `dir`.
pub(super) fn failure(dir: &Path, error: StoreError) -> io::Error {
    let store = dir.join(DIR);
    match error {
        StoreError::Damaged { damage, .. } => invalid(
            &store,
            format_args!(
                "it is damaged ({damage}); start the previous mesh30k once, which repairs it, or \
                 restore a backup"
            ),
        ),
        StoreError::MissingRecord { .. }
        | StoreError::MisplacedRecord { .. }
        | StoreError::UndecodableRecord { .. }
        | StoreError::Undecodable(_) => invalid(&store, error),
        StoreError::File {
            error: ref cause, ..
        } => io::Error::new(cause.kind(), error),
        _ => io::Error::other(error),
    }
}

/// Also copies the subdirectory in which an earlier repair has set files aside.
fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if !entry.file_type()?.is_dir() {
            fs::copy(entry.path(), target)?;
        } else if entry.file_name() != "lost+found" {
            copy_tree(&entry.path(), &target)?;
        }
    }
    Ok(())
}
