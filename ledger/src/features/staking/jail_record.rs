//! The record of a jailed account.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::state::keyspace::key;
use crate::types::{AccountId, Hash, TimeMs};

/// An account's jail term for a proven offence. The account keeps its funds, but earns no rewards
/// and holds no role during the term.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct JailRecord {
    /// Time at which the last offence was proven.
    pub since: TimeMs,
    /// End of the term. Until then, the account gets no proposer fees or roles.
    pub until: TimeMs,
    /// Number of proven offences.
    pub offences: u32,
    /// Id of the transaction that proved the last offence.
    pub because: Hash,
}

impl JailRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cj";

    pub(crate) fn key(account: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&account.0])
    }
}

impl JailRecord {
    /// Returns whether the account is jailed at `now`.
    pub fn is_in_force(&self, now: TimeMs) -> bool {
        now < self.until
    }
}
