//! Resumable download of one part's output archive.

use std::io::{self, Read, Write};

use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::Hash;

use super::reconnect::retrying;

/// Maximum number of times in a row that a download is resumed without receiving a byte.
const RESUMES_MAX: usize = 3;

/// A stream of an output archive. If the connection breaks, the stream continues at the same byte.
pub(super) struct Archive<'a> {
    client: &'a ApiClient,
    task: Hash,
    part: u32,
    body: Box<dyn Read + 'a>,
    offset: u64,
    last_byte: u8,
    hasher: blake3::Hasher,
}

impl<'a> Archive<'a> {
    /// Opens the archive. Returns `None` if the part still has no result after one long poll.
    pub(super) fn open(client: &'a ApiClient, task: Hash, part: u32) -> Result<Option<Self>, ClientError> {
        let body = retrying(|| client.part_output(&task, part))?;
        Ok(body.map(|body| Self { client, task, part, body, offset: 0, last_byte: 0, hasher: blake3::Hasher::new() }))
    }

    /// Copies exactly `bytes` bytes to `writer`.
    pub(super) fn copy_to(&mut self, bytes: u64, writer: &mut impl Write) -> io::Result<()> {
        copy_exact(self, bytes, writer)
    }

    /// Returns whether the last byte read was a newline.
    pub(super) const fn is_after_newline(&self) -> bool {
        self.last_byte == b'\n'
    }

    /// Returns the hash of the bytes read so far.
    pub(super) fn hash(&self) -> Hash {
        Hash(self.hasher.finalize().into())
    }

    fn resume(&mut self) -> io::Result<()> {
        let client = self.client;
        let body = retrying(|| client.part_output(&self.task, self.part)).map_err(io::Error::other)?;
        let mut body = body.ok_or_else(|| io::Error::other("the node no longer returns the result"))?;
        copy_exact(&mut body, self.offset, &mut io::sink()).map_err(io::Error::other)?;
        self.body = body;
        Ok(())
    }
}

/// Errors have the kind `Other`, so that the caller can tell them from a closed pipe on its own side.
impl Read for Archive<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut result = self.body.read(buffer);
        for _ in 0..RESUMES_MAX {
            if result.is_err() {
                self.resume()?;
                result = self.body.read(buffer);
            }
        }
        let count = result.map_err(io::Error::other)?;
        self.offset += count as u64;
        self.hasher.update(&buffer[..count]);
        self.last_byte = buffer[..count].last().copied().unwrap_or(self.last_byte);
        Ok(count)
    }
}

fn copy_exact(reader: &mut impl Read, bytes: u64, writer: &mut impl Write) -> io::Result<()> {
    if io::copy(&mut reader.take(bytes), writer)? < bytes {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the output archive is truncated"));
    }
    Ok(())
}
