//! Grant records: each new host's fee allowance, and the daily total granted.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::state::keyspace::key;
use crate::types::{AccountId, Uftns};

/// An account's starter grant. It is separate from the balance: it pays only fees and has no voting
/// weight.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
pub struct GrantRecord {
    pub left: Uftns,
}

impl GrantRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cK";

    pub(crate) fn key(account: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&account.0])
    }
}

/// Running total of the grants issued in one day, used to enforce the daily cap.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub(crate) struct GrantPeriod {
    /// The day, in block time, counted from 1970.
    pub(crate) period: u64,
    pub(crate) granted: Uftns,
}

impl GrantPeriod {
    pub(crate) const KEY: &'static [u8] = b"cW";
}
