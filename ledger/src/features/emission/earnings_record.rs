//! What the ledger itself paid an account.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::state::keyspace::key;
use crate::types::{AccountId, TimeMs, Uftns};

/// What an account was paid out of the emission for what nobody had to attest, ever.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema,
)]
pub struct EarningsRecord {
    /// For seats it held.
    pub validating: Uftns,
    /// For work on its node.
    pub hosting: Uftns,
    /// When it was paid last.
    pub paid_at: TimeMs,
}

impl EarningsRecord {
    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"cF";

    pub(crate) fn key(account: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&account.0])
    }
}
