//! `event broadcast --file`: stores a shared context in the node, from which hosts fetch it.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use mesh30k_agents_core::contexts::{PIN_PREFIX, check_size};
use mesh30k_api::blobs::BlobPin;
use mesh30k_api::events::Recipient;
use mesh30k_arrival_core::event::ContextRef;
use mesh30k_client::ApiClient;
use mesh30k_client::blobs::{LocalEntry, LocalTree};
use mesh30k_ledger::types::Hash;
use mesh30k_runtime::clock::wall_ms;
use mesh30k_types::blob::{BlobRef, Tree, TreeEntry};

use crate::output::note;
use crate::sending::SendArgs;
use crate::session::Session;
use crate::units::size;

/// Number of contexts per set of recipients that stay pinned, for rollbacks and for hosts that
/// catch up.
const PINNED_MAX: usize = 5;
/// Suffix of the pin series for contexts to which no agent is known to have switched. A separate
/// series keeps failed attempts from evicting the contexts that were in use.
const ATTEMPT_SUFFIX: &str = "/attempt";
/// Maximum length of the recipients in a pin's name.
const LABEL_CHARS_MAX: usize = 200;

/// Uploads and pins the file or directory at `path`. A path that does not exist may be the hash of
/// an earlier context.
pub(super) fn store(
    session: &Session,
    path: &Path,
    sending: &SendArgs,
    to: &[Recipient],
) -> Result<ContextRef> {
    let owner = session.client()?.as_owner()?;
    let status = owner.status()?;
    let source = status
        .node
        .context("the node is not registered yet; see `mesh30k doctor not-ready`")?;

    let hash = path
        .to_str()
        .filter(|text| text.len() >= 4 && text.bytes().all(|digit| digit.is_ascii_hexdigit()));
    let files = match (path.metadata(), hash) {
        (Ok(_), _) => upload(&owner, path, sending)?,
        (Err(error), Some(hash)) if error.kind() == ErrorKind::NotFound => {
            load_context(&owner, hash)?
        }
        (Err(error), _) => {
            return Err(error).with_context(|| format!("cannot read {}", path.display()));
        }
    };

    let bytes = check_size(&files)?;
    let tree = owner.put_blob_bytes(&files.to_bytes())?;
    pin(
        &owner,
        tree.hash,
        &format!("{}{ATTEMPT_SUFFIX}", series_for(to)),
    )?;

    let short = tree.hash.short();
    note(format_args!(
        "context {short} has {}; to return to it later, use --file {short}",
        size(bytes)
    ));
    Ok(ContextRef {
        tree,
        source,
        bytes,
    })
}

/// Pins a stored context as the current one. Call this after an agent has switched to it.
pub(super) fn pin_as_current(
    session: &Session,
    context: &ContextRef,
    to: &[Recipient],
) -> Result<()> {
    pin(
        &session.client()?.as_owner()?,
        context.tree.hash,
        &series_for(to),
    )
}

fn upload(owner: &ApiClient, path: &Path, sending: &SendArgs) -> Result<Tree> {
    let local = list(path, sending)?;

    // The limits depend only on sizes, so check them before anything is hashed or uploaded.
    let sized = local.iter().map(|(name, entry)| {
        let LocalEntry::File(file) = entry else {
            return Ok((name.clone(), TreeEntry::Directory));
        };
        let metadata = file
            .metadata()
            .with_context(|| format!("cannot read {}", file.display()))?;
        Ok((
            name.clone(),
            TreeEntry::File(BlobRef {
                hash: Hash::ZERO,
                size: metadata.len(),
            }),
        ))
    });
    check_size(&Tree::new(sized.collect::<Result<_>>()?)?)?;

    Ok(Tree::new(owner.put_blob_files(&local)?)?)
}

/// Lists a directory. A single file becomes a directory that contains it.
fn list(path: &Path, sending: &SendArgs) -> Result<LocalTree> {
    if path.is_dir() {
        return sending.list_blob(path);
    }

    let name = match path.file_name().and_then(|name| name.to_str()) {
        Some(name) if path.is_file() => name,
        _ => bail!(
            "cannot send {}: name a directory, or a regular file whose name is UTF-8",
            path.display()
        ),
    };
    Ok([(name.to_owned(), LocalEntry::File(path.to_owned()))].into())
}

/// Loads the listing of a context that this node has sent before.
fn load_context(owner: &ApiClient, hash: &str) -> Result<Tree> {
    let row = owner
        .blob(hash)
        .with_context(|| format!("{hash} is not a file, or a context that this node has sent"))?;
    ensure!(
        row.is_directory,
        "blob {hash} is not a context; `mesh30k node blob list` shows the earlier contexts"
    );
    ensure!(
        row.is_complete,
        "this node no longer has all files of context {hash}; send its directory again"
    );
    let mut listing = Vec::new();
    owner.read_blob(row.blob, &mut listing)??;
    Ok(Tree::from_bytes(&listing)?)
}

fn series_for(to: &[Recipient]) -> String {
    let recipients =
        Vec::from_iter(BTreeSet::from_iter(to.iter().map(Recipient::to_string))).join(",");
    format!("{PIN_PREFIX}{recipients:.LABEL_CHARS_MAX$}")
}

/// Returns the series of a pin, whose name is `SERIES/TIME`.
fn series_of(name: &str) -> &str {
    name.rsplit_once('/').map_or(name, |(series, _)| series)
}

/// Pins a context, and unpins the oldest ones of the same series. The names of their pins sort by
/// time.
fn pin(owner: &ApiClient, hash: Hash, series: &str) -> Result<()> {
    let existing = owner.blob(&hash.to_string())?.pin;
    ensure!(
        existing
            .as_ref()
            .is_none_or(|pin| pin.name.starts_with(PIN_PREFIX)),
        "these files are pinned for another purpose; run `mesh30k node blob unpin {}` first",
        hash.short()
    );

    let was_used = existing
        .as_ref()
        .is_some_and(|pin| !series_of(&pin.name).ends_with(ATTEMPT_SUFFIX));
    if was_used && series.ends_with(ATTEMPT_SUFFIX) {
        return Ok(());
    }

    let pins = owner
        .blobs(false)?
        .blobs
        .into_iter()
        .filter_map(|row| Some((row.pin?.name, row.blob.hash)));
    let older: BTreeSet<_> = pins
        .filter(|(name, other)| series_of(name) == series && *other != hash)
        .collect();

    // The new name must sort last, even if the clock was ahead when an earlier name was made.
    let newest_ms = older
        .last()
        .and_then(|(name, _)| name.rsplit_once('/')?.1.parse::<u64>().ok());
    let at_ms = wall_ms().max(newest_ms.map_or(0, |newest_ms| newest_ms.saturating_add(1)));
    let name = format!("{series}/{at_ms:013}");
    owner.pin_blob(
        &hash.to_string(),
        &BlobPin {
            name,
            is_directory: true,
            ..existing.unwrap_or_default()
        },
    )?;

    for (_, oldest) in older.iter().rev().skip(PINNED_MAX - 1) {
        owner.unpin_blob(&oldest.to_string())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn context_is_whole_or_needs_a_decision() {
        let dir = tempfile::tempdir().unwrap();
        let listed = || list(dir.path(), &SendArgs::default());
        std::fs::write(dir.path().join(".zarray"), "{}").unwrap();
        assert!(listed().unwrap().keys().eq([".zarray"]));

        std::fs::write(dir.path().join("server.key"), "secret").unwrap();
        assert!(listed().unwrap_err().to_string().contains("server.key"));
    }
}
