//! The projects that this host has run before: applies edits to their listings, and rights, freezes
//! and the quota to their kept files.

use mesh30k_blobs::{BlobError, BlobLease, Blobs};
use mesh30k_ledger::types::NodeId;
use mesh30k_tasks_core::users::person::Person;
use mesh30k_tasks_core::users::right::Refusal;
use mesh30k_tasks_wire::TreeEdit;

use super::{Access, Executor};

impl Executor {
    /// Stores the listings that `edits` give. Where that fails, the run fetches the listing.
    pub(crate) async fn apply_edits(&self, owner: NodeId, edits: Vec<TreeEdit>) -> Vec<BlobLease> {
        let mut listings = Vec::new();
        for edit in edits {
            let blobs = self.services.blobs.clone();
            let bytes = edit.base.size;
            match self
                .listings
                .reads
                .read(owner, bytes, move || apply(&blobs, owner, edit))
                .await
            {
                Ok(listing) => listings.push(listing),
                Err(error) => tracing::debug!(%error, "cannot apply the edit of a listing"),
            }
        }
        listings
    }

    /// Deletes the kept files that may not stay, and all of those that the node `unwanted` has sent.
    pub(crate) fn trim_projects(&self, unwanted: Option<NodeId>) {
        // They get only what the caches of jobs leave of their quota, so they are evicted first.
        let quota_bytes = self.services.caches.spare_bytes();
        self.services
            .native
            .trim_projects(quota_bytes, |(node, token)| {
                unwanted != Some(node) && self.may_keep_files(Person { node, token })
            });
    }

    fn may_keep_files(&self, person: Person) -> bool {
        let access = Access::Native {
            needs_network: false,
            data: Vec::new(),
        };
        let is_withdrawn = matches!(
            self.check_right(person, &access),
            Err(Refusal::Withdrawn(_))
        );
        !is_withdrawn && !self.has_revoked_token(person) && !self.is_frozen()
    }

    /// A node knows only its own tokens.
    fn has_revoked_token(&self, person: Person) -> bool {
        let tokens = &self.services.tokens;
        person.node == self.services.me()
            && person
                .token
                .is_some_and(|name| tokens.rows().iter().all(|row| row.name != name))
    }
}

fn apply(blobs: &Blobs, owner: NodeId, edit: TreeEdit) -> Result<BlobLease, BlobError> {
    let base = blobs
        .get(owner, &edit.base)
        .ok_or(BlobError::Missing(edit.base.hash))?;
    let listing = edit.apply(&blobs.listing(&base)?)?;
    blobs.put(owner, &listing.to_bytes())
}
