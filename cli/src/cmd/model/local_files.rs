//! The paths at which a model server on this machine can read a stored model.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use mesh30k_client::ApiClient;
use tempfile::TempDir;

use super::stored::StoredModel;

/// The files of a model, for llama.cpp.
pub(super) struct LocalFiles {
    /// The first part. Any other parts are beside it, under the names that llama.cpp expects.
    pub(super) model: PathBuf,
    pub(super) projector: Option<PathBuf>,
    /// The files in the store that these paths, and those of the other parts, lead to.
    pub(super) blobs: Vec<PathBuf>,
    /// The node's data directory, of which a server may read only `blobs`.
    pub(super) data_dir: PathBuf,
    /// The symbolic links of a split model. They are removed when this value is dropped.
    pub(super) _links: Option<TempDir>,
}

impl LocalFiles {
    /// Finds the files of a model that [`StoredModel::fetch`] has pinned. They stay in the store below `data_dir`.
    pub(super) fn of(data_dir: &Path, node: &ApiClient, model: &StoredModel) -> Result<Self> {
        let files = model.files(node)?;
        let me = node.status()?.node.context("the node has not joined yet")?;
        let store = data_dir.join(format!("blobs/{me}"));
        let links = (files.parts.len() > 1).then(|| TempDir::with_prefix("mesh30k-model-")).transpose();
        let links = links.context("cannot create a directory for the links to the model's parts")?;
        let mut blobs = Vec::new();
        let paths = files.named().try_map(|(name, blob)| {
            let stored = store.join(format!("{}-{}", blob.hash, blob.size));
            blobs.push(stored.clone());
            let Some(links) = &links else { return Ok(stored) };
            let link = links.path().join(name);
            symlink(stored, &link).with_context(|| format!("cannot create the link {}", link.display()))?;
            Ok(link)
        })?;
        let first = paths.parts.into_iter().next().context("the model has no file")?;
        Ok(Self { model: first, projector: paths.projector, blobs, data_dir: data_dir.to_owned(), _links: links })
    }
}
