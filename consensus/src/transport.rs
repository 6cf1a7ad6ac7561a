//! The request-response transport that Raft groups use to reach their peers. The node provides the
//! implementation.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;

use crate::group::{GroupId, MemberId};

/// Maximum size of a log entry, in bytes.
pub const MAX_ENTRY_BYTES: usize = 4 << 20;
/// Batch size limit for an append request, in bytes. Entries are added until the request reaches
/// this size.
pub const MAX_BATCH_BYTES: usize = 2 << 20;
/// Maximum size of a snapshot, in bytes.
pub const MAX_SNAPSHOT_BYTES: usize = 32 << 20;
/// Maximum frame overhead in addition to entries and snapshot data, in bytes.
const OVERHEAD_BYTES: usize = 256 << 10;

/// Raft traffic classes. The transport keeps one stream per peer and class, so that heartbeats are
/// never blocked behind bulk data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RaftLane {
    /// Small, latency-sensitive messages: votes, heartbeats and leadership transfers.
    Vote,
    Append,
    Snapshot,
}

impl RaftLane {
    /// Returns the maximum request size on this lane. Responses are always small.
    pub const fn max_request_bytes(self) -> usize {
        match self {
            Self::Vote => OVERHEAD_BYTES,
            Self::Append => MAX_ENTRY_BYTES + MAX_BATCH_BYTES + OVERHEAD_BYTES,
            Self::Snapshot => MAX_SNAPSHOT_BYTES + OVERHEAD_BYTES,
        }
    }
}

/// Error returned when a call produces no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// The peer is unreachable. Back off before retrying.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The peer did not respond in time.
    #[error("no response within {ttl:?}")]
    Timeout { ttl: Duration },
    /// The peer or its transport refused the request, with this message.
    #[error("refused: {0}")]
    Refused(String),
}

/// Delivers a request to a peer's [`crate::raft::GroupSet::handle`] and returns the response.
pub trait Transport: Send + Sync + 'static {
    /// Sends `request` and waits at most `ttl` for the response. Dropping the future discards the
    /// response but does not cancel the request.
    fn call(
        &self,
        target: MemberId,
        group: GroupId,
        lane: RaftLane,
        request: Bytes,
        ttl: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>>;
}
