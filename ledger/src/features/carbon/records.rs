//! Records of carbon credits.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::state::keyspace::key;
use crate::types::AccountId;

/// Credits of one account, in micrograms of CO2e.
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
pub struct CreditRecord {
    /// Credits available to transfer or retire.
    pub held_ug: u64,
    /// Credits permanently retired.
    pub retired_ug: u64,
    /// The retired credits that have already offset a carbon charge.
    pub offset_ug: u64,
}

impl CreditRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cc";

    pub(crate) fn key(account: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&account.0])
    }
}

/// Credit totals over all accounts. Invariant: issued = held + retired.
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
    JsonSchema,
)]
pub struct CreditTotals {
    /// Total ever issued, in micrograms.
    pub issued_ug: u64,
    /// Total held by accounts, in micrograms.
    pub held_ug: u64,
    /// Total retired, in micrograms.
    pub retired_ug: u64,
}

impl CreditTotals {
    /// Key of this singleton record.
    pub(crate) const KEY: &'static [u8] = b"ct";

    /// Returns whether issued credits equal held plus retired credits.
    pub const fn is_conserved(&self) -> bool {
        matches!(self.held_ug.checked_add(self.retired_ug), Some(sum) if sum == self.issued_ug)
    }
}
