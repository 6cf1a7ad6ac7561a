//! Evidence of validator misbehaviour. It is stored on disk, exposed through the API, and submitted to the ledger
//! automatically by validators.

pub(crate) mod file;
pub(crate) mod pool;

pub use pool::{EvidenceKind, EvidenceState};

use std::path::{Path, PathBuf};

use mesh30k_ledger::types::{Height, NodeId, TimeMs};
use parking_lot::{Mutex, MutexGuard};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use pool::EvidencePool;

/// A piece of evidence held by this node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EvidenceRow {
    pub height: Height,
    pub kind: EvidenceKind,
    /// The offending validator. Absent if the evidence does not name a single validator.
    pub offender: Option<NodeId>,
    /// The time at which this node first saw the evidence, in Unix ms.
    pub seen_at: TimeMs,
    /// The processing state.
    pub state: EvidenceState,
    /// Number of submission attempts since this node started.
    pub tries: u32,
    /// The canonical encoding in hex, for independent verification.
    pub evidence_hex: String,
}

/// The evidence pool and the file that persists it.
pub(crate) struct EvidenceStore {
    pub(crate) path: PathBuf,
    entries: Mutex<EvidencePool>,
    pub(crate) filed: Notify,
}

/// Returns the path of the evidence file.
fn path_in(dir: &Path) -> PathBuf {
    dir.join("evidence.json")
}

impl EvidenceStore {
    /// Loads the stored evidence. An unreadable file is moved aside, so that it does not prevent the node from
    /// starting.
    pub(crate) fn open(dir: &Path) -> Self {
        let path = path_in(dir);
        let mut entries = EvidencePool::default();
        match file::read(&path) {
            Ok(kept) => {
                for (seen_at, evidence) in kept {
                    entries.keep(seen_at, evidence);
                }
            }
            Err(error) => {
                tracing::error!(path = %path.display(), %error, "cannot read the evidence file; moving it aside");
                // A failed rename is harmless: the next write replaces the unreadable file.
                let _ = std::fs::rename(&path, path.with_extension("json.damaged"));
            }
        }
        Self { path, entries: Mutex::new(entries), filed: Notify::new() }
    }

    pub(crate) fn entries(&self) -> MutexGuard<'_, EvidencePool> {
        self.entries.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_file_is_moved_aside() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(path_in(dir.path()), "not json").unwrap();
        assert_eq!(EvidenceStore::open(dir.path()).entries().iter().count(), 0);
        assert!(dir.path().join("evidence.json.damaged").exists() && !path_in(dir.path()).exists());
    }
}
