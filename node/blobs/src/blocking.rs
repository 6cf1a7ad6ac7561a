//! Helpers that keep disk I/O and hashing off the async worker threads.

pub(crate) use mesh30k_runtime::disk::in_place;
use mesh30k_runtime::supervise::spawn_blocking;

use crate::error::BlobError;

/// Runs `work` on the blocking thread pool. It continues if the caller is cancelled.
pub(crate) async fn on_pool<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BlobError> + Send + 'static,
) -> Result<T, BlobError> {
    spawn_blocking("blob-io", work)
        .await
        .map_err(|error| BlobError::Io(error.to_string()))?
}
