//! Heartbeat coalescing at the coordinator. It combines many batches into few Raft log entries.

use mesh30k_ledger::types::NodeId;
use mesh30k_types::time::MeshTimeUs;

use super::change::is_news;
use super::pending::Pending;
use super::{BatchKind, BatchStore, HostBatch, SUSPECT_AFTER_US, SignedHostBatch, VerifiedBatch};

/// Minimum interval between Raft log entries that carry heartbeats (at most four per second).
pub const ENTRY_GAP_US: i64 = 250_000;
/// Maximum number of batches in one entry.
pub const MAX_ENTRY_BATCHES: usize = 128;
/// Maximum total size of the batches in one log entry, so that the entry can be gossiped in a
/// 64 KiB message. An entry always holds at least one batch, even if that batch is larger.
pub const MAX_ENTRY_BYTES: usize = 48 * 1024;

/// Collects batches between log entries, keeping only the newest signed batch of each host. Batches
/// that do not fit wait for the next entry, in FIFO order.
#[derive(Clone, Debug, Default)]
pub struct Coalescer {
    pending: Pending,
    next_entry: Option<MeshTimeUs>,
}

impl Coalescer {
    pub fn new() -> Self {
        Self::default()
    }

    /// Queues a batch. Returns `true` if it was kept.
    pub fn push(&mut self, batch: VerifiedBatch) -> bool {
        self.pending.push(batch)
    }

    /// Returns the batches for the next entry, if one is due and any batches are queued.
    pub fn poll(&mut self, now: MeshTimeUs) -> Option<Vec<SignedHostBatch>> {
        if self.next_wakeup()? > now {
            return None;
        }
        self.next_entry = Some(now.plus_us(ENTRY_GAP_US));
        Some(self.pending.take(MAX_ENTRY_BYTES))
    }

    /// Returns the time at which [`Self::poll`] next has an entry, or `None` if no batch is queued.
    pub fn next_wakeup(&self) -> Option<MeshTimeUs> {
        (self.pending.len() > 0).then(|| self.next_entry.unwrap_or(MeshTimeUs(i64::MIN)))
    }

    /// Returns whether the queued batches only confirm what is `committed`.
    pub fn is_routine(&self, committed: &BatchStore) -> bool {
        self.pending
            .iter()
            .all(|signed| is_routine(&signed.batch, committed))
    }

    /// Records that batch `sequence` of `host` was committed, and drops the host's queued batch
    /// unless it is newer.
    pub fn on_committed(&mut self, host: NodeId, sequence: u64) {
        self.pending.drop_committed(host, sequence);
    }

    /// Drops all queued batches. Call this when the node stops being the coordinator; the hosts
    /// will report to its successor.
    pub fn clear(&mut self) {
        self.pending.clear();
    }

    /// Returns the number of queued batches.
    pub fn len(&self) -> usize {
        self.pending.len()
    }

    /// Returns `true` if no batch is queued.
    pub fn is_empty(&self) -> bool {
        self.pending.len() == 0
    }
}

fn is_routine(batch: &HostBatch, committed: &BatchStore) -> bool {
    let Some(SignedHostBatch { batch: last, .. }) = committed.newest(batch.host) else {
        return false;
    };
    let gap_us = batch.sent.wall.since_us(last.sent.wall);
    let was_away = last.kind == BatchKind::Leave || !(0..SUSPECT_AFTER_US).contains(&gap_us);
    if was_away || batch.kind == BatchKind::Leave {
        return false;
    }

    batch.reports.iter().all(|new| {
        committed
            .report(batch.host, new.agent)
            .is_some_and(|(old, ..)| !is_news(old, new))
    })
}
