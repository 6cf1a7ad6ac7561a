use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

const VALIDITY_MS: u64 = 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Tx {
    id: usize,
    /// `None` for a transaction that only fills a gap.
    operation: Option<usize>,
    sent: InFlight,
}

/// A model of one node's senders, its mempool, and a ledger that may execute any valid transaction
/// ever sent.
#[derive(Default)]
struct World {
    allocator: NonceAllocator,
    senders: Vec<Tx>,
    pool: BTreeMap<u64, Tx>,
    network: Vec<Tx>,
    /// The transactions in the blocks that the node has seen.
    seen: BTreeSet<usize>,
    executed: Vec<usize>,
    next_nonce: u64,
    time: u64,
    height: u64,
    complete_above: u64,
}

impl World {
    fn submit(&mut self, nonce: u64, operation: Option<usize>) -> Tx {
        let sent = InFlight {
            nonce,
            valid_until: TimeMs(self.time + VALIDITY_MS),
            signed_at: Height(self.height),
        };
        let tx = Tx {
            id: self.network.len(),
            operation,
            sent,
        };
        self.network.push(tx);
        assert!(
            nonce >= self.next_nonce && self.pool.insert(nonce, tx).is_none(),
            "nonce {nonce} is not free"
        );
        tx
    }

    fn send(&mut self, operation: Option<usize>) {
        let nonce = self
            .allocator
            .reserve(self.next_nonce, |nonce| self.pool.contains_key(&nonce));
        assert!(
            self.senders.iter().all(|other| other.sent.nonce != nonce),
            "nonce {nonce} is reserved twice"
        );
        let tx = self.submit(nonce, operation);
        self.senders.push(tx);
    }

    fn leave(&mut self, sender: usize) {
        self.allocator
            .release(self.senders.remove(sender).sent.nonce);
    }

    fn check(&mut self, sender: usize) {
        let tx = self.senders[sender];
        let time = TimeMs(self.time);
        let complete_above = Height(self.complete_above);
        match tx.sent.fate(&AccountView {
            next_nonce: self.next_nonce,
            time,
            complete_above,
        }) {
            _ if self.seen.contains(&tx.id) => self.leave(sender),
            Fate::Unknown => self.leave(sender),
            Fate::Dead => {
                self.leave(sender);
                self.send(tx.operation);
            }
            Fate::Pending => {
                self.pool.entry(tx.sent.nonce).or_insert(tx);
                while let Some(gap) =
                    self.allocator
                        .reserve_gap(self.next_nonce, tx.sent.nonce, |nonce| {
                            self.pool.contains_key(&nonce)
                        })
                {
                    self.submit(gap, None);
                    self.allocator.release(gap);
                }
            }
        }
    }

    /// Finalises a block. If `is_skipped`, the node learns only the resulting state, from a
    /// snapshot.
    fn block(&mut self, tx: Option<Tx>, is_skipped: bool) {
        self.height += 1;
        if is_skipped {
            self.complete_above = self.height;
        }
        if let Some(tx) =
            tx.filter(|tx| tx.sent.nonce == self.next_nonce && self.time <= tx.sent.valid_until.0)
        {
            self.next_nonce += 1;
            self.executed.extend(tx.operation);
            self.seen.extend((!is_skipped).then_some(tx.id));
        }
        self.pool
            .retain(|nonce, tx| *nonce >= self.next_nonce && self.time <= tx.sent.valid_until.0);
    }

    fn step(&mut self, number: usize, (kind, pick): (u8, usize)) {
        let sender = pick.checked_rem(self.senders.len());
        match (kind, sender) {
            (0..=2, _) => self.send(Some(number)),
            (3, Some(sender)) => self.leave(sender),
            (4..=6, Some(sender)) => self.check(sender),
            // The mempool evicts a transaction that other nodes still hold.
            (7, _) => self
                .pool
                .retain(|nonce, _| *nonce != self.next_nonce + pick as u64 % 4),
            // Another program uses the same key.
            (8, _) => {
                self.next_nonce += 1;
                self.block(None, false);
            }
            (9, _) => {
                self.time += pick as u64 % VALIDITY_MS;
                self.block(None, false);
            }
            // The node restarts.
            (10, _) if pick < 20 => (self.allocator, self.senders, self.pool) = Default::default(),
            _ => {
                let rivals = Vec::from_iter(
                    self.network
                        .iter()
                        .copied()
                        .filter(|tx| tx.sent.nonce == self.next_nonce),
                );
                self.block(
                    pick.checked_rem(rivals.len()).map(|index| rivals[index]),
                    kind == 11,
                );
            }
        }
    }
}

proptest! {
    #[test]
    fn operations_execute_at_most_once_and_no_sender_stalls(
        steps in proptest::collection::vec((0..14_u8, 0..100_usize), 0..200),
    ) {
        let mut world = World::default();
        for (number, step) in steps.into_iter().enumerate() {
            world.step(number, step);
        }
        // The faults end and time stands still, so a sender cannot get past a gap by waiting for
        // its expiry.
        for _ in 0..1_000 {
            (0..world.senders.len()).rev().for_each(|sender| world.check(sender));
            world.block(world.pool.get(&world.next_nonce).copied(), false);
        }
        prop_assert!(world.senders.is_empty(), "stalled: {:?}", world.senders);
        prop_assert!(world.allocator.reserved.is_empty());
        prop_assert_eq!(BTreeSet::from_iter(&world.executed).len(), world.executed.len());
    }
}

#[test]
fn nonces_are_consecutive_and_skip_pending_ones() {
    let mut allocator = NonceAllocator::default();
    assert_eq!(
        [(); 3].map(|()| allocator.reserve(7, |nonce| nonce == 8)),
        [7, 9, 10]
    );
    allocator.release(9);
    assert_eq!(allocator.reserve(7, |nonce| nonce == 8), 9);
}
