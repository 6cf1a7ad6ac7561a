//! Cache of recent transaction outcomes, with per-transaction waiters.
//!
//! The cache avoids decoding a whole block from the database to read one outcome. Waiters are keyed
//! by transaction, so a new block wakes only the waiters for its own transactions.

use std::collections::{HashMap, VecDeque};

use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::types::{Height, TxId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

/// The block height and the outcome of a final transaction.
pub(crate) type FinalOutcome = (Height, Outcome);

/// Cache capacity in transactions. Above it, the oldest blocks are evicted.
const TRANSACTIONS_MAX: usize = 8_192;

/// Maps the transaction ids of recent blocks to their outcomes.
#[derive(Debug, Default)]
pub(crate) struct RecentFinals(Mutex<OutcomeCache>);

#[derive(Debug, Default)]
struct OutcomeCache {
    outcomes: HashMap<TxId, FinalOutcome>,
    blocks: VecDeque<Vec<TxId>>,
    /// Maps each awaited transaction to its waiters. An entry is removed with its last waiter, so
    /// the number of open requests bounds the map's size.
    waiting: HashMap<TxId, Vec<oneshot::Sender<FinalOutcome>>>,
}

/// A waiter for a transaction that is not final yet. Dropping it cancels the wait.
pub(crate) struct Awaited<'a> {
    finals: &'a RecentFinals,
    id: TxId,
    finality: oneshot::Receiver<FinalOutcome>,
}

impl Awaited<'_> {
    /// Waits for the transaction's outcome.
    pub(crate) async fn finality(&mut self) -> Option<FinalOutcome> {
        (&mut self.finality).await.ok()
    }
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        self.finality.close();
        let mut cache = self.finals.lock();
        if let Some(waiting) = cache.waiting.get_mut(&self.id) {
            waiting.retain(|finality| !finality.is_closed());
            if waiting.is_empty() {
                cache.waiting.remove(&self.id);
            }
        }
    }
}

impl RecentFinals {
    /// Caches a block's outcomes and notifies their waiters. The newest block is kept regardless of
    /// its size.
    pub(crate) fn keep(&self, height: Height, transactions: &[TxId], outcomes: &[Outcome]) {
        // Skip empty blocks, which an idle chain produces every few seconds.
        if transactions.is_empty() {
            return;
        }

        let mut cache = self.lock();
        for (id, outcome) in transactions.iter().zip(outcomes) {
            for waiting in cache.waiting.remove(id).into_iter().flatten() {
                // The waiter may have been dropped in the meantime.
                let _ = waiting.send((height, outcome.clone()));
            }
        }

        let entries = transactions
            .iter()
            .zip(outcomes)
            .map(|(id, outcome)| (*id, (height, outcome.clone())));
        cache.outcomes.extend(entries);
        cache.blocks.push_back(transactions.to_vec());

        while cache.outcomes.len() > TRANSACTIONS_MAX
            && cache.blocks.len() > 1
            && let Some(oldest) = cache.blocks.pop_front()
        {
            for id in oldest {
                cache.outcomes.remove(&id);
            }
        }
    }

    /// Returns a transaction's outcome if its block is cached.
    pub(crate) fn get(&self, id: &TxId) -> Option<FinalOutcome> {
        self.lock().outcomes.get(id).cloned()
    }

    /// Returns a transaction's outcome if it is cached. Otherwise registers a waiter, atomically
    /// with the lookup.
    pub(crate) fn get_or_await(&self, id: &TxId) -> Result<FinalOutcome, Awaited<'_>> {
        let mut cache = self.lock();
        if let Some(finality) = cache.outcomes.get(id) {
            return Ok(finality.clone());
        }
        let (sender, finality) = oneshot::channel();
        cache.waiting.entry(*id).or_default().push(sender);
        Err(Awaited {
            finals: self,
            id: *id,
            finality,
        })
    }

    fn lock(&self) -> MutexGuard<'_, OutcomeCache> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::rejection::Rejection;
    use mesh30k_ledger::types::{Hash, Uftns};

    use super::*;

    #[test]
    fn old_blocks_are_evicted() {
        let recent = RecentFinals::default();
        let outcome = Outcome::Rejected {
            fee: Uftns(1),
            rejection: Rejection::ZeroAmount,
        };
        let id = |height: u64, at: u64| {
            Hash::derive("test", &[&height.to_be_bytes(), &at.to_be_bytes()])
        };
        let per_block = 1_000;
        for height in 1..=20 {
            let ids: Vec<TxId> = (0..per_block).map(|at| id(height, at)).collect();
            recent.keep(Height(height), &ids, &vec![outcome.clone(); ids.len()]);
            recent.keep(Height(height), &[], &[]);
        }
        assert_eq!(recent.get(&id(20, 999)), Some((Height(20), outcome)));
        assert_eq!(recent.get(&id(1, 0)), None);
        let kept = recent.lock();
        assert!(kept.outcomes.len() <= TRANSACTIONS_MAX && kept.blocks.len() <= 8);
    }

    #[tokio::test]
    async fn waiters_are_notified_and_cleaned_up() {
        let recent = RecentFinals::default();
        let outcome = Outcome::Rejected {
            fee: Uftns(1),
            rejection: Rejection::ZeroAmount,
        };
        let [wanted, other] = [1_u8, 2].map(|byte| Hash([byte; 32]));
        let waits = |id: &TxId| recent.get_or_await(id).err().unwrap();
        let mut first = waits(&wanted);
        let mut second = waits(&wanted);
        let gone = waits(&wanted);
        let never = waits(&other);
        drop(gone);
        assert_eq!(recent.lock().waiting.get(&wanted).map(Vec::len), Some(2));
        recent.keep(Height(3), &[wanted], std::slice::from_ref(&outcome));
        let finality = (Height(3), outcome);
        assert_eq!(
            (first.finality().await, second.finality().await),
            (Some(finality.clone()), Some(finality.clone()))
        );
        assert_eq!(recent.get_or_await(&wanted).ok(), Some(finality));
        drop((first, second, never));
        assert!(recent.lock().waiting.is_empty());
    }
}
