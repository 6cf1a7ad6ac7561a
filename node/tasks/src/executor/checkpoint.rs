//! Turns the snapshots of a running native job into checkpoints in the blob store.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;

use mesh30k_blobs::{BlobError, BlobLease, Blobs};
use mesh30k_ledger::types::NodeId;
use mesh30k_native::{Checkpointing, Snapshot, SnapshotEntry, SnapshotNews, Staging};
use mesh30k_types::blob::{Tree, TreeEntry};
use mesh30k_types::checkpoint::Checkpoint;
use mesh30k_types::failure::Failure;
use tokio::sync::watch;

use super::RunOptions;
use crate::services::{Services, blocking};

/// A checkpoint with the leases of its listing and its files. Like a result, it does not count
/// towards the quota.
#[derive(Clone, Debug)]
pub(crate) struct HeldCheckpoint {
    pub(crate) checkpoint: Checkpoint,
    pub(crate) leases: Arc<[BlobLease]>,
}

/// What a host has to tell a requester about the checkpoints of one run.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunCheckpoints {
    pub(crate) latest: Option<HeldCheckpoint>,
    pub(crate) warning: Option<String>,
    /// Why the run was stopped, if that was before its program had finished.
    pub(crate) stop: Option<Failure>,
}

/// Imports the snapshots of one run.
pub(super) struct Importer {
    blobs: Blobs,
    me: NodeId,
    staging: Staging,
    news: watch::Receiver<SnapshotNews>,
    published: watch::Sender<RunCheckpoints>,
    /// The progress of the checkpoint from which the run has started.
    resumed_ms: u64,
    /// The blob of each staged copy that was imported.
    imported: BTreeMap<u64, BlobLease>,
}

/// Returns the reason for a stop that this host's owner or a restart has caused.
pub(crate) fn stopped_by_host() -> Failure {
    Failure::unavailable("the host has stopped the run")
}

impl HeldCheckpoint {
    /// Leases a checkpoint that was stored before a restart.
    pub(crate) fn reopen(
        blobs: &Blobs,
        me: NodeId,
        checkpoint: Checkpoint,
    ) -> Result<Self, BlobError> {
        let root = blobs
            .keep_result(me, &checkpoint.tree)
            .ok_or(BlobError::Missing(checkpoint.tree.hash))?;
        let listing = blobs.listing(&root)?;
        let files = listing.files().map(|(_, blob)| {
            blobs
                .keep_result(me, &blob)
                .ok_or(BlobError::Missing(blob.hash))
        });
        Ok(Self {
            checkpoint,
            leases: files.chain([Ok(root)]).collect::<Result<_, _>>()?,
        })
    }
}

impl Importer {
    /// Returns the importer, and the handle through which the run sends it snapshots.
    pub(super) fn new(
        services: &Services,
        options: &RunOptions,
    ) -> Result<(Self, Checkpointing), Failure> {
        let staging = services.native.create_staging()?;
        let (sender, news) = watch::channel(SnapshotNews::default());
        let checkpointing = Checkpointing {
            resume: options.resume,
            staging: staging.path().to_owned(),
            news: sender,
        };
        let importer = Self {
            blobs: services.blobs.clone(),
            me: services.me(),
            staging,
            news,
            published: options.checkpoints.clone(),
            resumed_ms: options
                .resume
                .map_or(0, |checkpoint| checkpoint.progress_ms),
            imported: BTreeMap::new(),
        };
        Ok((importer, checkpointing))
    }

    /// Returns once the run has ended, and its last snapshot is published.
    pub(super) async fn run(mut self) {
        while self.news.changed().await.is_ok() {
            self = blocking(move || {
                self.publish_latest();
                self
            })
            .await;
        }
        blocking(move || drop(self)).await;
    }

    fn publish_latest(&mut self) {
        let SnapshotNews { latest, warning } = self.news.borrow_and_update().clone();
        match latest.map(|snapshot| self.import(&snapshot)).transpose() {
            Ok(latest) => {
                _ = self.published.send_replace(RunCheckpoints {
                    latest,
                    warning,
                    stop: None,
                })
            }
            Err(error) => {
                let warning =
                    format!("a checkpoint was skipped, because its host cannot store it: {error}");
                self.published
                    .send_modify(|published| published.warning = Some(warning));
            }
        }
    }

    fn import(&mut self, snapshot: &Snapshot) -> Result<HeldCheckpoint, BlobError> {
        self.staging.prune(snapshot)?;
        let copies = snapshot.copies();
        self.imported.retain(|copy, _| copies.contains(copy));

        let mut entries = BTreeMap::new();
        for (path, (entry, modified_ns)) in &snapshot.entries {
            let entry = match entry {
                &SnapshotEntry::File {
                    copy,
                    is_executable,
                } => TreeEntry::of_file(self.import_copy(copy)?.blob(), is_executable),
                SnapshotEntry::Directory => TreeEntry::Directory,
                SnapshotEntry::Link(target) => TreeEntry::Link(target.clone()),
            };
            entries.insert(path.clone(), (entry, *modified_ns));
        }

        let listing = self.blobs.temp_file();
        fs::write(listing.path(), Tree::with_times(&entries)?.to_bytes())?;
        let root = self.blobs.import_result(self.me, listing.path())?;
        let checkpoint = Checkpoint {
            tree: root.blob(),
            progress_ms: self.resumed_ms.saturating_add(snapshot.ran_ms),
            is_confirmed: snapshot.is_confirmed,
        };
        Ok(HeldCheckpoint {
            checkpoint,
            leases: self.imported.values().cloned().chain([root]).collect(),
        })
    }

    fn import_copy(&mut self, copy: u64) -> Result<BlobLease, BlobError> {
        if let Some(lease) = self.imported.get(&copy) {
            return Ok(lease.clone());
        }
        let file = self.blobs.temp_link(&self.staging.copy(copy))?;
        let lease = self.blobs.import_result(self.me, file.path())?;
        self.imported.insert(copy, lease.clone());
        Ok(lease)
    }
}
