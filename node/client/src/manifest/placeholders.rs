//! Placeholders: what a native job finds in place of the files that were not sent.
//!
//! A placeholder has the name, size and time of its file, so a glob, `stat` and `make` behave as on
//! this machine. The job fails when it reads one. Hosts learn these names, but no content.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mesh30k_types::blob::{PLACEHOLDERS_MAX, TimedEntry, TreeEntry, check_path};

use super::{Decisions, Reason, kinds};
use crate::blobs::{is_executable, modified_ns};

/// Maximum number of placeholders inside omitted directories. Each sandbox creates all of them, so
/// a directory that does not fit stays unlisted.
const INNER_ENTRIES_MAX: usize = 1_000;
/// Maximum number of omitted paths that get a placeholder.
const OMITTED_MAX: usize = PLACEHOLDERS_MAX - 2 * INNER_ENTRIES_MAX;

/// A topmost local path that a job does not get.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Omitted {
    /// An absolute path.
    pub local: PathBuf,
    pub reason: Reason,
}

/// One entry that a job finds in place of a local one.
#[derive(Debug)]
pub struct Placeholder {
    pub entry: TimedEntry,
    pub local: PathBuf,
    /// The omitted path at or below which it lies.
    pub omitted: Omitted,
}

/// The placeholders of a job, by their paths in it.
#[derive(Debug, Default)]
pub struct Placeholders(pub BTreeMap<String, Placeholder>);

/// More paths are omitted than a host would watch.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0} files and directories are not sent, but a job can be watched for reading only {OMITTED_MAX}"
)]
pub struct TooManyPlaceholders(usize);

impl Placeholders {
    /// Returns the placeholders for `omitted`, which is keyed by the paths in the job.
    ///
    /// The search is breadth-first. It names nothing inside a likely secret, or inside the
    /// directories that a home directory or `/tmp` has.
    ///
    /// # Errors
    /// Fails if too many paths need one.
    pub fn of(
        omitted: &BTreeMap<PathBuf, Omitted>,
        decisions: &Decisions,
    ) -> Result<Self, TooManyPlaceholders> {
        let needed = omitted.iter().filter(|(_, it)| it.reason.needs_decision());
        let count = needed.clone().count();
        if count > OMITTED_MAX {
            return Err(TooManyPlaceholders(count));
        }

        let mut pending: VecDeque<_> = needed
            .map(|(path, omitted)| (job_name(path), omitted.local.clone(), omitted))
            .collect();
        let mut room = INNER_ENTRIES_MAX;
        let mut placeholders = BTreeMap::new();
        while let Some((name, local, omitted)) = pending.pop_front() {
            // A local program cannot read a broken link either.
            let Ok(metadata) = fs::metadata(&local) else {
                continue;
            };
            if check_path(&name).is_err() {
                continue;
            }

            let entry = if !metadata.is_dir() {
                file_entry(&metadata)
            } else if let Some(children) = children(&local, omitted, decisions, room) {
                room -= children.len();
                for child in children {
                    let inner = job_name(child.file_name().unwrap_or_default().as_ref());
                    pending.push_back((format!("{name}/{inner}"), child, omitted));
                }
                TreeEntry::Directory
            } else {
                TreeEntry::Unlisted
            };

            let placeholder = Placeholder {
                entry: (entry, Some(modified_ns(&metadata))),
                local,
                omitted: omitted.clone(),
            };
            placeholders.insert(name, placeholder);
        }
        Ok(Self(placeholders))
    }
}

impl Placeholder {
    /// Returns whether it hides any content. An empty file or directory does not.
    pub const fn hides_content(&self) -> bool {
        !matches!(
            self.entry.0,
            TreeEntry::Directory | TreeEntry::Placeholder { size: 0, .. }
        )
    }
}

/// Returns `path` with a replacement character for whatever a tree cannot hold.
fn job_name(path: &Path) -> String {
    path.to_string_lossy().replace('\\', "\u{fffd}")
}

fn file_entry(metadata: &Metadata) -> TreeEntry {
    TreeEntry::Placeholder {
        // A pipe or a socket has content, but no size.
        size: metadata.size().max(u64::from(!metadata.is_file())),
        is_executable: is_executable(metadata),
    }
}

/// Returns the entries of `dir` that get a placeholder, or `None` if it stays unlisted.
fn children(
    dir: &Path,
    omitted: &Omitted,
    decisions: &Decisions,
    room: usize,
) -> Option<Vec<PathBuf>> {
    // Git reads this file first. `find .` lists the directory, and must not fail for that.
    if dir.ends_with(".git") {
        return (room > 0).then(|| vec![dir.join("HEAD")]);
    }

    let parent = omitted.local.parent()?;
    let is_unrelated = kinds::contains_home(parent) || parent == std::env::temp_dir();
    if is_unrelated || omitted.reason == Reason::Secret || kinds::is_secret(dir, &omitted.local) {
        return None;
    }

    let mut children = Vec::new();
    for child in fs::read_dir(dir).ok()? {
        let child = child.ok()?;
        let path = child.path();
        let is_dir = child.file_type().is_ok_and(|kind| kind.is_dir());
        if kinds::local_state(&path, is_dir).is_some() || decisions.excluded.contains(&path) {
            continue;
        }
        if children.len() == room {
            return None;
        }
        children.push(path);
    }
    children.sort();
    Some(children)
}
