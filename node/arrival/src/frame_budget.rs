//! Memory limits for the frames that wait for the arrival thread.
//!
//! A peer can send frames faster than the thread handles them, and the mailbox limits only their number. The counters
//! are atomic, so that the thread never waits for a lock that a thread of lower priority holds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use mesh30k_ledger::types::NodeId;
use parking_lot::Mutex;

const PEER_BYTES_MAX: usize = 64 << 20;
const TOTAL_BYTES_MAX: usize = 512 << 20;

/// Counts the waiting bytes, for each peer and in total.
#[derive(Default)]
pub(super) struct FrameBudget {
    peers: Mutex<BTreeMap<NodeId, Arc<AtomicUsize>>>,
    total: Arc<AtomicUsize>,
}

/// One frame's part of the budget. Dropping it gives the part back.
pub(super) struct FramePermit {
    counters: [Arc<AtomicUsize>; 2],
    bytes: usize,
}

impl FrameBudget {
    /// Reserves `bytes` for a frame from `peer`. Returns `None` if that would exceed a limit.
    pub(super) fn try_acquire(&self, peer: NodeId, bytes: usize) -> Option<FramePermit> {
        let mut peers = self.peers.lock();
        if !peers.contains_key(&peer) {
            peers.retain(|_, waiting| Arc::strong_count(waiting) > 1);
        }
        let of_peer = Arc::clone(peers.entry(peer).or_default());
        let peer_bytes = of_peer.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let total_bytes = self.total.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let permit = FramePermit { counters: [of_peer, Arc::clone(&self.total)], bytes };
        (peer_bytes <= PEER_BYTES_MAX && total_bytes <= TOTAL_BYTES_MAX).then_some(permit)
    }
}

impl Drop for FramePermit {
    fn drop(&mut self) {
        for counter in &self.counters {
            counter.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_bytes_are_limited_per_peer_and_in_total() {
        let budget = FrameBudget::default();
        let fill = |peer| budget.try_acquire(NodeId(peer), PEER_BYTES_MAX).unwrap();
        let first = fill(1);
        assert!(budget.try_acquire(NodeId(1), 1).is_none());
        let _others: Vec<FramePermit> = (2..=8).map(fill).collect();
        assert!(budget.try_acquire(NodeId(9), 1).is_none());
        drop(first);
        assert!(budget.try_acquire(NodeId(1), PEER_BYTES_MAX).is_some());
    }
}
