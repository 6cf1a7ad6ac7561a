//! In-memory record of the node's recent purchases.

use std::collections::VecDeque;

use mesh30k_api::purchases::{PurchaseRow, PurchaseState};
use mesh30k_ledger::types::Hash;
use tokio::sync::watch;

/// Maximum number of concurrent purchases. Each one occupies a thread.
pub(super) const OPEN_MAX: usize = 32;
/// Maximum number of purchases kept in memory, including their outputs.
pub(super) const KEPT_MAX: usize = 256;

/// A handle for observing one purchase.
#[derive(Clone)]
pub(super) struct Purchase {
    pub(super) id: Hash,
    pub(super) token: Hash,
    /// Hash of the request, used to detect the reuse of a request id.
    pub(super) request: Hash,
    /// The current state. The channel closes when the work ends.
    pub(super) state: watch::Receiver<PurchaseState>,
}

impl Purchase {
    fn is_open(&self) -> bool {
        self.state.has_changed().is_ok()
    }

    pub(super) async fn ended(&mut self) {
        while self.state.changed().await.is_ok() {}
    }

    pub(super) fn row(&self) -> PurchaseRow {
        let state = match (self.is_open(), self.state.borrow().clone()) {
            (false, PurchaseState::Working) => {
                PurchaseState::Failed { reason: "internal error (a bug); see the node's log".to_owned() }
            }
            (_, state) => state,
        };
        PurchaseRow { id: self.id, state }
    }
}

/// The recent purchases, oldest first.
#[derive(Default)]
pub(super) struct RecentPurchases(VecDeque<Purchase>);

impl RecentPurchases {
    pub(super) fn get(&self, token: Hash, id: Hash) -> Option<Purchase> {
        self.0.iter().find(|purchase| purchase.id == id && purchase.token == token).cloned()
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.iter().filter(|purchase| purchase.is_open()).count() >= OPEN_MAX
    }

    /// Adds a purchase. If the list is full, evicts the oldest finished purchase.
    pub(super) fn insert(&mut self, purchase: Purchase) {
        if self.0.len() >= KEPT_MAX
            && let Some(oldest) = self.0.iter().position(|purchase| !purchase.is_open())
        {
            self.0.remove(oldest);
        }
        self.0.push_back(purchase);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: usize) -> Hash {
        Hash::of(&number.to_le_bytes())
    }

    fn begin(book: &mut RecentPurchases, number: usize) -> watch::Sender<PurchaseState> {
        let (sender, state) = watch::channel(PurchaseState::Working);
        book.insert(Purchase { id: id(number), token: Hash::ZERO, request: Hash::ZERO, state });
        sender
    }

    #[test]
    fn open_purchase_is_never_evicted_and_is_private() {
        let mut book = RecentPurchases::default();
        let _slow = begin(&mut book, 0);
        (1..=KEPT_MAX).for_each(|number| drop(begin(&mut book, number)));
        assert_eq!([0, 1, 2].map(|number| book.get(Hash::ZERO, id(number)).is_some()), [true, false, true]);
        assert!(book.get(Hash::of(b"another token"), id(0)).is_none());
    }

    #[test]
    fn abandoned_purchase_fails_and_frees_capacity() {
        let mut book = RecentPurchases::default();
        let mut open: Vec<_> = (0..OPEN_MAX).map(|number| begin(&mut book, number)).collect();
        assert!(book.is_full());
        open.remove(0);
        assert!(!book.is_full());
        assert!(matches!(book.get(Hash::ZERO, id(0)).unwrap().row().state, PurchaseState::Failed { .. }));
    }
}
