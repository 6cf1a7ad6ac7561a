//! Usage of the daily allowance of regional discounts.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::state::keyspace::key;
use crate::types::{AccountId, Uftns};

/// The regional discounts that a requester received in one period. Without a cap on them, a requester could drain the
/// access fund by paying itself for work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct AllowanceRecord {
    /// The period of the last discount, in days since 1970.
    pub period: u64,
    /// Total discounts in that period.
    pub discounted: Uftns,
}

impl AllowanceRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cV";

    pub(crate) fn key(account: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&account.0])
    }
}
