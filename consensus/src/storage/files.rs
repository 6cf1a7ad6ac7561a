//! Detection of missing database files before RocksDB opens the directory.
//!
//! RocksDB does not notice when its newest write-ahead log is missing, and would silently open an
//! older state. A marker file therefore records which log is the newest. The `CURRENT` file is
//! checked too. If that file is missing, RocksDB recreates it for an empty database before it
//! notices the existing data.

use std::path::Path;

use crate::storage::{StoreError, log_mark};

/// Fails if an existing database is missing required files: `CURRENT`, all write-ahead logs or the
/// newest write-ahead log.
pub(super) fn refuse_incomplete(folder: &Path) -> Result<(), StoreError> {
    // Leave this case to RocksDB. It creates the directory if it is missing, and returns an error
    // if it is unreadable.
    let Ok(entries) = std::fs::read_dir(folder) else {
        return Ok(());
    };
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry.map_err(|error| StoreError::Io {
            action: "list its files",
            reason: error.to_string(),
        })?;
        names.push(entry.file_name().to_string_lossy().into_owned());
    }
    let what = match missing(&names) {
        Some(what) => Some(what.to_owned()),
        None => log_mark::missing(folder)?,
    };
    match what {
        None => Ok(()),
        Some(what) => Err(StoreError::Corrupt {
            reason: format!(
                "{what} is missing in {}; if you moved it, move it back. Otherwise the database is \
                 lost and must not be opened",
                folder.display()
            ),
        }),
    }
}

/// Fails if the files with this extension have fewer than `expected_bytes` in total.
pub(super) fn refuse_short(
    folder: &Path,
    extension: &str,
    expected_bytes: u64,
) -> Result<(), StoreError> {
    let io = |error: std::io::Error| StoreError::Io {
        action: "list its files",
        reason: error.to_string(),
    };
    let mut found_bytes = 0_u64;
    for entry in std::fs::read_dir(folder).map_err(io)? {
        let path = entry.map_err(io)?.path();
        if path.extension().is_some_and(|found| found == extension) {
            match path.metadata() {
                // An obsolete file has just been deleted.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                file => found_bytes = found_bytes.saturating_add(file.map_err(io)?.len()),
            }
        }
    }
    if found_bytes < expected_bytes {
        let folder = folder.display();
        let reason = format!(
            "the *.{extension} files in {folder} have {found_bytes} bytes instead of \
             {expected_bytes}"
        );
        return Err(StoreError::Corrupt { reason });
    }
    Ok(())
}

/// Returns the name of a missing required file, if any. The check applies only if the database has
/// been opened before. An options file indicates this, because RocksDB writes it as the last step
/// of opening. From then on, a write-ahead log must always exist.
fn missing(names: &[String]) -> Option<&'static str> {
    let has = |is: fn(&str) -> bool| names.iter().any(|name| is(name));
    if !has(|name| name.starts_with("OPTIONS-")) {
        return None;
    }
    if !has(|name| name == "CURRENT") {
        return Some("the file CURRENT");
    }
    (!has(|name| name.ends_with(".log"))).then_some("the write-ahead log (*.log)")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_previously_opened_database_requires_current_and_wal() {
        let of = |names: &[&str]| {
            missing(
                &names
                    .iter()
                    .map(|name| (*name).to_owned())
                    .collect::<Vec<_>>(),
            )
        };
        assert_eq!(of(&[]), None);
        assert_eq!(
            of(&["LOCK", "LOG", "MANIFEST-000001"]),
            None,
            "the power went while it was made"
        );
        assert_eq!(of(&["CURRENT", "MANIFEST-000001"]), None, "likewise");
        assert_eq!(
            of(&["CURRENT", "MANIFEST-000005", "OPTIONS-000007", "000004.log"]),
            None
        );
        assert_eq!(
            of(&["MANIFEST-000005", "OPTIONS-000007", "000004.log"]),
            Some("the file CURRENT")
        );
        // `LOG` is RocksDB's info log, not a write-ahead log.
        assert_eq!(
            of(&["CURRENT", "LOG", "OPTIONS-000007", "000009.sst"]),
            Some("the write-ahead log (*.log)")
        );
    }
}
