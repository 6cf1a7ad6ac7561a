//! Streams a file from Hugging Face into the blob store, without a temporary copy.

use std::io::{self, Read};
use std::thread;

use anyhow::{Result, anyhow, ensure};
use mesh30k_backoff::Backoff;
use mesh30k_client::ApiClient;
use mesh30k_types::blob::BlobRef;
use sha2::{Digest as _, Sha256};

use super::hub::{Hub, HubFile};
use crate::output::note;
use crate::units::size;

/// Maximum number of consecutive requests that deliver nothing.
const ATTEMPTS_MAX: u32 = 6;
/// Delay before each request but the first.
const RETRY_BACKOFF: Backoff = Backoff::from_millis(1_000, 5_000);
/// Progress is printed after each tenth of the file, but at most once for this many bytes.
const PROGRESS_BYTES_MIN: u64 = 64 << 20;

/// A reader that resumes after a broken connection. It fails instead of ending if the checksum is wrong, so the node
/// never stores a damaged file.
pub(super) struct Download<'a> {
    hub: &'a Hub,
    file: &'a HubFile,
    body: ureq::BodyReader<'static>,
    done_bytes: u64,
    hasher: Sha256,
    /// Kept here because the upload would report it as a failure of the node.
    failure: Option<anyhow::Error>,
}

impl<'a> Download<'a> {
    pub(super) fn store(hub: &'a Hub, file: &'a HubFile, node: &ApiClient) -> Result<BlobRef> {
        let body = hub.get(&file.url, 0)?.into_body().into_reader();
        note(format_args!("Downloading {} ({}).", file.source, size(file.bytes)));
        let mut download = Self { hub, file, body, done_bytes: 0, hasher: Sha256::new(), failure: None };
        let stored = node.put_blob_stream(&mut download);
        download.failure.map_or_else(|| Ok(stored?), Err)
    }

    fn next(&mut self, buffer: &mut [u8]) -> Result<usize> {
        let HubFile { source, bytes, sha256, .. } = self.file;
        let left = usize::try_from(bytes.saturating_sub(self.done_bytes)).unwrap_or(usize::MAX);
        if left == 0 {
            let found = hex::encode(self.hasher.clone().finalize());
            ensure!(found == *sha256, "{source} has the SHA-256 checksum {found} instead of {sha256}; try again");
            return Ok(0);
        }
        let length = buffer.len().min(left);
        let count = self.read_with_retries(&mut buffer[..length])?;
        self.hasher.update(&buffer[..count]);
        let before = self.done_bytes;
        let step = (bytes / 10).max(PROGRESS_BYTES_MIN);
        self.done_bytes += count as u64;
        if before / step < self.done_bytes / step {
            note(format_args!("  {} of {}", size(self.done_bytes), size(*bytes)));
        }
        Ok(count)
    }

    fn read_with_retries(&mut self, buffer: &mut [u8]) -> Result<usize> {
        let mut failure = anyhow!("the server sent no data");
        for attempt in 0..ATTEMPTS_MAX {
            if let Ok(count @ 1..) = self.body.read(buffer) {
                return Ok(count);
            }
            if let Some(earlier) = attempt.checked_sub(1) {
                thread::sleep(RETRY_BACKOFF.delay(earlier));
            }
            match self.hub.get(&self.file.url, self.done_bytes) {
                Ok(rest) if rest.status() == 206 || self.done_bytes == 0 => self.body = rest.into_body().into_reader(),
                Ok(_) => failure = anyhow!("the server cannot resume a download"),
                Err(error) => failure = error,
            }
        }
        let done = size(self.done_bytes);
        let total = size(self.file.bytes);
        Err(failure.context(format!("the download stopped at {done} of {total}; try again")))
    }
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        self.next(buffer).map_err(|error| {
            self.failure = Some(error);
            io::Error::other("the download failed")
        })
    }
}
