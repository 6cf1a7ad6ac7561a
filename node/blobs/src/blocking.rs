//! Helpers that keep disk I/O and hashing off the async worker threads.

use mesh30k_runtime::supervise::spawn_blocking;
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::error::BlobError;

/// Runs `work` on the blocking thread pool. It continues if the caller is cancelled.
pub(crate) async fn on_pool<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BlobError> + Send + 'static,
) -> Result<T, BlobError> {
    spawn_blocking("blob-io", work)
        .await
        .map_err(|error| BlobError::Io(error.to_string()))?
}

/// Runs `work` on this thread. An async worker thread first hands its other tasks to another
/// thread.
pub(crate) fn in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}
