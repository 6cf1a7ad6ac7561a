//! Sends a small edit of a project with the order, which saves its host two round trips or more.
//!
//! The requester remembers which listings it has last sent to each host. If the host no longer has
//! them, it fetches what it lacks as usual.

use std::collections::BTreeSet;
use std::fs;

use hashlink::LruCache;
use mesh30k_blobs::{BlobError, Blobs};
use mesh30k_ledger::types::NodeId;
use mesh30k_tasks_core::order::{INLINE_BYTES_MAX, Work};
use mesh30k_tasks_core::spec::Program;
use mesh30k_tasks_wire::{EDITED_BYTES_MAX, INLINE_INPUTS_MAX, TreeEdit};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::native::Outputs;
use parking_lot::Mutex;

use crate::requester::shared_task::SharedTask;

/// Maximum number of pairs of a host and a project that are remembered.
const REMEMBERED_MAX: usize = 1_024;

/// A host, and the path of a project on the submitter's machine.
type Destination = (NodeId, Option<String>);

/// The listings of the shared mounts that each host has last got of each project.
pub(crate) struct SentProjects(Mutex<LruCache<Destination, Vec<BlobRef>>>);

impl Default for SentProjects {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(REMEMBERED_MAX)))
    }
}

impl SentProjects {
    /// Returns whether `program` runs in a project of which `host` has got some version.
    pub(crate) fn has(&self, host: NodeId, program: &Program) -> bool {
        match program {
            Program::Native(native) if native.outputs == Outputs::Project => {
                let destination = (host, native.working_dir.clone());
                self.0.lock().contains_key(&destination)
            }
            _ => false,
        }
    }
}

/// What an order carries so that its host need not fetch it.
#[derive(Default)]
pub(super) struct Inline {
    pub(super) inputs: Vec<Vec<u8>>,
    pub(super) edits: Vec<TreeEdit>,
    bytes: u64,
}

impl SharedTask {
    /// Returns the part's small `inputs`, and as much as fits beside them of what has changed in its
    /// project since `host` last got that.
    pub(super) async fn with_edits(
        &self,
        inputs: Vec<Vec<u8>>,
        work: &Work,
        host: NodeId,
    ) -> Inline {
        let mut inline = Inline {
            bytes: inputs.iter().map(|input| input.len() as u64).sum(),
            inputs,
            edits: Vec::new(),
        };
        let pairs = self.changed_listings(work, host);
        if pairs.is_empty() {
            return inline;
        }

        let blobs = self.context.services.blobs.clone();
        let me = self.context.services.me();
        let bytes = pairs.iter().map(|(old, new)| old.size + new.size).sum();
        let add = move || {
            for (old, new) in pairs {
                if let Err(error) = inline.add_edit(&blobs, me, old, new) {
                    tracing::debug!(%error, "cannot compare a listing with its last version");
                }
            }
            inline
        };
        self.context.executor.read_task_listings(bytes, add).await
    }

    /// Records that `host` gets the project of `work`. Returns the old and the new listing of each
    /// changed mount.
    fn changed_listings(&self, work: &Work, host: NodeId) -> Vec<(BlobRef, BlobRef)> {
        let job = match work {
            Work::Native(job) if job.outputs == Outputs::Project => job,
            _ => return Vec::new(),
        };
        let submission = self.task.submission();
        let shared = submission.spec.program.mounts();
        let listings = Vec::from_iter(shared.iter().map(|mount| mount.tree));
        let destination = (host, job.working_dir.clone());
        let previous = self
            .context
            .sent_projects
            .0
            .lock()
            .insert(destination, listings.clone());

        let mut left_bytes = EDITED_BYTES_MAX;
        let mut pairs = Vec::new();
        for (old, new) in previous.into_iter().flatten().zip(listings) {
            if old != new
                && let Some(left) = left_bytes.checked_sub(old.size.max(new.size))
            {
                left_bytes = left;
                pairs.push((old, new));
            }
        }
        pairs
    }
}

impl Inline {
    /// Adds the edit between two listings, and then its new files, as far as they fit. Blocks.
    fn add_edit(
        &mut self,
        blobs: &Blobs,
        me: NodeId,
        old: BlobRef,
        new: BlobRef,
    ) -> Result<(), BlobError> {
        let lease = |blob: BlobRef| blobs.get(me, &blob).ok_or(BlobError::Missing(blob.hash));
        let old_listing = blobs.listing(&lease(old)?)?;
        let edit = TreeEdit::between(old, &old_listing, &blobs.listing(&lease(new)?)?);
        if !self.reserve(edit.encoded_bytes() as u64) {
            return Ok(());
        }

        // The host has the content of a file that was only renamed or touched.
        let entries = edit.changes.iter().filter_map(|(_, entry)| entry.as_ref());
        let mut files = BTreeSet::from_iter(entries.filter_map(|(entry, _)| entry.content()));
        for (_, file) in old_listing.files() {
            files.remove(&file);
        }
        self.edits.push(edit);

        for file in files {
            if self.inputs.len() < INLINE_INPUTS_MAX && self.reserve(file.size) {
                self.inputs.push(fs::read(lease(file)?.path())?);
            }
        }
        Ok(())
    }

    const fn reserve(&mut self, bytes: u64) -> bool {
        let fits = self.bytes.saturating_add(bytes) <= INLINE_BYTES_MAX;
        if fits {
            self.bytes += bytes;
        }
        fits
    }
}
