//! Quarantine for files and directories that a node cannot read.
//!
//! Unreadable data may be intact data of another version, or the only copy of something that its
//! owner can still salvage. So a node never deletes or overwrites it, but renames it. Only the owner
//! deletes it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::if_present;

/// Suffix of everything that was set aside. Backups and spare copies skip these names.
pub const DAMAGED_SUFFIX: &str = ".damaged";
/// Larger files are never compared, because both would have to fit in memory.
const COMPARED_BYTES_MAX: u64 = 16 << 20;

/// Durably renames a file or directory to `NAME.damaged`, or if that is taken, to `NAME.2.damaged`
/// and so on. Returns the new path. The caller must be the only writer of the directory.
///
/// A small file takes the place of an earlier one with the same content, so that a restart loop does
/// not fill the disk with copies.
///
/// # Errors
/// [`io::ErrorKind::NotFound`] if `path` does not exist, or it cannot be renamed.
pub fn set_aside(path: &Path) -> io::Result<PathBuf> {
    let mut number = 1;
    let mut target = name_of(path, number);
    while if_present(target.symlink_metadata())?.is_some() && !is_same_content(path, &target) {
        number += 1;
        target = name_of(path, number);
    }

    fs::rename(path, &target)?;
    File::open(path.with_file_name("."))?.sync_all()?;
    Ok(target)
}

fn name_of(path: &Path, number: u64) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    if number > 1 {
        name.push(format!(".{number}"));
    }
    name.push(DAMAGED_SUFFIX);
    name.into()
}

/// Returns whether both paths are small, regular, readable files with the same bytes.
fn is_same_content(first: &Path, second: &Path) -> bool {
    let [first, second] = [first, second].map(content_of);
    first.is_some() && first == second
}

fn content_of(path: &Path) -> Option<Vec<u8>> {
    let metadata = path.symlink_metadata().ok()?;
    if !metadata.is_file() || metadata.len() > COMPARED_BYTES_MAX {
        return None;
    }
    fs::read(path).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_distinct_file_is_kept_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.json");
        for (content, name) in [
            ("first", "a.json.damaged"),
            ("second", "a.json.2.damaged"),
            ("first", "a.json.damaged"),
            ("third", "a.json.3.damaged"),
        ] {
            fs::write(&path, content).unwrap();
            assert_eq!(set_aside(&path).unwrap(), dir.path().join(name));
            assert_eq!(fs::read_to_string(dir.path().join(name)).unwrap(), content);
        }
        assert_eq!(dir.path().read_dir().unwrap().count(), 3);

        let missing = set_aside(&path).unwrap_err();
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn large_files_are_not_compared() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("model");
        for name in ["model.damaged", "model.2.damaged"] {
            let file = File::create(&path).unwrap();
            file.set_len(COMPARED_BYTES_MAX + 1).unwrap();
            assert_eq!(set_aside(&path).unwrap(), dir.path().join(name));
        }
    }

    #[test]
    fn directories_never_replace_each_other() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        for name in ["db.damaged", "db.2.damaged"] {
            fs::create_dir(&path).unwrap();
            assert_eq!(set_aside(&path).unwrap(), dir.path().join(name));
        }
    }
}
