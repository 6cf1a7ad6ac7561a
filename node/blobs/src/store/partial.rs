//! A blob that is being downloaded.
//!
//! Progress is not recorded separately. A resumed download verifies the blocks on disk, so a crash
//! at any point can lose blocks but cannot leave a wrong one.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bao_tree::ByteRanges;
use mesh30k_types::blob::BlobRef;
use parking_lot::Mutex;

use super::merkle::{BLOCK_BYTES, Verified, encoded_bytes};
use super::outboard::BlobFiles;

/// A resumed download verifies this many bytes at a time, and fetches them again if any are
/// missing.
const SCAN_BYTES: u64 = 16 * BLOCK_BYTES;

/// The open files of a download, and the ranges that they contain.
#[derive(Debug)]
pub(crate) struct Partial {
    files: BlobFiles,
    /// The outboard has all inner nodes above these ranges.
    present: Mutex<ByteRanges>,
    /// Held while writing. The kernel also admits one writer to a file, but the others spin there.
    writer: Mutex<()>,
}

impl Partial {
    /// Creates the files, or opens and verifies those of an earlier attempt.
    pub(super) fn open(blob: BlobRef, content: &Path, outboard: &Path) -> io::Result<Self> {
        let open = |path| {
            File::options()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .open(path)
        };
        let outboard = if blob.size > BLOCK_BYTES {
            Some(open(outboard)?)
        } else {
            None
        };
        let files = BlobFiles {
            blob,
            content: open(content)?,
            outboard,
        };

        // Verifying each range shows what an earlier attempt has written.
        let written = files.content.metadata()?.len();
        let mut present = ByteRanges::empty();
        let mut encoded = Vec::new();
        for start in (0..written.min(blob.size)).step_by(SCAN_BYTES as usize) {
            let range = start..blob.size.min(start + SCAN_BYTES);
            encoded.resize(encoded_bytes(blob.size, &range), 0);
            if files.encode(&range, true, &mut encoded).is_ok() {
                present |= ByteRanges::from(range);
            }
        }

        Ok(Self {
            files,
            present: Mutex::new(present),
            writer: Mutex::new(()),
        })
    }

    pub(crate) fn present(&self) -> ByteRanges {
        self.present.lock().clone()
    }

    pub(crate) fn present_bytes(&self) -> u64 {
        let present = self.present();
        let (ranges, _) = present.boundaries().as_chunks::<2>();
        ranges.iter().map(|[start, end]| end - start).sum()
    }

    /// Returns the number of bytes before the first gap.
    pub(crate) fn available(&self) -> u64 {
        match self.present.lock().boundaries() {
            [0, end, ..] => *end,
            _ => 0,
        }
    }

    pub(crate) fn contains(&self, range: &Range<u64>) -> bool {
        self.present
            .lock()
            .is_superset(&ByteRanges::from(range.clone()))
    }

    /// Returns the number of separate ranges that are present.
    pub(crate) fn fragments(&self) -> usize {
        self.present.lock().boundaries().len() / 2
    }

    pub(crate) fn write(&self, verified: &Verified<'_>) -> io::Result<()> {
        // Most upper nodes have been written with an earlier range.
        let mut nodes = verified.nodes.clone();
        let present = self.present.lock();
        nodes.retain(|(subtree, _)| present.is_disjoint(&ByteRanges::from(subtree.bytes())));
        drop(present);

        let writer = self.writer.lock();
        self.files.write_nodes(&nodes)?;
        self.files
            .content
            .write_all_at(verified.content, verified.range.start)?;
        drop(writer);

        *self.present.lock() |= ByteRanges::from(verified.range.clone());
        Ok(())
    }

    /// Like [`Store::encode`](super::Store::encode). Fails if the range has not been downloaded.
    pub(crate) fn encode(
        &self,
        range: &Range<u64>,
        verify: bool,
        encoded: &mut [u8],
    ) -> io::Result<()> {
        if !self.contains(range) {
            return Err(ErrorKind::NotFound.into());
        }
        self.files.encode(range, verify, encoded)
    }
}
