//! Container images. The client has pulled the layers, so a host needs no registry and never sees a
//! credential.
//!
//! The cache key is the hash of the listing of layers, and the blob store has verified each layer
//! against that listing. No name or digest that a requester claims can therefore select, or
//! replace, another requester's image.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mesh30k_ledger::types::Hash;
use mesh30k_types::failure::Failure;
use mesh30k_types::native::Environment;
use tokio::time::Instant;

use super::cache::PREFIX;
use super::{Environments, Prefix, platform};
use crate::pool::WriteLease;
use crate::protocol::{InputTree, TreeSource, UnpackError};

/// Maximum time for all layers of an image. It allows 20 GiB at 6 MB/s.
pub(super) const UNPACK_TIMEOUT: Duration = Duration::from_secs(3_600);

impl Environments {
    /// Replaces the hour that all layers of an image may take to unpack.
    #[must_use]
    pub fn with_unpack_timeout(self, unpack_timeout: Duration) -> Self {
        Self {
            unpack_timeout,
            ..self
        }
    }

    pub(super) async fn check_image(&self, image: &Environment) -> Result<(), Failure> {
        self.runner.check_namespaces("--image").await?;
        let platform = platform();
        if image.platform != platform {
            return Err(Failure::declined(format!(
                "the image is for {:?}, but this machine is {platform}; select another build with \
                 --platform",
                image.platform
            )));
        }
        Ok(())
    }

    /// Returns the root directory of an image, and unpacks it first if necessary. `trees` provides
    /// its layers.
    ///
    /// Concurrent callers share one build, which ends when the last one drops its future.
    ///
    /// # Errors
    /// Returns `Invalid` for a malformed or unsafe layer, and otherwise fails like
    /// [`Self::prepare`].
    pub async fn unpack(&self, image: &Environment, trees: TreeSource) -> Result<Prefix, Failure> {
        self.check_image(image).await?;
        let listing = image.lock.hash;
        // Use a separate hash domain, so that a lock file with the same bytes gets another cache
        // entry.
        let key = Hash::derive("mesh30k image v1", &[listing.as_bytes()]);
        let this = self.clone();
        let build = move |dir: PathBuf, lease: WriteLease| async move {
            // `trees` keeps the layers in the blob store, so it must live until the end.
            let read = tokio::task::spawn_blocking(move || (trees(&listing, None), trees));
            let (layers, _trees) = read.await.map_err(io::Error::other)?;
            this.unpack_layers(&layers?, &dir.join(PREFIX), lease).await
        };
        self.cache.get_or_build(key, build).await
    }

    async fn unpack_layers(
        &self,
        layers: &InputTree,
        root: &Path,
        lease: WriteLease,
    ) -> Result<(), Failure> {
        let blobs: Vec<_> = layers.listing.files().map(|(_, blob)| blob).collect();
        if blobs.is_empty() {
            return Err(Failure::invalid("the image has no layers"));
        }

        let deadline = Instant::now() + self.unpack_timeout;
        // Files that a later layer deletes count too, so the quota also bounds the work.
        let mut left_bytes = self.cache.quota_bytes();
        for (number, blob) in (1..).zip(&blobs) {
            let in_layer = |failure: Failure| {
                failure.context(format!("layer {number} of {} of the image", blobs.len()))
            };
            let path = layers
                .files
                .get(&blob.hash)
                .ok_or_else(|| in_layer(Failure::internal("its blob is missing")))?;

            let timeout = deadline.saturating_duration_since(Instant::now());
            match self
                .runner
                .unpack_layer(root, path, left_bytes, timeout, lease.clone())
                .await
                .map_err(in_layer)?
            {
                Ok(used_bytes) => left_bytes = left_bytes.saturating_sub(used_bytes),
                Err(UnpackError::TooLarge) => {
                    return Err(Failure::declined(format!(
                        "the unpacked image is larger than native.environments_mib, which is {}; \
                         use a smaller image, or raise that setting on the host",
                        self.cache.quota_bytes() >> 20
                    )));
                }
                Err(UnpackError::Other(failure)) => return Err(in_layer(failure)),
            }
        }
        Ok(())
    }
}
