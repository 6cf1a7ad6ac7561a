//! Heartbeats: the pipeline that carries agent status from hosts to the sector's Raft group.
//!
//! One log entry per agent and heartbeat would overload the group, so reports are batched,
//! delta-encoded and coalesced:
//!
//! 1. Every 5 s, a host's [`HeartbeatSender`] creates one [`HostBatch`] for all its agents, which
//!    the host signs.
//! 2. The host's assigned lead runs a [`HeartbeatAggregator`]. It keeps the newest batch of each
//!    host, forwards at least once per second, and reports silent hosts.
//! 3. The coordinator's [`Coalescer`] packs the batches into at most four log entries per second.
//! 4. Each node that reads the entries keeps the batches that are not yet superseded in a
//!    [`BatchStore`].
//!
//! The host's signature stays on its batch at every step, so an intermediate node cannot forge a
//! report. Sequence numbers increase per host. If the base of a delta is missing, the host is asked
//! for a full batch.

mod aggregator;
mod batch;
pub(crate) mod change;
mod coalescer;
mod copy_timer;
mod pending;
mod sender;
mod store;
#[cfg(test)]
mod tests;

pub use aggregator::{
    AggregatorAction, FORWARD_EVERY_US, FORWARD_GAP_US, HeartbeatAggregator, SUSPECT_AFTER_US,
    is_plausible_forward,
};
pub use batch::{
    AgentReport, BatchError, BatchKind, HostBatch, MAX_BATCH_BYTES, MAX_DELAY_US, MAX_REPORTS,
    NodeFilter, SignedHostBatch, VerifiedBatch,
};
pub use change::JUMP_PPM;
pub use coalescer::{Coalescer, ENTRY_GAP_US, MAX_ENTRY_BATCHES, MAX_ENTRY_BYTES};
pub use copy_timer::CopyTimer;
pub use pending::MAX_PENDING_HOSTS;
pub use sender::{
    FULL_EVERY, HEARTBEAT_INTERVAL_US, HeartbeatSender, MIN_HEARTBEAT_GAP_US, is_plausible_sequence,
};
pub use store::{BatchStore, CommittedBatch, MAX_HOSTS, MAX_LIVE_BATCHES, StoreError};

/// How soon hosts and leads pass on heartbeats that have no news.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pace {
    #[default]
    Prompt,
    /// For a large private mesh, whose coordinator is somebody's own machine. The jitter of a
    /// network delay waits for the host's next full batch, and a batch without a change waits for the
    /// lead's next keep-alive.
    Sparing,
}

/// Tolerance for polling jitter. An action is performed immediately if it is due within this time.
/// Otherwise a poll that came 1 ms early would delay the action until the next poll, 500 ms later.
const EARLY_US: i64 = 100_000;
