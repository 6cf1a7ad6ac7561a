//! Resumable download of one part's output archive.

use std::io::{self, Read, Write};

use anyhow::Context as _;
use mesh30k_api::tasks::PartRow;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::Hash;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::output::{self, OutputIndex};

use crate::cmd::task::reconnect::retrying;

/// Maximum number of times in a row that a download is resumed without receiving a byte.
const RESUMES_MAX: usize = 3;
/// Maximum number of unwanted bytes that are read to keep a connection open.
const DRAINED_BYTES_MAX: u64 = 1 << 20;

/// A stream of an output archive. If the connection breaks, the stream continues at the same byte.
pub(crate) struct Archive<'a> {
    client: &'a ApiClient,
    task: Hash,
    part: u32,
    body: Box<dyn Read + 'a>,
    offset: u64,
    hasher: blake3::Hasher,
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
            hasher: blake3::Hasher::new(),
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

    /// Reads the rest, and returns the hash of the whole archive.
    pub(crate) fn finish(mut self) -> io::Result<Hash> {
        io::copy(&mut self, &mut io::sink())?;
        Ok(Hash(self.hasher.finalize().into()))
    }

    /// Reads the rest if it is small. Only a response that was read to its end leaves the
    /// connection open.
    pub(crate) fn close(self) -> io::Result<()> {
        io::copy(&mut self.take(DRAINED_BYTES_MAX), &mut io::sink()).map(drop)
    }

    fn resume(&mut self) -> io::Result<()> {
        let client = self.client;
        let body =
            retrying(|| client.peek_output(&self.task, self.part)).map_err(io::Error::other)?;
        let mut body =
            body.ok_or_else(|| io::Error::other("the node no longer returns the result"))?;
        copy_exact(&mut body, self.offset, &mut io::sink()).map_err(io::Error::other)?;
        self.body = body;
        Ok(())
    }
}

/// Errors have the kind `Other`, so that the caller can tell them from a closed pipe on its own
/// side.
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
        Ok(count)
    }
}

/// Returns whether the node no longer has the requested result.
pub(crate) fn is_gone(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(problem) if [404, 409].contains(&problem.status))
}

/// Returns an archive that came with its row, or that of a part that wrote nothing. This saves a
/// request. A paid result may have been replaced since `row` was read, so it is always fetched.
fn known_archive(row: &PartRow) -> Option<Vec<u8>> {
    let result = row.result.as_ref().filter(|result| {
        result
            .run
            .is_none_or(|run| run.cost_uftns.is_zero() && run.payment.is_none())
    })?;
    let bytes = match &row.archive {
        Some(archive) => archive.clone().into_bytes().ok()?,
        None => output::archive(result.exit.clone(), b"", b""),
    };
    (BlobRef::of(&bytes) == result.output).then_some(bytes)
}

/// Copies exactly `bytes` bytes.
pub(crate) fn copy_exact(
    reader: &mut impl Read,
    bytes: u64,
    writer: &mut impl Write,
) -> io::Result<()> {
    if io::copy(&mut reader.take(bytes), writer)? < bytes {
        return Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "the output archive is truncated",
        ));
    }
    Ok(())
}
