//! Snapshots: the copies of a running part's files, from which the node makes checkpoints.
//!
//! The helper copies each version of a file once, into a staging directory that the job cannot
//! reach, and names it by a number. The node may skip a snapshot, because each one is complete.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_types::checkpoint::Checkpoint;
use tokio::sync::watch;

/// What a run needs for its checkpoints.
pub struct Checkpointing {
    /// The checkpoint to continue from. The run's [`TreeSource`](crate::TreeSource) provides it.
    pub resume: Option<Checkpoint>,
    /// The path of a [`Staging`] that outlives the run.
    pub staging: PathBuf,
    pub news: watch::Sender<SnapshotNews>,
}

/// A helper's latest report about a run's snapshots.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub struct SnapshotNews {
    pub latest: Option<Snapshot>,
    /// What the job's user must know, such as the reason why no snapshot can be taken.
    pub warning: Option<String>,
}

/// The content of a [checkpoint](mesh30k_types::checkpoint), before it is hashed.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub struct Snapshot {
    /// How long the program had been running when the snapshot was taken.
    pub ran_ms: u64,
    /// See [`Checkpoint::is_confirmed`].
    pub is_confirmed: bool,
    /// Each entry has its modification time, in nanoseconds since 1970.
    pub entries: BTreeMap<String, (SnapshotEntry, Option<i64>)>,
}

/// One path of a [`Snapshot`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SnapshotEntry {
    /// `copy` selects a file of the [`Staging`].
    File {
        copy: u64,
        is_executable: bool,
    },
    Directory,
    Link(String),
}

/// The directory with the copies of one run. Dropping it removes them.
#[derive(Debug)]
pub struct Staging(PathBuf);

impl Snapshot {
    /// Returns the numbers of its copies.
    pub fn copies(&self) -> BTreeSet<u64> {
        let copy = |entry: &SnapshotEntry| {
            if let SnapshotEntry::File { copy, .. } = entry {
                Some(*copy)
            } else {
                None
            }
        };
        self.entries
            .values()
            .filter_map(|(entry, _)| copy(entry))
            .collect()
    }
}

impl Staging {
    pub(crate) fn create(path: PathBuf) -> io::Result<Self> {
        fs::create_dir(&path)?;
        Ok(Self(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the path of a copy. The file never changes.
    pub fn copy(&self, number: u64) -> PathBuf {
        copy_path(&self.0, number)
    }

    /// Removes the copies that neither `snapshot` nor a later one needs.
    pub fn prune(&self, snapshot: &Snapshot) -> io::Result<()> {
        let needed = snapshot.copies();
        for entry in fs::read_dir(&self.0)? {
            let Ok(number) = entry?.file_name().to_string_lossy().parse::<u64>() else {
                continue;
            };
            if Some(&number) < needed.last() && !needed.contains(&number) {
                fs::remove_file(self.copy(number))?;
            }
        }
        Ok(())
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // If this fails, the node tries again when it starts.
        drop(fs::remove_dir_all(&self.0));
    }
}

pub(crate) fn copy_path(staging: &Path, number: u64) -> PathBuf {
    staging.join(number.to_string())
}
