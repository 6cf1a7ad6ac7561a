//! Shares the files of a model, and lists them under its name or as a candidate for it.

use anyhow::{Context as _, Result, bail};
use mesh30k_api::blobs::BlobPin;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::features::market::{Content, Item, Listing, ListingTerms};
use mesh30k_ledger::operation::{Operation, Publish};
use mesh30k_ledger::types::{Hash, Uftns};
use mesh30k_models::files::{ModelListing, Stage};
use mesh30k_models_core::calls::candidate_name;
use mesh30k_types::blob::BlobRef;

use super::provenance::Provenance;
use super::stored;
use crate::cmd::node::blob::add_once;
use crate::exit::UsageError;
use crate::output::note;
use crate::session::{NODE_KEY, Session};

/// A model whose files are on the node.
pub(super) struct Publication {
    pub(super) name: String,
    /// The only file, or the directory of the files.
    pub(super) blob: BlobRef,
    pub(super) is_directory: bool,
    /// The listing's description.
    pub(super) about: String,
    pub(super) provenance: Provenance,
}

impl Publication {
    /// Returns the id of the listing. A candidate keeps it when it gets the model's name.
    pub(super) fn listing_id(&self, session: &Session) -> Result<Hash> {
        Ok(item_of(self.blob).listing_id(&session.sender(NODE_KEY)?.0))
    }

    /// Returns this account's listing of the files, if it has added them before.
    pub(super) fn existing_listing(
        &self,
        session: &Session,
        node: &ApiClient,
    ) -> Result<Option<Listing>> {
        match node.listing(&self.listing_id(session)?.to_string(), None) {
            Ok(row) => Ok(Some(row.record)),
            Err(ClientError::Refused(problem)) if problem.status == 404 => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Publishes the files under the model's name. `holder` is the listing that has the name now;
    /// the ledger closes it.
    pub(super) fn publish(
        &self,
        session: &Session,
        node: &ApiClient,
        holder: Option<&ModelListing>,
    ) -> Result<ModelListing> {
        let previous = match holder {
            Some(holder) if holder.blob == self.blob => holder.previous(),
            Some(holder) => Some(holder.listing),
            None => None,
        };
        self.list(session, node, &Stage::Current { previous })
    }

    /// Creates or updates the listing of the files.
    pub(super) fn list(
        &self,
        session: &Session,
        node: &ApiClient,
        stage: &Stage,
    ) -> Result<ModelListing> {
        let id = self.listing_id(session)?;
        let title = match stage {
            Stage::Current { .. } => self.name.clone(),
            Stage::Candidate { .. } => candidate_name(id),
        };

        // An account has one listing for each file, so a second name would silently end the first.
        if let Some(earlier) = stored::by_id(node, &id.to_string())
            && !earlier.is_candidate()
            && earlier.name != title
        {
            bail!(UsageError(format!(
                "this file is already the model {0}; use that name, or first run \
                 `mesh30k model remove {0}`",
                earlier.name
            )));
        }

        let provenance = match self.existing_listing(session, node)? {
            Some(listing) => self.provenance.for_existing(&listing)?,
            None => self.provenance.clone(),
        };
        let about = stage.describe(&self.about);
        let op = listing_operation(node, self.blob, &title, about, provenance)?;
        session.refuse_if_rejected(NODE_KEY, &op)?;
        self.pin(node, id, || {
            if let Some(outcome) = session.submit(NODE_KEY, op)?.and_then(|row| row.outcome) {
                note(outcome);
            }
            Ok(())
        })?;
        stored::by_id(node, &id.to_string()).context("the listing changed; try again")
    }

    /// Pins and shares the files for the listing `id`, and calls `open` to publish that listing.
    /// The node deletes the files when the listing closes, unless the owner had pinned them.
    pub(super) fn pin(
        &self,
        node: &ApiClient,
        id: Hash,
        open: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let hash = self.blob.hash.to_string();
        let earlier = node.blob(&hash)?.pin;
        let is_pinned_by_owner = earlier
            .as_ref()
            .is_some_and(|pin| pin.until_unlisted.is_none());
        let mut pin = BlobPin {
            name: self.name.clone(),
            is_directory: self.is_directory,
            is_public: true,
            // Do not tie the pin to the listing yet. The listing is still closed if the model was
            // removed earlier.
            until_unlisted: None,
            ..earlier.unwrap_or_default()
        };
        add_once(&mut pin.listings, id);
        node.pin_blob(&hash, &pin)?;

        let opened = open();
        // Tie the pin to the listing even if `open` failed. Otherwise it would look like the
        // owner's own pin, and never expire.
        if !is_pinned_by_owner {
            node.pin_blob(
                &hash,
                &BlobPin {
                    until_unlisted: Some(id),
                    ..pin
                },
            )?;
        }
        opened
    }
}

/// Returns the operation that lists a file for free.
pub(super) fn listing_operation(
    node: &ApiClient,
    blob: BlobRef,
    title: &str,
    about: String,
    provenance: Provenance,
) -> Result<Operation> {
    let here = node
        .status()?
        .node
        .context("the node is not registered yet; see `mesh30k doctor not-ready`")?;
    Ok(Operation::Publish(Publish {
        item: item_of(blob),
        terms: ListingTerms {
            title: title.to_owned(),
            about,
            price: Uftns::ZERO,
            stock: 0,
            royalty_ppm: provenance.royalty_ppm.unwrap_or(0),
            node: Some(here),
        },
        parents: provenance.parents,
    }))
}

const fn item_of(blob: BlobRef) -> Item {
    Item::Model(Content {
        hash: blob.hash,
        size: blob.size,
    })
}
