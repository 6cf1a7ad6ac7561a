//! The paths at which a model server on this machine can read a stored model.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use mesh30k_client::ApiClient;
use mesh30k_files::Access;
use mesh30k_types::blob::BlobRef;

use super::stored::StoredModel;
use crate::content::hash_file;
use crate::files::create_with;
use crate::output::note;
use crate::session::Session;

/// The files of a model, for llama.cpp.
pub(super) struct LocalFiles {
    /// The first part. Any other parts are beside it, under the names that llama.cpp expects.
    pub(super) model: PathBuf,
    pub(super) projector: Option<PathBuf>,
}

impl LocalFiles {
    /// Finds the files of a model that [`StoredModel::fetch`] has pinned.
    ///
    /// They stay in the node's store, and the parts of a split model get links in the user's cache. If this user cannot
    /// read the store, the files are copied to the cache.
    pub(super) fn of(session: &Session, node: &ApiClient, model: &StoredModel) -> Result<Self> {
        let files = model.files(node)?;
        let is_split = files.parts.len() > 1;
        let store =
            session.local_node().zip(node.status()?.node).map(|(dir, me)| dir.path().join(format!("blobs/{me}")));
        let paths = files.named().try_map(|(name, blob)| {
            let cached = || anyhow::Ok(cache_folder(&format!("models/{}", model.blob.hash))?.join(name));
            let stored = store.as_ref().map(|store| store.join(format!("{}-{}", blob.hash, blob.size)));
            match stored.filter(|path| fs::File::open(path).is_ok()) {
                Some(stored) if is_split => link(&stored, cached()?),
                Some(stored) => Ok(stored),
                None => copy(node, **blob, cached()?),
            }
        })?;
        let first = paths.parts.into_iter().next().context("the model has no file")?;
        Ok(Self { model: first, projector: paths.projector })
    }
}

/// Creates a directory in the user's cache, and returns its path.
pub(super) fn cache_folder(name: &str) -> Result<PathBuf> {
    let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let cache = cache.or_else(|| Some(env::home_dir()?.join(".cache")));
    let folder = cache.context("there is no directory for the model's files; set HOME")?.join("mesh30k").join(name);
    fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    Ok(folder)
}

/// The link is symbolic, so that removing the blob frees its space.
fn link(stored: &Path, path: PathBuf) -> Result<PathBuf> {
    let target = std::path::absolute(stored)?;
    let is_linked = || fs::read_link(&path).is_ok_and(|found| found == target);
    if !is_linked() {
        drop(fs::remove_file(&path));
        // Another process may create the same link at the same time.
        if let Err(error) = symlink(&target, &path) {
            ensure!(is_linked(), "cannot create the link {}: {error}", path.display());
        }
    }
    Ok(path)
}

fn copy(node: &ApiClient, blob: BlobRef, path: PathBuf) -> Result<PathBuf> {
    if hash_file(&path).ok() != Some(blob.hash) {
        note(format_args!("The node's files are not readable here; copying the model to {}.", path.display()));
        drop(fs::remove_file(&path));
        let writing = || format!("writing {}", path.display());
        create_with(&path, Access::Shared, |out| node.read_blob(blob, out)?.with_context(writing))?;
    }
    Ok(path)
}
