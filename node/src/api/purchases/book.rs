//! The purchases that a node remembers.

use std::collections::VecDeque;

use mesh30k_api::purchases::{PurchaseRow, PurchaseState};
use mesh30k_ledger::types::Hash;
use tokio::sync::watch;

/// Purchases under way at a time; each has a thread.
pub(super) const OPEN_MAX: usize = 32;
/// Purchases remembered, with their outputs.
pub(super) const KEPT_MAX: usize = 256;

/// One purchase, as those see it who wait for it.
#[derive(Clone)]
pub(super) struct Purchase {
    pub(super) id: Hash,
    pub(super) token: Hash,
    /// Hash of what was asked for.
    pub(super) request: Hash,
    /// Its sender lives as long as the work goes on.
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
                PurchaseState::Failed { reason: "a defect of this program; the node's log says where".to_owned() }
            }
            (_, state) => state,
        };
        PurchaseRow { id: self.id, state }
    }
}

/// Oldest first.
#[derive(Default)]
pub(super) struct Book(VecDeque<Purchase>);

impl Book {
    pub(super) fn get(&self, token: Hash, id: Hash) -> Option<Purchase> {
        self.0.iter().find(|purchase| purchase.id == id && purchase.token == token).cloned()
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.iter().filter(|purchase| purchase.is_open()).count() >= OPEN_MAX
    }

    /// The oldest that has ended makes room.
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

    fn begin(book: &mut Book, number: usize) -> watch::Sender<PurchaseState> {
        let (sender, state) = watch::channel(PurchaseState::Working);
        book.insert(Purchase { id: id(number), token: Hash::ZERO, request: Hash::ZERO, state });
        sender
    }

    #[test]
    fn what_is_under_way_is_never_forgotten_and_shown_to_its_token_alone() {
        let mut book = Book::default();
        let _slow = begin(&mut book, 0);
        (1..=KEPT_MAX).for_each(|number| drop(begin(&mut book, number)));
        assert_eq!([0, 1, 2].map(|number| book.get(Hash::ZERO, id(number)).is_some()), [true, false, true]);
        assert!(book.get(Hash::of(b"another token"), id(0)).is_none());
    }

    #[test]
    fn work_that_ends_without_a_word_has_failed_and_frees_its_place() {
        let mut book = Book::default();
        let mut open: Vec<_> = (0..OPEN_MAX).map(|number| begin(&mut book, number)).collect();
        assert!(book.is_full());
        open.remove(0);
        assert!(!book.is_full());
        assert!(matches!(book.get(Hash::ZERO, id(0)).unwrap().row().state, PurchaseState::Failed { .. }));
    }
}
