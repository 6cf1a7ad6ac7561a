//! Model files on the market and on the node, as a client sees them.

use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mesh30k_api::blobs::FetchProgress;
use mesh30k_api::market::ListingsQuery;
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::{AccountId, Hash, NetworkKind};
use mesh30k_models::files::{FileSet, LISTING_BYTES_MAX, ModelListing, check_quota};
use mesh30k_types::blob::BlobRef;

use crate::exit::{RefusedError, UsageError};
use crate::output::note;
use crate::progress::Progress;
use crate::session::{NODE_KEY, Session};

/// Interval between polls of a fetch's progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the best rated models, at most 500, whose name or description contains all `words`.
/// Candidates are left out.
pub(super) fn search(
    node: &ApiClient,
    words: &str,
    seller: Option<AccountId>,
) -> Result<Vec<ModelListing>> {
    let query = ListingsQuery {
        words: words.to_owned(),
        kind: Some("model".into()),
        seller,
        ..ListingsQuery::default()
    };
    let page = node.call(routes::LISTINGS.query(&query))?;
    if page.matches > page.rows.len() {
        note(format_args!(
            "Only {} of {} matching model files were read.",
            page.rows.len(),
            page.matches
        ));
    }
    Ok(page
        .rows
        .iter()
        .filter_map(|row| ModelListing::of(row.id, &row.record))
        .filter(|model| !model.is_candidate())
        .collect())
}

/// Like [`search`], for the models that the node trusts. On a public network, anyone can claim any
/// name.
pub(super) fn trusted(
    session: &Session,
    node: &ApiClient,
    words: &str,
) -> Result<Vec<ModelListing>> {
    let seller = match node.status()?.kind {
        NetworkKind::Private => None,
        NetworkKind::Public => Some(session.sender(NODE_KEY)?.0),
    };
    search(node, words, seller)
}

/// Returns the model that `name` stands for on this node.
pub(in crate::cmd) fn named(
    session: &Session,
    node: &ApiClient,
    name: &str,
) -> Result<Option<ModelListing>> {
    Ok(trusted(session, node, name)?
        .into_iter()
        .find(|model| model.name == name))
}

/// Like [`search`], for the models whose publisher has left the mesh. Nobody serves them, but their
/// files are still stored.
pub(super) fn orphans(node: &ApiClient, words: &str) -> Result<Vec<ModelListing>> {
    let query = ListingsQuery {
        words: words.to_owned(),
        kind: Some("model".into()),
        all: true,
        ..ListingsQuery::default()
    };
    let rows = node
        .call(routes::LISTINGS.query(&query))?
        .rows
        .into_iter()
        .filter(|row| row.available == 0);
    Ok(rows
        .filter_map(|row| ModelListing::of(row.id, &row.record))
        .collect())
}

/// Returns the model of a listing, by its id. Returns `None` if there is no such model.
pub(super) fn by_id(node: &ApiClient, id: &str) -> Option<ModelListing> {
    let row = node.listing(id, None).ok()?;
    ModelListing::of(row.id, &row.record)
}

pub(super) fn unknown(name: &str) -> UsageError {
    UsageError(format!(
        "the mesh has no model file named {name}; see `mesh30k model list`, or add one with \
         `mesh30k model add`"
    ))
}

/// Returns the files of a model whose root is on the node.
pub(super) fn files(node: &ApiClient, model: &ModelListing) -> Result<FileSet<BlobRef>> {
    let root = model.blob;
    if !model.is_directory {
        return Ok(FileSet {
            parts: vec![root],
            projector: None,
        });
    }
    let invalid = || {
        format!(
            "blob {} is not a directory that `mesh30k model add` has made",
            root.hash.short()
        )
    };
    ensure!(root.size <= LISTING_BYTES_MAX, invalid());
    let mut listing = Vec::new();
    node.read_blob(root, &mut listing)??;
    FileSet::of_directory(&listing).with_context(invalid)
}

/// Runs `fetch`, and shows how much of the blob `hash` has arrived meanwhile.
pub(super) fn with_progress<T>(
    node: &ApiClient,
    hash: Hash,
    size_bytes: u64,
    fetch: impl FnOnce() -> T,
) -> T {
    let mut progress = Progress::of_bytes(0, size_bytes);
    thread::scope(|scope| {
        let (_fetching, ended) = sync_channel::<()>(0);
        scope.spawn(move || {
            while ended.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // Ignore errors here. If the node fails, `fetch` reports it.
                if let Ok(FetchProgress { received_bytes }) =
                    node.call(routes::FETCH_PROGRESS.at(&hash))
                {
                    progress.show(received_bytes);
                }
            }
        });
        fetch()
    })
}

/// Fails before a long transfer if the node's quota has no room for `size_bytes` more.
pub(super) fn check_room(node: &ApiClient, what: &str, size_bytes: u64) -> Result<()> {
    let list = node.blobs(false)?;
    let kept_bytes = list
        .blobs
        .iter()
        .fold(0_u64, |sum, row| sum.saturating_add(row.total_bytes));
    let checked = check_quota(
        what,
        kept_bytes.saturating_add(size_bytes),
        kept_bytes,
        list.quota_bytes,
    );
    Ok(checked.map_err(|failure| RefusedError(failure.to_string()))?)
}
