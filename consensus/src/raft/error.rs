//! Error types of Raft groups.

use crate::app::LogPosition;
use crate::group::{GroupId, MemberId};
use crate::storage::StoreError;

/// Error returned when the stored log is inconsistent or inaccessible. The log is never repaired
/// automatically. An incorrect repair could violate Raft's safety, whereas stopping the member
/// cannot.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// An entry between the first and the last is missing.
    #[error("log of {group} is missing the entry at index {index}")]
    Hole { group: GroupId, index: u64 },
    /// An entry does not match the hash chain, because it was corrupted or replaced.
    #[error("log of {group} is corrupt at index {index}: the entry does not match the hash chain")]
    Broken {
        group: GroupId,
        /// Index of the first mismatching entry.
        index: u64,
    },
    /// The last entry on disk does not match the head record. The head record stores the expected
    /// bounds of the log.
    #[error(
        "log of {group} is corrupt: its last index is {found:?}, but its metadata expects \
         {expected:?}"
    )]
    WrongEnd {
        group: GroupId,
        expected: Option<u64>,
        found: Option<u64>,
    },
    /// A stored record cannot be read.
    #[error("log of {group} contains an unreadable {what}: {reason}")]
    Unreadable {
        group: GroupId,
        what: &'static str,
        reason: String,
    },
    /// A metadata record is corrupt or was written in a different format version.
    #[error(
        "column family {table}: the {what} of {group} is damaged: {reason}; the data on this disk \
         cannot be trusted, so move the data directory away and join as a new node (see \
         docs/guides/recovery.md)"
    )]
    DamagedMeta {
        group: GroupId,
        table: &'static str,
        what: &'static str,
        reason: String,
    },
    /// The append would leave a gap in the log.
    #[error("cannot append entry {found} to the log of {group}: the next index is {expected}")]
    NotConsecutive {
        group: GroupId,
        expected: u64,
        found: u64,
    },
    /// The snapshot exceeds the size limit.
    #[error("snapshot of {group} at {position} has {bytes} bytes; the limit is {limit}")]
    SnapshotTooLarge {
        group: GroupId,
        position: LogPosition,
        bytes: usize,
        limit: usize,
    },
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<LogError> for std::io::Error {
    fn from(error: LogError) -> Self {
        match error {
            LogError::Store(store) => store.into(),
            other => Self::new(std::io::ErrorKind::InvalidData, other),
        }
    }
}

/// Error returned when a group fails to start or to perform an operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// The timeouts or limits are inconsistent.
    #[error("invalid configuration for {group}: {reason}")]
    Config { group: GroupId, reason: String },
    /// The stored log cannot be trusted.
    #[error("failed to start {group}")]
    Log {
        group: GroupId,
        /// The underlying log error.
        #[source]
        source: LogError,
    },
    /// The group is already running.
    #[error("{group} is already running")]
    Running { group: GroupId },
    /// The group is not running on this node.
    #[error("{group} is not running on this node")]
    Unknown { group: GroupId },
    /// The member list does not include this node.
    #[error("the member list of {group} does not include this node ({me})")]
    NotAMember { group: GroupId, me: MemberId },
    /// Only the leader can change the membership.
    #[error("{group} is led by {leader:?}, not by this node")]
    NotLeader {
        group: GroupId,
        leader: Option<MemberId>,
    },
    /// The membership change was rejected.
    #[error("{group} rejected the membership change: {reason}")]
    Membership { group: GroupId, reason: String },
    /// The Raft core has stopped after a shutdown or a storage failure.
    #[error("{group} has stopped: {reason}")]
    Stopped { group: GroupId, reason: String },
}

/// Error returned when a proposal was not committed or its outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node is not the leader. The entry was not proposed; send it to the leader.
    #[error("this node is not the leader; the leader is {leader:?}")]
    NotLeader { leader: Option<MemberId> },
    /// Too many proposals are in flight. The entry was not proposed.
    #[error("{in_flight} proposals are in flight; the limit is {limit}")]
    Busy { in_flight: usize, limit: usize },
    /// The entry is too large and was not proposed.
    #[error("entry has {bytes} bytes; the limit is {limit}")]
    TooLarge { bytes: usize, limit: usize },
    /// This node's disk is nearly full. The entry was not proposed.
    #[error("this node's disk is nearly full: proposals are disabled until space is freed")]
    ReadOnly,
    /// Leadership was lost, and the entry may or may not be committed. Check whether it was
    /// committed before proposing it again.
    #[error(
        "leadership was lost and the entry may or may not be committed; the leader is {leader:?}"
    )]
    Uncertain { leader: Option<MemberId> },
    /// The group has stopped, and the outcome of the proposal is unknown.
    #[error("the group has stopped")]
    Stopped,
}
