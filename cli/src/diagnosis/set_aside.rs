//! Finds what a node has set aside in its data directory. Only the owner deletes it.

use std::fs;
use std::path::{Path, PathBuf};

use mesh30k_platform::files::DAMAGED_SUFFIX;

/// A node sets nothing aside below this depth, as in `plans/stored/NAME`. Users choose the names of
/// deeper files.
const DEPTH_MAX: usize = 3;
/// Jobs choose the names in these directories.
const JOB_FOLDERS: [&str; 3] = ["caches", "environments", "jobs"];

/// A file or directory that the node keeps, but does not use.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SetAside {
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
    pub(crate) reason: Reason,
}

/// Why something was set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    Unreadable,
    /// It is a ledger that the node has left for another branch.
    Abandoned,
}

impl Reason {
    /// Classifies a path that is relative to the data directory.
    fn of(name: &Path) -> Option<Self> {
        let text = name.to_string_lossy();
        // Version 0.1 and an interrupted repair leave the store's unreadable files in `lost`.
        if text.ends_with(DAMAGED_SUFFIX) || text == "store/lost" {
            Some(Self::Unreadable)
        } else if text.starts_with("abandoned-") {
            Some(Self::Abandoned)
        } else {
            None
        }
    }
}

/// Lists what was set aside in the data directory `dir`, sorted by path.
pub(crate) fn find(dir: &Path) -> Vec<SetAside> {
    let mut found = Vec::new();
    let mut folders = vec![PathBuf::new()];
    while let Some(folder) = folders.pop() {
        for entry in entries(&dir.join(&folder)) {
            let name = folder.join(entry.file_name());
            let path = entry.path();
            if let Some(reason) = Reason::of(&name) {
                let bytes = size_bytes(&path);
                found.push(SetAside {
                    path,
                    bytes,
                    reason,
                });
            } else if is_searched(&name) && path.is_dir() {
                folders.push(name);
            }
        }
    }

    found.sort_by(|first, second| first.path.cmp(&second.path));
    found
}

fn is_searched(name: &Path) -> bool {
    name.components().count() < DEPTH_MAX
        && !JOB_FOLDERS.iter().any(|folder| name == Path::new(folder))
}

/// Returns the size of a file, or of all files below a directory. Follows no link.
fn size_bytes(path: &Path) -> u64 {
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => {
            entries(path).map(|entry| size_bytes(&entry.path())).sum()
        }
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    }
}

/// Skips what cannot be listed, such as `lost+found` or a file that a running node has just deleted.
fn entries(dir: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_files_of_the_node_but_not_those_of_users() {
        let dir = tempfile::tempdir().unwrap();
        for name in [
            "abandoned-17/db/CURRENT",
            "blobs/1/a-5.damaged",
            "db/CURRENT",
            "db.2.damaged/CURRENT",
            "db.2.damaged/archive/a.damaged",
            "jobs/a/b.damaged",
            "plans/folders/a/b.damaged",
            "plans/stored/a.plan.damaged",
            "store/lost/000004.log",
        ] {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "12345").unwrap();
        }

        let expected = [
            ("abandoned-17", 5, Reason::Abandoned),
            ("blobs/1/a-5.damaged", 5, Reason::Unreadable),
            ("db.2.damaged", 10, Reason::Unreadable),
            ("plans/stored/a.plan.damaged", 5, Reason::Unreadable),
            ("store/lost", 5, Reason::Unreadable),
        ]
        .map(|(name, bytes, reason)| SetAside {
            path: dir.path().join(name),
            bytes,
            reason,
        });
        assert_eq!(find(dir.path()), expected);
    }
}
