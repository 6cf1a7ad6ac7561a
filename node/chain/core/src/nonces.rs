//! Nonce management for an account that has many transactions in flight.
//!
//! The ledger executes an account's transactions in nonce order, and each nonce once. Two rules
//! follow:
//!
//! - **Safety.** An operation may be signed again only after its earlier transaction can no longer
//!   execute. Leaving the local mempool is not enough, because another node may still hold it.
//!   [`InFlight::fate`] decides this from final state only.
//! - **Liveness.** An unused nonce blocks all later ones. [`NonceAllocator`] hands out the lowest
//!   free nonce and finds the gaps that no sender will fill.
//!
//! Nothing is persisted. After a restart, or if another program uses the same key, two transactions
//! may get the same nonce. The ledger executes one of them, and the other is signed again.

use std::collections::BTreeSet;

use mesh30k_ledger::types::{Height, TimeMs};

/// The nonces of one account that senders have reserved.
///
/// In all methods, `next_nonce` is the account's next nonce in the final state, and `is_pending`
/// returns whether the mempool holds a transaction with a given nonce.
#[derive(Debug, Default)]
pub struct NonceAllocator {
    reserved: BTreeSet<u64>,
}

impl NonceAllocator {
    /// Reserves the lowest nonce that is not used, reserved or pending.
    pub fn reserve(&mut self, next_nonce: u64, is_pending: impl Fn(u64) -> bool) -> u64 {
        let is_free = |nonce: &u64| !self.reserved.contains(nonce) && !is_pending(*nonce);
        let nonce = (next_nonce..u64::MAX).find(is_free).unwrap_or(u64::MAX);
        self.reserved.insert(nonce);
        nonce
    }

    /// Reserves a free nonce that blocks the nonce `blocked`, if there is one.
    ///
    /// The search goes down from `blocked` and stops at the first reserved nonce. The holder of
    /// that reservation fills the gaps below it.
    pub fn reserve_gap(
        &mut self,
        next_nonce: u64,
        blocked: u64,
        is_pending: impl Fn(u64) -> bool,
    ) -> Option<u64> {
        let mut unreserved = (next_nonce..blocked)
            .rev()
            .take_while(|nonce| !self.reserved.contains(nonce));
        let gap = unreserved.find(|nonce| !is_pending(*nonce))?;
        self.reserved.insert(gap);
        Some(gap)
    }

    /// Ends a reservation.
    pub fn release(&mut self, nonce: u64) {
        self.reserved.remove(&nonce);
    }
}

/// A submitted transaction that this node has not seen in a final block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InFlight {
    pub nonce: u64,
    pub valid_until: TimeMs,
    /// The height of the last final block when the transaction was signed.
    pub signed_at: Height,
}

/// What a node knows about an account at its last final block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccountView {
    pub next_nonce: u64,
    /// The time of the block.
    pub time: TimeMs,
    /// The node has seen every block above this height. Snapshot sync raises it.
    pub complete_above: Height,
}

/// Whether an [`InFlight`] transaction has executed or still can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It has not executed, but still can.
    Pending,
    /// It has not executed and never will, because it expired or another transaction used its
    /// nonce.
    Dead,
    /// Its nonce was used in a block that this node skipped, so it may have executed.
    Unknown,
}

impl InFlight {
    /// Returns the transaction's fate. The caller must look for the transaction in the final blocks
    /// after it has read `view`, and ignore the result if it is there.
    pub fn fate(&self, view: &AccountView) -> Fate {
        if view.next_nonce <= self.nonce {
            if view.time > self.valid_until {
                Fate::Dead
            } else {
                Fate::Pending
            }
        } else if view.complete_above <= self.signed_at {
            Fate::Dead
        } else {
            Fate::Unknown
        }
    }
}

#[cfg(test)]
mod tests;
