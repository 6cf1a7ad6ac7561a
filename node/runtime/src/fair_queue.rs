//! Fair queuing by peer and address prefix.
//!
//! In a plain first-in, first-out queue, Sybil nodes can put hundreds of requests ahead of an
//! honest one. Here a request first waits for those of its own peer and prefix, so the shared queue
//! holds only a small share of each prefix.

use mesh30k_p2p::{AddressPrefix, PeerId};

use crate::budget::{BudgetPermit, KeyedBudget};

/// Shares a resource fairly between peers. Each peer may hold one grant at a time. The caller
/// chooses the unit.
#[derive(Debug)]
pub struct FairQueue {
    peers: KeyedBudget<PeerId>,
    prefixes: KeyedBudget<AddressPrefix>,
}

/// A part of the resource. Dropping it gives the part back.
#[derive(Debug)]
pub struct Turn {
    _of_prefix: BudgetPermit,
    _of_peer: BudgetPermit,
}

impl FairQueue {
    /// Creates a queue for `total` units, of which one address prefix may hold or wait for
    /// `of_prefix`.
    pub fn new(total: u32, of_prefix: u32) -> Self {
        Self {
            peers: KeyedBudget::without_total(1),
            prefixes: KeyedBudget::new(of_prefix as usize, total as usize),
        }
    }

    /// Waits until `peer` may hold `amount` units. An amount above a limit takes all that the limit
    /// allows.
    pub async fn acquire(&self, peer: PeerId, prefix: AddressPrefix, amount: u32) -> Turn {
        let of_peer = self.peers.of(peer).acquire(1).await;
        let of_prefix = self.prefixes.of(prefix).acquire(amount as usize).await;
        Turn {
            _of_prefix: of_prefix,
            _of_peer: of_peer,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const FLOODED: AddressPrefix = AddressPrefix::V4([1; 3]);

    #[test]
    fn flood_from_one_prefix_delays_another_prefix_by_one_turn() {
        let queue = FairQueue::new(1, 1);
        let first = queue
            .acquire(PeerId::random(), FLOODED, 1)
            .now_or_never()
            .unwrap();
        let mut flood: Vec<_> = (0..100)
            .map(|_| Box::pin(queue.acquire(PeerId::random(), FLOODED, 1)))
            .collect();
        let mut honest = Box::pin(queue.acquire(PeerId::random(), AddressPrefix::V4([2; 3]), 1));
        assert!(
            flood
                .iter_mut()
                .all(|request| request.now_or_never().is_none())
        );
        assert!(honest.as_mut().now_or_never().is_none());
        drop(first);
        assert!(
            flood
                .iter_mut()
                .all(|request| request.now_or_never().is_none())
        );
        assert!(honest.now_or_never().is_some());
    }

    #[test]
    fn one_peer_leaves_room_in_its_prefix() {
        let queue = FairQueue::new(4, 2);
        let acquire = |peer| queue.acquire(peer, FLOODED, 1).now_or_never();
        let greedy = PeerId::random();
        let _held = acquire(greedy).unwrap();
        assert!(acquire(greedy).is_none() && acquire(PeerId::random()).is_some());
    }
}
