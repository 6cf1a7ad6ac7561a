//! Splitting sorted key-value pairs into chunks, and decoding chunks.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec;
use mesh30k_ledger::types::Hash;

use super::{MAX_CHUNK_BYTES, MAX_CHUNKS, SnapshotError};

/// A key-value pair.
pub type Pair = (Vec<u8>, Vec<u8>);

/// Size of the borsh length prefix of a list. Each key and each value has a prefix of the same
/// size.
const LIST_PREFIX_BYTES: usize = 4;
const PAIR_PREFIX_BYTES: usize = 8;

/// A chunk's entry in the manifest.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ChunkInfo {
    /// BLAKE3 hash of the encoded chunk.
    pub hash: Hash,
    pub bytes: u32,
}

/// An encoded chunk, ready to be stored or sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The chunk's manifest entry.
    pub info: ChunkInfo,
    /// The canonical borsh encoding of the chunk's pairs.
    pub bytes: Vec<u8>,
}

impl Chunk {
    fn of(pairs: &[Pair]) -> Result<Self, SnapshotError> {
        let bytes = codec::encode(&pairs);
        let size = u32::try_from(bytes.len()).map_err(|_| too_large(bytes.len()))?;
        Ok(Self {
            info: ChunkInfo {
                hash: hash(&bytes),
                bytes: size,
            },
            bytes,
        })
    }
}

/// Splits a stream of key-value pairs into chunks, buffering at most one chunk. The pairs must be
/// in key order and come from one consistent view of the state.
#[derive(Debug, Default)]
pub struct Chunker {
    pairs: Vec<Pair>,
    size: usize,
    last_key: Option<Vec<u8>>,
    pushed: u64,
    infos: Vec<ChunkInfo>,
}

impl Chunker {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a pair. If the pair does not fit into the current chunk, returns that chunk and starts
    /// a new one.
    pub fn push(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<Option<Chunk>, SnapshotError> {
        if self.last_key.as_ref().is_some_and(|last| *last >= key) {
            return Err(SnapshotError::NotSorted { index: self.pushed });
        }
        let size = key
            .len()
            .saturating_add(value.len())
            .saturating_add(PAIR_PREFIX_BYTES);
        if size.saturating_add(LIST_PREFIX_BYTES) > MAX_CHUNK_BYTES {
            return Err(too_large(size));
        }

        let full = self
            .size
            .saturating_add(size)
            .saturating_add(LIST_PREFIX_BYTES)
            > MAX_CHUNK_BYTES;
        let chunk = if full { Some(self.cut()?) } else { None };

        self.last_key = Some(key.clone());
        self.pairs.push((key, value));
        self.size += size;
        self.pushed += 1;
        Ok(chunk)
    }

    /// Returns the last chunk, if any pairs remain, and the manifest entries of all chunks.
    pub fn finish(mut self) -> Result<(Option<Chunk>, Vec<ChunkInfo>), SnapshotError> {
        let last = if self.pairs.is_empty() {
            None
        } else {
            Some(self.cut()?)
        };
        Ok((last, self.infos))
    }

    fn cut(&mut self) -> Result<Chunk, SnapshotError> {
        super::at_most("number of chunks", self.infos.len() + 1, MAX_CHUNKS)?;
        let chunk = Chunk::of(&std::mem::take(&mut self.pairs))?;
        self.size = 0;
        self.infos.push(chunk.info.clone());
        Ok(chunk)
    }
}

/// Verifies a chunk against its manifest entry and decodes it.
pub(super) fn open(
    index: usize,
    info: &ChunkInfo,
    bytes: &[u8],
) -> Result<Vec<Pair>, SnapshotError> {
    super::at_most("size of a chunk", bytes.len(), MAX_CHUNK_BYTES)?;
    let found = hash(bytes);
    if found != info.hash {
        return Err(SnapshotError::ChunkHash {
            index,
            found,
            expected: info.hash,
        });
    }

    let wrong = |what| SnapshotError::ChunkContent { index, what };
    if usize::try_from(info.bytes).ok() != Some(bytes.len()) {
        return Err(wrong("its size differs from the manifest"));
    }
    let pairs: Vec<Pair> = codec::decode(bytes, MAX_CHUNK_BYTES)
        .map_err(|_| wrong("it cannot be decoded as key-value pairs"))?;
    if pairs.is_empty() {
        return Err(wrong("it is empty"));
    }
    if pairs
        .windows(2)
        .any(|two| matches!(two, [a, b] if a.0 >= b.0))
    {
        return Err(wrong("its keys are not strictly increasing"));
    }
    Ok(pairs)
}

fn hash(bytes: &[u8]) -> Hash {
    Hash(*blake3::hash(bytes).as_bytes())
}

fn too_large(found: usize) -> SnapshotError {
    SnapshotError::TooLarge {
        what: "size of a key-value pair",
        found: found as u64,
        limit: MAX_CHUNK_BYTES as u64,
    }
}
