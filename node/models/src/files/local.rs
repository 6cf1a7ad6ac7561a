//! The paths at which a model server on this machine can read a stored model.

use std::fs::File;
use std::os::unix::fs::symlink;
use std::path::{self, PathBuf};

use mesh30k_tasks::Services;
use mesh30k_types::failure::Failure;
use tempfile::TempDir;

use super::{Header, ModelListing, store};

/// The files of a model, for llama.cpp.
#[derive(Default)]
pub(crate) struct LocalFiles {
    /// The first part. Any other parts are beside it, under the names that llama.cpp expects.
    pub(crate) model: PathBuf,
    pub(crate) projector: Option<PathBuf>,
    pub(crate) projector_bytes: u64,
    /// The size of all files.
    pub(crate) size_bytes: u64,
    /// The header of the first part, with the tensors of all parts.
    pub(crate) header: Header,
    /// The real paths of all parts and the projector in the blob store.
    pub(crate) blobs: Vec<PathBuf>,
    /// The symbolic links of a split model. They are removed when this value is dropped.
    pub(crate) _links: Option<TempDir>,
}

impl LocalFiles {
    /// Finds the files of a model that [`store::fetch`] has pinned. Blocks, and hashes them at
    /// their first use.
    pub(crate) fn of(services: &Services, model: &ModelListing) -> Result<Self, Failure> {
        let files = store::files(services, model)?;
        let links = (files.parts.len() > 1)
            .then(|| TempDir::with_prefix("mesh30k-model-"))
            .transpose()?;

        let mut blobs = Vec::new();
        let paths = files.named().try_map(|(name, blob)| {
            let lease = services.blobs.get(services.me(), blob).ok_or_else(|| {
                Failure::failed(
                    "its file on the host was damaged; the next request fetches it again",
                )
            })?;
            // The server has another working directory.
            let stored = path::absolute(lease.path())?;
            blobs.push(stored.clone());

            let Some(links) = &links else {
                return Ok::<_, Failure>(stored);
            };
            let link = links.path().join(name);
            symlink(stored, &link)?;
            Ok(link)
        })?;

        let mut headers = Vec::new();
        for (path, blob) in paths.parts.iter().zip(&files.parts) {
            let header = Header::read(File::open(path)?, blob.size);
            headers
                .push(header.map_err(|reason| {
                    Failure::failed(format!("its file is unusable: {reason}"))
                })?);
        }
        let mut headers = headers.into_iter();
        let mut header = headers.next().unwrap_or_default();
        for part in headers {
            header.add_part(&part);
        }

        Ok(Self {
            model: paths.parts.into_iter().next().unwrap_or_default(),
            projector: paths.projector,
            projector_bytes: files.projector.map_or(0, |blob| blob.size),
            size_bytes: model.size_bytes,
            header,
            blobs,
            _links: links,
        })
    }
}
