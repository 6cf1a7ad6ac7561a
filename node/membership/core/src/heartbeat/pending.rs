//! FIFO queue of heartbeat batches that keeps only the newest batch of each host.

use super::{MAX_ENTRY_BATCHES, SignedHostBatch, VerifiedBatch};
use mesh30k_ledger::codec;
use mesh30k_ledger::types::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of hosts with a queued batch at one node. This exceeds the number of hosts in a
/// sector.
pub const MAX_PENDING_HOSTS: usize = 1_024;

/// The newest batch of each host, in the order in which the hosts entered the queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pending {
    newest: BTreeMap<NodeId, (u64, SignedHostBatch)>,
    /// Queue order, as `(ticket, host)` pairs. Tickets are increasing sequence numbers. A host
    /// keeps its position when a newer batch replaces its queued one.
    queue: BTreeSet<(u64, NodeId)>,
    next_ticket: u64,
    /// Number of batches dropped because the queue was full.
    pub(crate) dropped: u64,
}

impl Pending {
    /// Queues `batch` and returns `true`. Returns `false` if the queue is full or already holds an
    /// equally new or newer batch from the same host.
    pub(crate) fn push(&mut self, batch: VerifiedBatch) -> bool {
        let signed = batch.into_signed();
        let host = signed.batch.host;
        if let Some((_, old)) = self.newest.get_mut(&host) {
            let newer = signed.rank() > old.rank();
            if newer {
                *old = signed;
            }
            return newer;
        }
        if self.newest.len() >= MAX_PENDING_HOSTS {
            self.dropped = self.dropped.saturating_add(1);
            return false;
        }
        let ticket = self.next_ticket;
        self.next_ticket = ticket.saturating_add(1);
        self.queue.insert((ticket, host));
        self.newest.insert(host, (ticket, signed));
        true
    }

    /// Removes and returns the oldest batches, up to `bytes_max` in total. The first batch is
    /// returned even if it is larger.
    pub(crate) fn take(&mut self, bytes_max: usize) -> Vec<SignedHostBatch> {
        let mut taken = Vec::new();
        let mut bytes = 0_usize;
        while let Some((ticket, host)) = self.queue.first().copied() {
            bytes = bytes.saturating_add(
                self.newest
                    .get(&host)
                    .map_or(0, |(_, batch)| codec::encode(batch).len()),
            );
            if taken.len() >= MAX_ENTRY_BATCHES || (bytes > bytes_max && !taken.is_empty()) {
                break;
            }
            self.queue.remove(&(ticket, host));
            taken.extend(self.newest.remove(&host).map(|(_, batch)| batch));
        }
        taken
    }

    /// Drops the queued batch of `host` if it is not newer than the committed `sequence`.
    pub(crate) fn drop_committed(&mut self, host: NodeId, sequence: u64) {
        if let Some((ticket, _)) = self
            .newest
            .get(&host)
            .filter(|(_, b)| b.batch.sequence <= sequence)
        {
            self.queue.remove(&(*ticket, host));
            self.newest.remove(&host);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &SignedHostBatch> {
        self.newest.values().map(|(_, batch)| batch)
    }

    pub(crate) fn clear(&mut self) {
        self.newest.clear();
        self.queue.clear();
    }

    pub(crate) fn len(&self) -> usize {
        self.newest.len()
    }
}
