//! A blob that is being downloaded.
//!
//! Progress is not recorded separately. A resumed download verifies the blocks on disk, so a crash
//! at any point can lose blocks but cannot leave a wrong one.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;

use bao_tree::ByteRanges;
use mesh30k_types::blob::BlobRef;
use parking_lot::Mutex;

use super::bao::{BLOCK_BYTES, BaoFile, Verified};

/// A resumed download verifies this many bytes at a time, and fetches them again if any are
/// missing.
const SCAN_BYTES: u64 = 16 * BLOCK_BYTES;

/// The open files of a download, and the ranges that they contain.
#[derive(Debug)]
pub(crate) struct Partial {
    file: BaoFile,
    present: Mutex<ByteRanges>,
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
        let file = BaoFile {
            blob,
            content: open(content)?,
            outboard,
        };

        // Encoding a range verifies it, which shows what an earlier attempt has written.
        let written = file.content.metadata()?.len();
        let mut present = ByteRanges::empty();
        for start in (0..written.min(blob.size)).step_by(SCAN_BYTES as usize) {
            let range = start..blob.size.min(start + SCAN_BYTES);
            if file.encode(&range).is_ok() {
                present |= ByteRanges::from(range);
            }
        }

        Ok(Self {
            file,
            present: Mutex::new(present),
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

    pub(crate) fn write(&self, verified: &Verified) -> io::Result<()> {
        self.file.write(verified)?;
        *self.present.lock() |= ByteRanges::from(verified.range.clone());
        Ok(())
    }

    /// Returns a range with its proof, if it has been downloaded.
    pub(crate) fn encode(&self, range: &Range<u64>) -> Option<Vec<u8>> {
        let is_present = self
            .present
            .lock()
            .is_superset(&ByteRanges::from(range.clone()));
        if is_present {
            self.file.encode(range).ok()
        } else {
            None
        }
    }
}
