//! Per-account transaction queue of the mempool.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use mesh30k_ledger::execute::Urgency;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{AccountId, TimeMs, TxId, Uftns};

use super::QueuePosition;

/// A pending transaction.
#[derive(Clone, Debug)]
pub(super) struct PoolEntry {
    pub(super) id: TxId,
    pub(super) signed: SignedTransaction,
    pub(super) since: TimeMs,
    pub(super) payer: AccountId,
    /// The fee at the time of insertion.
    pub(super) fee: Uftns,
    pub(super) bytes: usize,
    pub(super) urgency: Urgency,
    /// The highest affordable fee per unit of weight, in uFTNS.
    pub(super) bid_uftns: u64,
    /// Whether it had its account's next nonce at the time of insertion.
    pub(super) was_next: bool,
}

/// Eviction priority of a transaction. A full pool evicts the lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Priority {
    /// Whether all earlier nonces are present. A transaction behind a nonce gap cannot be included.
    is_complete: bool,
    urgency: Urgency,
    bid_uftns: u64,
    /// Number of transactions from the same account that must be included before this one.
    before: Reverse<u64>,
}

/// The pending transactions of one account, in nonce order.
#[derive(Debug)]
pub(super) struct AccountQueue {
    /// The account's position in the round-robin queue.
    pub(super) turn: Option<QueuePosition>,
    /// The account's next nonce. Lower nonces are already consumed.
    next: u64,
    /// The first nonce at or after `next` that is not in the queue.
    missing: u64,
    /// Whether the ledger lets the account skip nonces, as it does for freezes and thaws.
    may_skip: bool,
    waiting: BTreeMap<u64, PoolEntry>,
}

impl AccountQueue {
    pub(super) fn new(account: &AccountId, next: u64) -> Self {
        Self {
            turn: None,
            next,
            missing: next,
            may_skip: account.scope().is_some(),
            waiting: BTreeMap::new(),
        }
    }

    pub(super) const fn waiting(&self) -> &BTreeMap<u64, PoolEntry> {
        &self.waiting
    }

    pub(super) fn get(&self, nonce: u64) -> Option<&SignedTransaction> {
        self.waiting.get(&nonce).map(|waiting| &waiting.signed)
    }

    /// Returns whether `nonce` and all nonces that must be consumed before it are in the queue.
    pub(super) const fn is_gapless(&self, nonce: u64) -> bool {
        self.may_skip || nonce < self.missing
    }

    /// Returns the first unconsumed nonce that is not in the queue.
    pub(super) const fn missing_nonce(&self) -> u64 {
        self.missing
    }

    /// Returns the first transaction at or after `nonce` that a global freeze does not stop.
    pub(super) fn first_exempt(&self, nonce: u64) -> Option<&SignedTransaction> {
        let mut later = self
            .waiting
            .range(nonce..)
            .map(|(_, waiting)| &waiting.signed);
        later.find(|signed| signed.tx.op.passes_global_freeze())
    }

    /// Computes the eviction priority for `nonce`. The transaction need not be in the queue yet.
    pub(super) fn priority(&self, nonce: u64, urgency: Urgency, bid_uftns: u64) -> Priority {
        let before = Reverse(nonce.saturating_sub(self.next));
        Priority {
            is_complete: self.may_skip || nonce <= self.missing,
            urgency,
            bid_uftns,
            before,
        }
    }

    /// Returns the priority of the last transaction, which can be evicted without creating a nonce
    /// gap.
    pub(super) fn last_priority(&self) -> Option<Priority> {
        let (nonce, last) = self.waiting.last_key_value()?;
        Some(self.priority(*nonce, last.urgency, last.bid_uftns))
    }

    pub(super) fn insert(&mut self, nonce: u64, waiting: PoolEntry) {
        self.waiting.insert(nonce, waiting);
        self.find_nonce_gap();
    }

    pub(super) fn remove(&mut self, nonce: u64) -> Option<PoolEntry> {
        if (self.next..self.missing).contains(&nonce) {
            self.missing = nonce;
        }
        self.waiting.remove(&nonce)
    }

    /// Advances the next nonce to `next`, and removes and returns the transactions below it.
    pub(super) fn advance(&mut self, next: u64) -> BTreeMap<u64, PoolEntry> {
        self.next = self.next.max(next);
        self.missing = self.missing.max(next);
        self.find_nonce_gap();
        let rest = self.waiting.split_off(&next);
        std::mem::replace(&mut self.waiting, rest)
    }

    fn find_nonce_gap(&mut self) {
        let run = self
            .waiting
            .range(self.missing..)
            .zip(self.missing..)
            .take_while(|((nonce, _), wanted)| *nonce == wanted);
        self.missing = self.missing.saturating_add(run.count() as u64);
    }
}
