//! Paging of large snapshot manifests. The chunk list is untrusted, so the receiver limits its
//! length.

use mesh30k_consensus::finality::snapshot::{
    MAX_CHUNK_BYTES, MAX_CHUNKS, Pair, manifest_bytes_max,
};
use mesh30k_ledger::types::Height;
use mesh30k_platform::hardware::SystemFiles;

use super::snapshot_sync::SnapshotSyncError;
use crate::wire::{GetManifestFrom, ManifestPart};

/// Maximum number of manifest bytes per response.
const PART_BYTES: usize = 512 * 1_024;
/// Number of chunks that any machine may hold, provided that they fit in half of its memory. Also
/// the limit if the memory size is unknown.
const CHUNKS_BASE: usize = 4_096;
/// Downloaded chunks stay in memory until the state is rebuilt. Beyond [`CHUNKS_BASE`], they may
/// use at most `1 / MEMORY_PART` of the machine's memory.
const MEMORY_PART: usize = 4;
/// Memory for the chunks of a private mesh's snapshot that no operator offers, in MiB.
const UNTRUSTED_MIB_MAX: usize = 256;
/// The memory that a decoded pair needs besides its contents: two vectors and the allocator's
/// overhead.
const PAIR_OVERHEAD_BYTES: usize = 96;

/// Returns the maximum number of snapshot chunks that fit in this machine's memory budget.
pub(crate) fn chunks_max() -> usize {
    match mesh30k_platform::machine::memory_kib() {
        Ok(machine_kib) => {
            let cgroup_bytes = SystemFiles::open()
                .ok()
                .and_then(|files| files.memory_limit_bytes());
            chunks_for(
                cgroup_bytes.map_or(machine_kib, |bytes| machine_kib.min(bytes >> 10)) as usize,
            )
        }
        Err(error) => {
            tracing::warn!(%error, "the memory size is unknown, so a snapshot may have at most \
                {CHUNKS_BASE} chunks");
            CHUNKS_BASE
        }
    }
}

fn chunks_for(memory_kib: usize) -> usize {
    let chunks = memory_kib / (MAX_CHUNK_BYTES >> 10);
    (chunks / MEMORY_PART).clamp(CHUNKS_BASE.min(chunks / 2), MAX_CHUNKS)
}

/// Returns the memory that decoded `pairs` use. For small pairs, it is several times their encoded
/// size.
pub(crate) fn memory_of(pairs: &[Pair]) -> usize {
    pairs
        .iter()
        .map(|(key, value)| key.len() + value.len() + PAIR_OVERHEAD_BYTES)
        .sum()
}

/// Fails if the chunks of one download may not use `bytes` of memory.
pub(crate) fn check_memory(
    bytes: usize,
    is_trusted: bool,
    chunks_max: usize,
) -> Result<(), SnapshotSyncError> {
    if !is_trusted && bytes > UNTRUSTED_MIB_MAX << 20 {
        return Err(SnapshotSyncError::TooLargeWithoutOperator {
            mib_max: UNTRUSTED_MIB_MAX,
        });
    }
    if bytes.div_ceil(MAX_CHUNK_BYTES) > chunks_max {
        return Err(SnapshotSyncError::TooLarge { chunks_max });
    }
    Ok(())
}

/// Builds the response for one page of an encoded manifest, starting at `offset`.
pub(crate) fn cut(height: Height, manifest: &[u8], offset: usize) -> Option<ManifestPart> {
    let rest = manifest.get(offset..)?;
    Some(ManifestPart {
        height,
        bytes: rest.get(..PART_BYTES).unwrap_or(rest).to_vec(),
        is_last: rest.len() <= PART_BYTES,
    })
}

/// Appends a response to the bytes received so far. Returns the next request, or `None` if the
/// manifest is complete.
pub(crate) fn join(
    received: &mut Vec<u8>,
    answer: Option<ManifestPart>,
    chunks_max: usize,
) -> Result<Option<GetManifestFrom>, SnapshotSyncError> {
    let ManifestPart {
        height,
        bytes,
        is_last,
    } = answer
        .filter(|part| !part.bytes.is_empty())
        .ok_or(SnapshotSyncError::None)?;
    if received.len().saturating_add(bytes.len()) > manifest_bytes_max(chunks_max) {
        return Err(SnapshotSyncError::TooLarge { chunks_max });
    }
    received.extend(bytes);
    let offset = u32::try_from(received.len()).unwrap_or(u32::MAX);
    Ok((!is_last).then_some(GetManifestFrom { height, offset }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of responses needed to transfer a manifest of this size.
    fn answers(bytes: usize, chunks_max: usize) -> Result<usize, SnapshotSyncError> {
        let manifest: Vec<u8> = (0..251).cycle().take(bytes).collect();
        let mut came = Vec::new();
        let mut from = 0;
        let mut answers = 1;
        while let Some(GetManifestFrom { offset, .. }) =
            join(&mut came, cut(Height(7), &manifest, from), chunks_max)?
        {
            from = offset as usize;
            answers += 1;
        }
        assert!(came == manifest, "other bytes came");
        Ok(answers)
    }

    #[test]
    fn manifest_is_reassembled_within_size_limit() {
        for (bytes, parts) in [
            (1, 1),
            (PART_BYTES, 1),
            (PART_BYTES + 1, 2),
            (3 * PART_BYTES, 3),
        ] {
            assert_eq!(answers(bytes, MAX_CHUNKS).unwrap(), parts, "{bytes} bytes");
        }
        assert!(matches!(
            answers(3 * PART_BYTES, CHUNKS_BASE),
            Err(SnapshotSyncError::TooLarge { .. })
        ));
        assert_eq!(cut(Height(7), &[0], 2), None);
    }

    #[test]
    fn download_is_limited_by_the_memory_of_its_decoded_pairs() {
        // The smallest distinct pairs take 12 bytes each in a chunk.
        let pairs: Vec<Pair> = vec![(vec![0; 4], Vec::new()); MAX_CHUNK_BYTES / 12];
        let check = |chunks: usize, is_trusted| {
            check_memory(chunks * memory_of(&pairs), is_trusted, CHUNKS_BASE)
        };
        assert!(check(16, false).is_ok());
        assert!(matches!(
            check(64, false),
            Err(SnapshotSyncError::TooLargeWithoutOperator { .. })
        ));
        assert!(check(64, true).is_ok());
        assert!(matches!(
            check(CHUNKS_BASE / 4, true),
            Err(SnapshotSyncError::TooLarge { .. })
        ));
    }

    #[test]
    fn chunk_limit_scales_with_memory() {
        assert_eq!(chunks_for(64 << 20), 16 << 10);
        assert_eq!(chunks_for(12 << 20), CHUNKS_BASE);
        assert_eq!(chunks_for(2 << 20), 1 << 10);
    }
}
