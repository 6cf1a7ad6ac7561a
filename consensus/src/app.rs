//! The interface between a Raft group and its replicated state machine.

use std::error::Error;
use std::fmt;
use std::io;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::group::MemberId;

/// A position in a group's Raft log, ordered by term and then by index. A term has at most one
/// leader, so a position also serves as a fencing token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogPosition {
    /// Term of the leader that proposed the entry.
    pub term: u64,
    /// Zero-based log index.
    pub index: u64,
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.term, self.index)
    }
}

/// Decides whether this member accepts an entry from the given leader. The application defines the
/// error, and its message is sent back to the leader. The check runs for each new entry, even if
/// the leader reports it as committed. It runs on any async task, so it must not block.
pub type EntryPolicy =
    Arc<dyn Fn(MemberId, &[u8]) -> Result<(), Box<dyn Error + Send + Sync>> + Send + Sync>;

/// Backpressure check: returns whether [`Application::apply`] may be called now. Called on the
/// group's task before each entry, so it must not block.
pub type CapacityCheck = Arc<dyn Fn() -> bool + Send + Sync>;

/// A snapshot of an application's state. The leader sends it to members that are too far behind to
/// catch up from the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppSnapshot {
    /// The last entry included in the snapshot, or `None` if there is no state yet.
    pub position: Option<LogPosition>,
    /// The encoded state, at most [`crate::transport::MAX_SNAPSHOT_BYTES`]. If the application
    /// transfers its state separately, as certified chunks, this is only a reference to that state.
    pub bytes: Vec<u8>,
}

/// Error returned when the application rejects a snapshot because it is malformed or not certified.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("snapshot at {position} rejected: {reason}")]
pub struct RestoreRefused {
    /// Position of the snapshot.
    pub position: LogPosition,
    /// Human-readable reason.
    pub reason: String,
}

/// A replicated state machine. It receives committed entries in order, each exactly once per
/// process lifetime.
///
/// After a restart, the entries after [`Self::durable_position`] are replayed. An application may
/// apply entries before it makes them durable (the ledger's durable position is its last *final*
/// block). The log retains those entries, because it is purged only up to a snapshot, and a
/// snapshot is never newer than the durable position.
///
/// An application that persists nothing returns `None` from [`Self::durable_position`]. The group
/// then restores the last stored snapshot at startup and replays the entries after it.
///
/// All methods run on the group's task and must not block for long.
pub trait Application: Send + 'static {
    /// Returns a backpressure check, or `None` if the application can always accept entries. This
    /// method is called once. While the check returns `false`, the group keeps polling it and
    /// applies nothing, but Raft itself keeps running. If the check never returns `true`, the group
    /// makes no further progress.
    ///
    /// An application with such a check receives no entries while the group is starting. The
    /// application may need a running group to free capacity, so waiting for capacity during
    /// startup could deadlock. After a restart, entries are replayed once a leader has reported the
    /// commit index.
    fn capacity_check(&self) -> Option<CapacityCheck> {
        None
    }

    /// Returns the check that an entry must pass before this member appends it. This method is
    /// called once. Raft treats a rejected entry like a lost message, so the check may be
    /// non-deterministic and may read the local clock.
    fn entry_policy(&self) -> Option<EntryPolicy> {
        None
    }

    /// Executes an entry and returns the response for the proposer. An invalid entry must also
    /// produce a response and must not cause a panic, because every member must reach the same
    /// result.
    fn apply(&mut self, position: LogPosition, entry: &[u8]) -> Vec<u8>;

    /// Advances past a Raft-internal entry: a new leader's blank entry or a membership change. Once
    /// this is called for the current term, all entries of earlier terms have been applied.
    fn skip(&mut self, position: LogPosition) {
        let _ = position;
    }

    /// Returns the position of the last entry included in the application's persisted state.
    fn durable_position(&self) -> Option<LogPosition>;

    /// Returns a snapshot at the durable position, or at the last applied position if the
    /// application persists nothing.
    ///
    /// # Errors
    /// An error stops the group, because unreadable state cannot be trusted.
    fn snapshot(&mut self) -> io::Result<AppSnapshot>;

    /// Checks whether [`Self::restore`] would accept this snapshot. Called before a snapshot from a
    /// peer is passed to Raft. After a rejection the group keeps running, but stays behind until
    /// the node has fetched the state by other means.
    ///
    /// # Errors
    /// Returns [`RestoreRefused`] with a reason, which is sent back to the peer.
    fn admits(&self, _position: LogPosition, _bytes: &[u8]) -> Result<(), RestoreRefused> {
        Ok(())
    }

    /// Replaces the state with a snapshot. Afterwards the durable position, if any, is that of the
    /// snapshot.
    ///
    /// # Errors
    /// Returning [`RestoreRefused`] stops the group, because Raft has already discarded the earlier
    /// entries.
    fn restore(&mut self, position: LogPosition, bytes: &[u8]) -> Result<(), RestoreRefused>;
}
