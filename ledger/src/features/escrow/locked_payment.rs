//! The record of a payment that waits for the key of its output.

use borsh::{BorshDeserialize, BorshSerialize};

use super::Seal;
use crate::features::pricing::Price;
use crate::records::Deadline;
use crate::state::keyspace::key;
use crate::types::{AccountId, EscrowId, Hash, Uftns};

/// How long a host has to reveal a key after the release: one hour.
pub const REVEAL_WINDOW_MS: u64 = 3_600_000;
/// How long a requester has to prove that a revealed key opens wrong bytes: one hour.
pub const PROOF_WINDOW_MS: u64 = 3_600_000;
/// How long the record of a refunded payment is kept: one week.
pub const REFUND_RECORD_MS: u64 = 604_800_000;

/// The price and the charges of a released part whose receipt has a [`Seal`]. Its id is
/// [`TaskReport::payment_id`](super::TaskReport::payment_id).
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct LockedPayment {
    pub escrow: EscrowId,
    /// The host's account.
    pub worker: AccountId,
    /// The ledger holds its total.
    pub price: Price,
    /// The opener's retired credits that the part has used, in micrograms. A refund returns them.
    pub offset_ug: u64,
    /// The credits that the opener gets when the lock ends with a payment, in micrograms.
    pub credits_ug: u64,
    /// The receipt's seal.
    pub seal: Seal,
    pub status: LockStatus,
    /// The end of the window that belongs to the status.
    pub deadline: Deadline,
}

/// The status of a [`LockedPayment`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum LockStatus {
    /// The host has not revealed the key yet.
    Unrevealed,
    /// The host has revealed this key.
    Revealed(Hash),
    /// The requester has its money back. The record stays for a week, so that the host knows that
    /// it owes no key.
    Refunded,
}

impl LockedPayment {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"c1";
    /// Key prefix of the index of unrevealed payments.
    pub(crate) const LOCKS: &'static [u8] = b"c2";
    /// Key prefix of the sums that are held for each account.
    pub(crate) const TOTALS: &'static [u8] = b"c3";

    pub(crate) fn key(id: &Hash) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0])
    }

    /// Returns the prefix of the index from the ids of an account's [`LockStatus::Unrevealed`]
    /// payments to their locks.
    pub(crate) fn locks_prefix(worker: &AccountId) -> Vec<u8> {
        key(Self::LOCKS, &[&worker.0])
    }

    /// Returns the key of the sum of all base prices that are held for an account.
    pub(crate) fn total_key(worker: &AccountId) -> Vec<u8> {
        key(Self::TOTALS, &[&worker.0])
    }

    /// Returns the funds that this record holds.
    pub(crate) const fn locked(&self) -> Uftns {
        if matches!(self.status, LockStatus::Refunded) {
            Uftns::ZERO
        } else {
            self.price.total
        }
    }

    /// Returns this payment's key in that index.
    pub(super) fn lock_key(&self, id: &Hash) -> Vec<u8> {
        key(&Self::locks_prefix(&self.worker), &[&id.0])
    }
}
