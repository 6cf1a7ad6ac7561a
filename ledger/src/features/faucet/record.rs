//! Faucet records: each account's last claim, and the daily total.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::state::keyspace::key;
use crate::types::{AccountId, Uftns};

/// An account's last claim.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub(crate) struct FaucetRecord {
    /// The day of the claim, in block time, counted from 1970.
    pub(crate) period: u64,
}

impl FaucetRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cf";

    pub(crate) fn key(account: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&account.0])
    }
}

/// Running total of the claims of one day, used to enforce the daily cap.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub(crate) struct FaucetPeriod {
    /// The day, in block time, counted from 1970.
    pub(crate) period: u64,
    /// The sum of all claims.
    pub(crate) paid: Uftns,
    /// The part of `paid` that went to accounts outside the vulnerable countries.
    pub(crate) paid_to_others: Uftns,
}

impl FaucetPeriod {
    pub(crate) const KEY: &'static [u8] = b"cX";
}
