//! What newcomers have for their fees, and what the treasury gave for that today.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::state::keyspace::key;
use crate::types::{AccountId, Uftns};

/// The starter grant of an account. It is no part of the balance, so nothing but a fee can take from it and no vote counts it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct GrantRecord {
    pub left: Uftns,
}

impl GrantRecord {
    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"cK";

    pub(crate) fn key(account: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&account.0])
    }
}

/// What was granted on the last day on which anything was.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub(crate) struct GrantPeriod {
    /// Days of block time from 1970.
    pub(crate) period: u64,
    pub(crate) granted: Uftns,
}

impl GrantPeriod {
    pub(crate) const KEY: &'static [u8] = b"cW";
}
