//! Stores the parts of `--split`. The input is read once, and a batch of parts is uploaded while the
//! next one is read.

use std::io::{self, BufRead, BufReader, Read};
use std::panic::resume_unwind;
use std::sync::mpsc::sync_channel;
use std::thread;

use anyhow::{Result, bail};
use mesh30k_api::tasks::PARTS_MAX;
use mesh30k_client::ClientError;
use mesh30k_ledger::types::Hash;
use mesh30k_tasks::split::{Format, Splitter};
use mesh30k_types::blob::BlobRef;

/// A batch ends at this size, and two batches are in memory. It holds one part of the default size
/// for each of the client's concurrent uploads.
const BATCH_BYTES: usize = 24 << 20;

/// The result of [`store`].
pub(super) struct Stored {
    pub(super) parts: Vec<BlobRef>,
    /// The name of the whole input, which is not stored.
    pub(super) whole: BlobRef,
}

/// Hashes what it reads.
struct Hashing<'a, R> {
    reader: R,
    hasher: &'a mut blake3::Hasher,
}

impl<R: Read> Read for Hashing<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.reader.read(buffer)?;
        self.hasher.update(&buffer[..bytes]);
        Ok(bytes)
    }
}

/// Splits `reader`, and calls `upload` for each batch of parts.
pub(super) fn store(
    reader: impl Read,
    format: Format,
    part_bytes: u64,
    upload: impl Fn(&[Vec<u8>]) -> Result<Vec<BlobRef>, ClientError> + Send,
) -> Result<Stored> {
    let mut hasher = blake3::Hasher::new();
    let reader = BufReader::new(Hashing {
        reader,
        hasher: &mut hasher,
    });
    let parts = store_parts(Splitter::new(reader, format, part_bytes), upload)?;

    let whole = BlobRef {
        hash: Hash(*hasher.finalize().as_bytes()),
        size: hasher.count(),
    };
    Ok(Stored { parts, whole })
}

fn store_parts(
    mut splitter: Splitter<impl BufRead>,
    upload: impl Fn(&[Vec<u8>]) -> Result<Vec<BlobRef>, ClientError> + Send,
) -> Result<Vec<BlobRef>> {
    thread::scope(|scope| {
        let (sender, batches) = sync_channel::<Vec<Vec<u8>>>(0);
        // Fresh memory is slow, so the buffers return to the reader.
        let (recycler, uploaded) = sync_channel(2);
        let uploader = scope.spawn(move || {
            let mut blobs = Vec::new();
            for batch in batches {
                blobs.extend(upload(&batch)?);
                drop(recycler.try_send(batch));
            }
            Ok::<_, ClientError>(blobs)
        });

        let mut room = PARTS_MAX;
        loop {
            let buffers = uploaded.try_recv().unwrap_or_default();
            let batch = read_batch(&mut splitter, buffers, room)?;
            room -= batch.len();
            // If the uploader has failed, it returns the reason.
            if batch.is_empty() || sender.send(batch).is_err() {
                break;
            }
        }

        // Closing the channel ends the uploader.
        drop(sender);
        let blobs = uploader.join().unwrap_or_else(|panic| resume_unwind(panic));
        Ok(blobs?)
    })
}

/// Reads at most `room` parts into `buffers`, or into new ones. Returns none at the end of the input.
fn read_batch(
    splitter: &mut Splitter<impl BufRead>,
    mut buffers: Vec<Vec<u8>>,
    room: usize,
) -> Result<Vec<Vec<u8>>> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while bytes < BATCH_BYTES
        && let Some(part) = splitter.next_part_in(buffers.pop().unwrap_or_default())?
    {
        if batch.len() == room {
            bail!(
                "the input has more than {PARTS_MAX} parts, which is the limit of a task; raise \
                 --part-size"
            );
        }
        bytes += part.len();
        batch.push(part);
    }
    Ok(batch)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// Splits lines into parts of one line. Also returns the number of uploads.
    fn stored(input: &[u8]) -> Result<(Stored, usize)> {
        let uploads = AtomicUsize::new(0);
        let stored = store(input, Format::Lines, 1, |batch| {
            uploads.fetch_add(1, Ordering::Relaxed);
            Ok(batch.iter().map(|part| BlobRef::of(part)).collect())
        });
        Ok((stored?, uploads.into_inner()))
    }

    #[test]
    fn parts_keep_their_order_and_content_across_batches() {
        // The third batch has one short line, in a buffer that has held a long one.
        let lines: Vec<Vec<u8>> = (b'a'..)
            .zip([BATCH_BYTES / 2; 4].into_iter().chain([1]))
            .map(|(letter, bytes)| [&vec![letter; bytes][..], b"\n"].concat())
            .collect();
        let input = lines.concat();

        let (stored, uploads) = stored(&input).unwrap();
        let expected: Vec<_> = lines.iter().map(|line| BlobRef::of(line)).collect();
        assert_eq!((stored.parts, uploads), (expected, 3));
        assert_eq!(stored.whole, BlobRef::of(&input));
    }

    #[test]
    fn small_parts_share_an_upload_up_to_the_limit_of_a_task() {
        let (empty, _) = stored(b"").unwrap();
        assert_eq!(empty.parts, [BlobRef::of(b"")]);

        let (most, uploads) = stored(&b"a\n".repeat(PARTS_MAX)).unwrap();
        assert_eq!((most.parts.len(), uploads), (PARTS_MAX, 1));
        let error = stored(&b"a\n".repeat(PARTS_MAX + 1)).err().unwrap();
        assert!(error.to_string().starts_with("the input has more than"));
    }
}
