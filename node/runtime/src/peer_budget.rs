//! Per-peer semaphores, for backpressure.
//!
//! A rate limit counts requests, but a small request can name a lot of work. A peer that has used up its budget waits
//! for its own earlier work, and takes no place in the queues that it shares with other peers.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use mesh30k_ledger::types::NodeId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Limits how much of a resource each peer holds at a time. The caller chooses the unit. `K` identifies a peer,
/// or a group of peers.
#[derive(Debug)]
pub struct PeerBudget<K = NodeId> {
    limit: u32,
    peers: Mutex<BTreeMap<K, Weak<Semaphore>>>,
}

/// A part of a peer's budget. Dropping it gives the part back.
#[derive(Debug)]
pub struct BudgetPermit {
    _permit: Option<OwnedSemaphorePermit>,
}

impl<K: Ord> PeerBudget<K> {
    /// Creates a budget of `limit` units for each peer.
    #[must_use]
    pub const fn new(limit: u32) -> Self {
        Self { limit, peers: Mutex::new(BTreeMap::new()) }
    }

    /// Waits until `peer` may hold `amount` more. An amount above the limit takes the whole budget.
    pub async fn acquire(&self, peer: K, amount: u64) -> BudgetPermit {
        let amount = amount.min(u64::from(self.limit)) as u32;
        // Only a closed semaphore fails, and none is ever closed.
        BudgetPermit { _permit: self.semaphore(peer).acquire_many_owned(amount).await.ok() }
    }

    fn semaphore(&self, peer: K) -> Arc<Semaphore> {
        let mut peers = self.peers.lock();
        if let Some(semaphore) = peers.get(&peer).and_then(Weak::upgrade) {
            return semaphore;
        }
        let semaphore = Arc::new(Semaphore::new(self.limit as usize));
        peers.retain(|_, other| other.strong_count() > 0);
        peers.insert(peer, Arc::downgrade(&semaphore));
        semaphore
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn peer_waits_only_for_its_own_work() {
        let budget = PeerBudget::new(10);
        let acquire = |peer, amount| budget.acquire(NodeId(peer), amount).now_or_never();
        let held = acquire(1, 6).unwrap();
        assert!(acquire(1, 5).is_none());
        assert!(acquire(1, 4).is_some());
        assert!(acquire(2, 10).is_some());
        drop(held);
        assert!(acquire(1, u64::MAX).is_some());
        assert_eq!(budget.peers.lock().len(), 1, "idle peers are forgotten");
    }
}
