//! Resumable download of one part's output archive.

use std::io::{self, BufReader, Read, Write};

use anyhow::Context as _;
use mesh30k_api::tasks::{PartResult, PartRow};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::Hash;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::output::{self, OutputIndex};

use crate::cmd::task::reconnect::retrying;

/// Maximum number of times in a row that a download is resumed without receiving a byte.
const RESUMES_MAX: usize = 3;
/// Maximum number of unwanted bytes that are read to keep a connection open.
const DRAINED_BYTES_MAX: u64 = 1 << 20;
/// Bytes copied at a time. With the default of 8 KiB, hashing and writing a file take much longer.
const COPIED_BYTES_MAX: u64 = 256 << 10;

/// The bytes of an archive, of which a reader may already have some.
pub(crate) trait ArchiveBytes: Read + Sized {
    fn skip(&mut self, bytes: u64) -> io::Result<()> {
        copy_exact(self, bytes, &mut io::sink())
    }

    /// Skips `bytes` bytes, and returns their hash.
    fn hash_next(&mut self, bytes: u64) -> io::Result<Hash> {
        read_and_hash(self, bytes)
    }
}

impl ArchiveBytes for &[u8] {}

impl ArchiveBytes for tempfile::SpooledTempFile {}

/// Which archive is being read.
enum Identity {
    /// A free result is the one that its row names.
    Known(Hash),
    /// A paid result may have been replaced since its row was read, so all of it is hashed.
    Hashed(Box<blake3::Hasher>),
}

/// A stream of an output archive. If the connection breaks, the stream continues at the same byte.
pub(crate) struct Archive<'a> {
    client: &'a ApiClient,
    task: Hash,
    part: u32,
    body: Box<dyn Read + 'a>,
    /// The position of `body` in the archive.
    offset: u64,
    /// The bytes that the next read must skip first.
    skipped_bytes: u64,
    identity: Identity,
}

impl<'a> Archive<'a> {
    /// Opens the archive of a part that has a result. If the part runs again meanwhile, this waits
    /// for the new result.
    pub(crate) fn open(
        client: &'a ApiClient,
        task: Hash,
        row: &PartRow,
    ) -> Result<Self, ClientError> {
        let part = row.part;
        let body: Box<dyn Read> = match known_archive(row) {
            Some(bytes) => Box::new(io::Cursor::new(bytes)),
            None => loop {
                if let Some(body) = retrying(|| client.peek_output(&task, part))? {
                    break body;
                }
            },
        };
        Ok(Self {
            client,
            task,
            part,
            body,
            offset: 0,
            skipped_bytes: 0,
            identity: match free_result(row) {
                Some(result) => Identity::Known(result.output.hash),
                None => Identity::Hashed(Box::default()),
            },
        })
    }

    /// Reads the start of the archive, up to the first byte of stdout.
    pub(crate) fn read_index(&mut self) -> anyhow::Result<OutputIndex> {
        OutputIndex::read(self)
            .with_context(|| format!("cannot read the result of part {}", self.part))
    }

    /// Copies exactly `bytes` bytes to `writer`.
    pub(crate) fn copy_to(&mut self, bytes: u64, writer: &mut impl Write) -> io::Result<()> {
        copy_exact(self, bytes, writer)
    }

    /// Returns the hash of the whole archive.
    pub(crate) fn finish(mut self) -> io::Result<Hash> {
        if let Identity::Hashed(_) = self.identity {
            io::copy(&mut self, &mut io::sink())?;
        }
        let hash = match &self.identity {
            Identity::Known(hash) => *hash,
            Identity::Hashed(hasher) => Hash(hasher.finalize().into()),
        };
        self.close().map(|()| hash)
    }

    /// Reads the rest if it is small. Only a response that was read to its end leaves the
    /// connection open.
    pub(crate) fn close(self) -> io::Result<()> {
        if self.skipped_bytes > DRAINED_BYTES_MAX {
            return Ok(());
        }
        io::copy(&mut self.take(DRAINED_BYTES_MAX), &mut io::sink()).map(drop)
    }

    /// Asks for the archive again, from `offset`.
    fn resume(&mut self) -> io::Result<()> {
        let client = self.client;
        let hash = match self.identity {
            Identity::Known(hash) => Some(hash),
            Identity::Hashed(_) => None,
        };
        let body = retrying(|| client.peek_output_from(&self.task, self.part, self.offset, hash));
        self.body = body
            .map_err(io::Error::other)?
            .ok_or_else(|| io::Error::other("the node no longer returns the result"))?;
        Ok(())
    }

    fn can_jump(&self, bytes: u64) -> bool {
        bytes > DRAINED_BYTES_MAX && matches!(self.identity, Identity::Known(_))
    }
}

/// Errors have the kind `Other`, so that the caller can tell them from a closed pipe on its own
/// side.
impl Read for Archive<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let skipped_bytes = std::mem::take(&mut self.skipped_bytes);
        if self.can_jump(skipped_bytes) {
            self.offset = self.offset.saturating_add(skipped_bytes);
            self.resume()?;
        } else if skipped_bytes > 0 {
            copy_exact(self, skipped_bytes, &mut io::sink())?;
        }

        let mut result = self.body.read(buffer);
        for _ in 0..RESUMES_MAX {
            if result.is_err() {
                self.resume()?;
                result = self.body.read(buffer);
            }
        }
        let count = result.map_err(io::Error::other)?;
        self.offset += count as u64;
        if let Identity::Hashed(hasher) = &mut self.identity {
            hasher.update(&buffer[..count]);
        }
        Ok(count)
    }
}

/// Large ranges are not downloaded.
impl ArchiveBytes for Archive<'_> {
    fn skip(&mut self, bytes: u64) -> io::Result<()> {
        self.skipped_bytes = self.skipped_bytes.saturating_add(bytes);
        Ok(())
    }

    fn hash_next(&mut self, bytes: u64) -> io::Result<Hash> {
        if !self.can_jump(bytes) {
            return read_and_hash(self, bytes);
        }
        let offset = self.offset.saturating_add(self.skipped_bytes);
        self.skip(bytes)?;
        retrying(|| {
            self.client
                .hash_output(&self.task, self.part, offset, bytes)
        })
        .map_err(io::Error::other)
    }
}

fn read_and_hash(reader: &mut impl Read, bytes: u64) -> io::Result<Hash> {
    let mut hasher = blake3::Hasher::new();
    copy_exact(reader, bytes, &mut hasher)?;
    Ok(Hash(hasher.finalize().into()))
}

/// Returns whether the node no longer has the requested result.
pub(crate) fn is_gone(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(problem) if [404, 409].contains(&problem.status))
}

/// Returns an archive that came with its row, or that of a part that wrote nothing. This saves a
/// request. A paid result may have been replaced since `row` was read, so it is always fetched.
fn known_archive(row: &PartRow) -> Option<Vec<u8>> {
    let result = free_result(row)?;
    let bytes = match &row.archive {
        Some(archive) => archive.clone().into_bytes().ok()?,
        None => output::archive(result.exit.clone(), b"", b""),
    };
    (BlobRef::of(&bytes) == result.output).then_some(bytes)
}

fn free_result(row: &PartRow) -> Option<&PartResult> {
    row.result.as_ref().filter(|result| {
        result
            .run
            .is_none_or(|run| run.cost_uftns.is_zero() && run.payment.is_none())
    })
}

/// Copies exactly `bytes` bytes.
pub(crate) fn copy_exact(
    reader: &mut impl Read,
    bytes: u64,
    writer: &mut impl Write,
) -> io::Result<()> {
    let capacity = bytes.clamp(1, COPIED_BYTES_MAX) as usize;
    let mut reader = BufReader::with_capacity(capacity, reader.take(bytes));
    if io::copy(&mut reader, writer)? < bytes {
        return Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "the output archive is truncated",
        ));
    }
    Ok(())
}
