//! Fetches a model's files into the blob store, and deletes them once their listing is closed.
//!
//! A pin made here names its listing. The owner's own pins name none, and are never removed here. A
//! model's previous file is kept after a replacement, to allow a rollback.

use std::sync::Arc;

use mesh30k_blobs::{BlobError, BlobInfo, PinSettings};
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::Hash;
use mesh30k_tasks::{Services, blocking};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;

use super::{Catalog, FileSet, LISTING_BYTES_MAX, ModelListing};

/// How far the owner trusts a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// The owner made the listing, or chose it by its id. The listing may name a private blob.
    Chosen,
    /// Another member made the listing. It may name only a public blob, because knowing a hash must
    /// not grant access.
    Member,
}

/// Which of the models' previous files a node keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeepPrevious {
    All,
    /// Only those that this node has added, because it may have the last copy.
    Own,
}

/// Fetches the files unless this node has them, and pins them.
pub(crate) async fn fetch(
    services: &Arc<Services>,
    catalog: &Catalog,
    model: &ModelListing,
    trust: Trust,
) -> Result<(), Failure> {
    let hash = model.blob.hash.to_string();
    let stored = find(services, model).await;
    let is_foreign = check_access(services, model, stored.as_ref(), trust)?;

    let mut is_public = false;
    if !stored.is_some_and(|info| info.is_complete && info.replica_for.is_none()) {
        // If space is short, delete previous files that other nodes added, and check again.
        if check_room_to_fetch(services, model).await.is_err() {
            Box::pin(delete_unlisted(services, catalog, KeepPrevious::Own)).await?;
            check_room_to_fetch(services, model).await?;
        }

        tracing::info!(
            model = model.name,
            bytes = model.size_bytes,
            "fetching a model"
        );
        // Anyone can list the hash of a private blob, so this node passes on only what the seller
        // has published.
        let fetched = match services.blobs.obtain_public(&hash, Some(model.node)).await {
            Ok(info) => {
                is_public = true;
                Ok(info)
            }
            Err(
                error @ (BlobError::Full { .. }
                | BlobError::DiskFull
                | BlobError::DiskTooSmall { .. }),
            ) => Err(error),
            Err(error) => {
                tracing::debug!(model = model.name, %error, "cannot fetch a model from its seller");
                fetch_from_any_node(services, model, trust).await
            }
        };
        let info = fetched.map_err(|error| {
            Failure::failed(format!(
                "cannot fetch {} from node {}: {error}",
                model.name, model.node
            ))
        })?;

        // A directory that came without its files may also name private blobs.
        if model.is_directory && !info.is_directory {
            return Err(Failure::failed(format!(
                "listing {} came without its files",
                model.listing.short()
            )));
        }
    }

    // The node finds a blob by its hash alone. Its size and its kind are the seller's claims.
    let stored = find(services, model).await;
    let stored =
        stored.filter(|info| info.blob == model.blob && info.is_directory == model.is_directory);
    let Some(stored) = stored else {
        return Err(Failure::failed(format!(
            "listing {} misstates the size or the kind of its blob",
            model.listing.short()
        )));
    };
    if stored.pin.is_some() {
        return Ok(());
    }

    // Other models may have been pinned during the transfer.
    if let Err(full) = check_room_to_fetch(services, model).await {
        if is_foreign {
            // An unpinned copy would later look like a private blob, and be refused.
            if let Err(error) = services.blobs.remove(&hash).await {
                tracing::debug!(blob = hash, %error, "cannot remove a model that does not fit");
            }
        }
        return Err(full);
    }

    let services = Arc::clone(services);
    let model = model.clone();
    blocking(move || {
        files(&services, &model)?;
        let pin = PinSettings {
            name: model.name,
            is_directory: model.is_directory,
            is_public,
            until_unlisted: is_foreign.then_some(model.listing),
            ..PinSettings::default()
        };
        services
            .blobs
            .pin(&hash, pin)
            .map(drop)
            .map_err(|error| Failure::failed(error.to_string()))
    })
    .await
}

/// Returns whether the model's files are pinned here, and the listing may name them.
pub(crate) async fn is_stored(
    services: &Arc<Services>,
    model: &ModelListing,
    trust: Trust,
) -> bool {
    let stored = find(services, model)
        .await
        .filter(|info| info.pin.is_some() && info.is_complete);
    stored.is_some_and(|info| check_access(services, model, Some(&info), trust).is_ok())
}

/// Returns the files of a model that this node has. Blocks.
pub(super) fn files(
    services: &Services,
    model: &ModelListing,
) -> Result<FileSet<BlobRef>, Failure> {
    let id = model.listing.short();
    let files = if model.is_directory {
        let root = Some(&model.blob).filter(|root| root.size <= LISTING_BYTES_MAX);
        let listing = root.and_then(|root| services.blobs.get(services.me(), root));
        let listing = listing
            .map(|lease| std::fs::read(lease.path()))
            .transpose()?;
        let invalid = || {
            Failure::failed(format!(
                "listing {id} is not a directory that `mesh30k model add` has made"
            ))
        };
        listing
            .as_deref()
            .and_then(FileSet::of_directory)
            .ok_or_else(invalid)?
    } else {
        FileSet {
            parts: vec![model.blob],
            projector: None,
        }
    };

    let claimed = model.size_bytes;
    match files.size_bytes() {
        actual if actual == claimed => Ok(files),
        actual => Err(Failure::failed(format!(
            "listing {id} claims {claimed} bytes, but has {actual}"
        ))),
    }
}

async fn find(services: &Services, model: &ModelListing) -> Option<BlobInfo> {
    let blobs = services.blobs.clone();
    let hash = model.blob.hash.to_string();
    // With a whole hash, the only error is that the node lacks the blob.
    blocking(move || blobs.find(&hash).ok()).await
}

/// Fails if the listing names a blob that this node holds privately. Returns whether the files come
/// from another node, or from a replica that the seller has stored here.
fn check_access(
    services: &Services,
    model: &ModelListing,
    stored: Option<&BlobInfo>,
    trust: Trust,
) -> Result<bool, Failure> {
    let Some(BlobInfo {
        pin, replica_for, ..
    }) = stored
    else {
        return Ok(true);
    };
    if replica_for
        .and_then(|owner| services.node(owner))
        .is_some_and(|owner| owner.account == model.seller)
    {
        return Ok(true);
    }

    let is_shared = pin
        .as_ref()
        .is_some_and(|pin| pin.is_public || pin.until_unlisted.is_some());
    if is_shared || trust == Trust::Chosen {
        return Ok(false);
    }
    Err(Failure::forbidden(format!(
        "listing {} names a blob that is not public on the serving node; to serve it anyway, that \
         node's owner can give this id to `mesh30k model serve`",
        model.listing.short()
    )))
}

async fn fetch_from_any_node(
    services: &Services,
    model: &ModelListing,
    trust: Trust,
) -> Result<BlobInfo, BlobError> {
    let hash = model.blob.hash.to_string();
    match trust {
        Trust::Member => services.blobs.obtain_public(&hash, None).await,
        Trust::Chosen => match services.blobs.obtain(&hash, Some(model.node)).await {
            Ok(info) => Ok(info),
            Err(_) => services.blobs.obtain(&hash, None).await,
        },
    }
}

async fn check_room_to_fetch(services: &Services, model: &ModelListing) -> Result<(), Failure> {
    let blobs = services.blobs.clone();
    let stored_blobs = blocking(move || blobs.list(0)).await;
    let kept_bytes = stored_blobs
        .iter()
        .fold(0_u64, |sum, info| sum.saturating_add(info.total_bytes));
    let (_, quota_bytes) = services.blobs.usage();
    let needed_bytes = quota_to_fetch(kept_bytes, model.size_bytes);
    check_quota(
        &format!("fetching {}", model.name),
        needed_bytes,
        kept_bytes,
        quota_bytes,
    )
}

/// Returns the quota that a node needs to fetch a model beside the blobs that it keeps, in bytes.
const fn quota_to_fetch(kept_bytes: u64, size_bytes: u64) -> u64 {
    let pinned_bytes = kept_bytes.saturating_add(size_bytes);
    // Any member can cause a fetch, and a pin is never evicted. So a quarter of the quota stays
    // free for jobs.
    pinned_bytes.saturating_add(pinned_bytes / 3)
}

/// Checks before a long transfer that a node's blob quota has `needed_bytes`, of which it already
/// uses `kept_bytes`.
///
/// # Errors
/// Fails with a sentence that starts with `what`, and names the quota that it needs.
pub fn check_quota(
    what: &str,
    needed_bytes: u64,
    kept_bytes: u64,
    quota_bytes: u64,
) -> Result<(), Failure> {
    // The node also counts its index of each blob, which has 1/256 of the blob's size.
    let needed_mib = needed_bytes
        .saturating_add(needed_bytes / 256)
        .div_ceil(1 << 20);
    let quota_mib = quota_bytes >> 20;
    if needed_mib <= quota_mib {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "{what} needs a blob quota of {needed_mib} MiB, but the node has {quota_mib} MiB, of which \
         {} MiB are in use; raise blobs.quota_mib, or free space with `mesh30k model remove` or \
         `mesh30k node blob remove`",
        kept_bytes >> 20
    )))
}

/// Returns whether the listing `id` is closed, or is that of an expired candidate.
fn is_closed(services: &Services, id: Hash) -> Result<bool, StateError> {
    services.ledger.reader().read(|state| {
        // A listing that is missing may be in a block that this node does not have yet.
        let Some(record) = query::listing(state, &id)? else {
            return Ok(false);
        };
        let now = query::tip(state)?.time;
        let is_expired = ModelListing::of(id, &record).is_some_and(|model| model.is_expired(now));
        Ok(!record.is_open || is_expired)
    })
}

/// Deletes the partial, unpinned files of an interrupted [`fetch`], if the model has since been
/// removed or replaced.
pub(crate) async fn discard_download(
    services: &Services,
    catalog: &Catalog,
    model: &ModelListing,
) -> Result<(), Failure> {
    if !is_closed(services, model.listing)? || catalog.current()?.has_file(model.blob.hash) {
        return Ok(());
    }
    services
        .blobs
        .discard_download(model.blob)
        .await
        .map_err(|error| Failure::failed(error.to_string()))
}

/// Deletes the files of removed and replaced models, and of rejected candidates.
pub(crate) async fn delete_unlisted(
    services: &Services,
    catalog: &Catalog,
    keep: KeepPrevious,
) -> Result<(), Failure> {
    for (blob, pin) in services.blobs.pins() {
        let Some(id) = pin.until_unlisted else {
            continue;
        };
        if !is_closed(services, id)? {
            continue;
        }

        // One snapshot answers both questions, because a rollback swaps the two files.
        let listed = catalog.current()?;
        let is_kept = listed.previous.iter().any(|file| {
            file.blob.hash == blob.hash
                && (keep == KeepPrevious::All || file.seller == services.account())
        });
        if is_kept || listed.has_file(blob.hash) {
            continue;
        }

        let hash = blob.hash.to_string();
        let outcome = match services.blobs.remove(&hash).await {
            // Another node may be downloading it. Restore the pin, so that the next cleanup
            // retries.
            Err(BlobError::InUse(_)) => {
                let blobs = services.blobs.clone();
                blocking(move || blobs.pin(&hash, pin).map(drop)).await
            }
            removed => removed.map(|_| {
                tracing::info!(
                    blob = hash,
                    "deleted the file of a model that is no longer listed"
                )
            }),
        };
        if let Err(error) = outcome {
            tracing::warn!(rate_limited = true, %error, "cannot delete the file of a removed model");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_quota_takes_an_8b_model_but_small_models_cannot_fill_it() {
        let fits = |kept_bytes, size_bytes| {
            check_quota("", quota_to_fetch(kept_bytes, size_bytes), 0, 10 << 30).is_ok()
        };
        assert!(fits(2 << 30, 5_030_000_000));
        assert!(fits(7 << 30, 1 << 20));
        assert!(!fits((10 << 30) / 4 * 3, 1 << 20));
    }
}
