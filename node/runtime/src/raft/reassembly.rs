//! Chunked transfer of Raft snapshots.
//!
//! A sector's snapshot holds up to 7 MB of heartbeats for 3,200 agents, and a conflict log that can
//! be larger still. No lane takes such a frame, so the leader sends one chunk at a time, and the
//! receiver joins them.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use mesh30k_consensus::group::GroupId;
use mesh30k_consensus::transport::RaftLane;
use mesh30k_ledger::types::{Hash, NodeId, TimeMs};

/// Maximum size of a chunk without its header. The appends of other groups wait behind at most one
/// chunk.
pub(super) const CHUNK_BYTES: usize = 1 << 20;
const REQUEST_BYTES_MAX: usize = RaftLane::Snapshot.max_request_bytes();
/// An incomplete snapshot is dropped if no chunk arrives for this long.
const SILENCE_MAX_MS: u64 = 60_000;

/// A voter and its group.
type Sender = (NodeId, GroupId);

/// The snapshots that this node is receiving. It holds at most one for each voter of each group.
#[derive(Default)]
pub(super) struct Reassembly {
    partial: BTreeMap<Sender, Partial>,
    /// The complete requests. Each is alive until its group has answered it.
    installing: BTreeMap<Sender, Weak<Vec<u8>>>,
}

struct Partial {
    /// The hash of the whole request, used to reject a late chunk of a cancelled transfer.
    hash: Hash,
    bytes: Vec<u8>,
    last_chunk_at: TimeMs,
}

/// The reason why a chunk was refused. The leader then starts again.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ChunkError {
    #[error("malformed snapshot chunk")]
    Malformed,
    #[error("snapshot chunks are accepted only from a voter of a group that runs on this node")]
    NotVoter,
    #[error("the sender's previous snapshot is still being installed")]
    Installing,
    #[error("the snapshot chunk at offset {0} does not continue a transfer")]
    OutOfOrder(usize),
    #[error("the snapshot has at least {0} bytes; the limit is {REQUEST_BYTES_MAX}")]
    TooLarge(usize),
}

/// Splits a request into chunks: `hash of the request | offset u32 BE | is last u8 | bytes`.
pub(super) fn chunks(request: &[u8]) -> impl Iterator<Item = Vec<u8>> + Send {
    let hash = Hash::of(request);
    (0..request.len()).step_by(CHUNK_BYTES).map(move |offset| {
        let end = request.len().min(offset + CHUNK_BYTES);
        let mut chunk = hash.0.to_vec();
        chunk.extend((offset as u32).to_be_bytes());
        chunk.push(u8::from(end == request.len()));
        chunk.extend_from_slice(&request[offset..end]);
        chunk
    })
}

impl Reassembly {
    /// Appends a chunk, and returns the whole request after the last one.
    pub(super) fn add(
        &mut self,
        sender: Sender,
        chunk: &[u8],
        now: TimeMs,
    ) -> Result<Option<Arc<Vec<u8>>>, ChunkError> {
        let (hash, rest) = chunk
            .split_first_chunk::<32>()
            .ok_or(ChunkError::Malformed)?;
        let (offset, rest) = rest.split_first_chunk::<4>().ok_or(ChunkError::Malformed)?;
        let (is_last, bytes) = rest.split_first().ok_or(ChunkError::Malformed)?;
        let hash = Hash(*hash);
        let offset = u32::from_be_bytes(*offset) as usize;

        if self
            .installing
            .get(&sender)
            .is_some_and(|request| request.strong_count() > 0)
        {
            return Err(ChunkError::Installing);
        }
        if offset == 0 {
            self.partial.insert(
                sender,
                Partial {
                    hash,
                    bytes: Vec::new(),
                    last_chunk_at: now,
                },
            );
        }

        let partial = self
            .partial
            .get_mut(&sender)
            .filter(|it| it.hash == hash && it.bytes.len() == offset);
        let partial = partial.ok_or(ChunkError::OutOfOrder(offset))?;
        let total_bytes = offset + bytes.len();
        if total_bytes > REQUEST_BYTES_MAX {
            return Err(ChunkError::TooLarge(total_bytes));
        }

        partial.bytes.extend_from_slice(bytes);
        partial.last_chunk_at = now;
        if *is_last == 0 {
            return Ok(None);
        }

        let request = Arc::new(std::mem::take(&mut partial.bytes));
        self.partial.remove(&sender);
        self.installing.insert(sender, Arc::downgrade(&request));
        Ok(Some(request))
    }

    /// Forgets the transfers that have ended or stalled.
    pub(super) fn expire(&mut self, now: TimeMs) {
        self.partial
            .retain(|_, partial| now.since_ms(partial.last_chunk_at) < SILENCE_MAX_MS);
        self.installing
            .retain(|_, request| request.strong_count() > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lanes;

    const LEADER: Sender = (NodeId(1), GroupId::sector(0, 0, 0));
    const NOW: TimeMs = TimeMs(0);

    #[test]
    fn largest_snapshot_passes_in_frames_that_fit_their_lane() {
        let request = vec![7; REQUEST_BYTES_MAX];
        let mut reassembly = Reassembly::default();
        let mut whole = None;
        for chunk in chunks(&request) {
            assert!(1 + GroupId::KEY_BYTES + chunk.len() <= lanes::RAFT_APPEND.max_request_bytes());
            assert!(whole.is_none());
            whole = reassembly.add(LEADER, &chunk, NOW).unwrap();
        }
        assert!(whole.as_deref() == Some(&request));
        let next = chunks(b"next").next().unwrap();
        assert_eq!(
            reassembly.add(LEADER, &next, NOW),
            Err(ChunkError::Installing)
        );
        drop(whole);
        assert!(reassembly.add(LEADER, &next, NOW).unwrap().is_some());
    }

    #[test]
    fn oversized_snapshot_is_refused() {
        let request = vec![7; REQUEST_BYTES_MAX + 1];
        let mut reassembly = Reassembly::default();
        let error = chunks(&request).find_map(|chunk| reassembly.add(LEADER, &chunk, NOW).err());
        assert_eq!(error, Some(ChunkError::TooLarge(request.len())));
    }

    #[test]
    fn chunk_of_another_or_stalled_transfer_is_refused() {
        let [old, new] =
            [1_u8, 2].map(|byte| chunks(&vec![byte; CHUNK_BYTES + 1]).collect::<Vec<_>>());
        let mut reassembly = Reassembly::default();
        reassembly.add(LEADER, &old[0], NOW).unwrap();
        reassembly.add(LEADER, &new[0], NOW).unwrap();
        assert_eq!(
            reassembly.add(LEADER, &old[1], NOW).err(),
            Some(ChunkError::OutOfOrder(CHUNK_BYTES))
        );
        reassembly.expire(TimeMs(SILENCE_MAX_MS));
        assert_eq!(
            reassembly.add(LEADER, &new[1], NOW).err(),
            Some(ChunkError::OutOfOrder(CHUNK_BYTES))
        );
    }
}
