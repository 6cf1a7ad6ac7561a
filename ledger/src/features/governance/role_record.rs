//! Elected roles: oracle, reviewer and guardian.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;

use crate::codec::encode;
use crate::state::keyspace::key;
use crate::types::{AccountId, TimeMs};
pub use crate::types::{ElectedRole, ElectedRoleError};

/// Length of a term in a role: 90 days.
pub const TERM_MS: u64 = 90 * 24 * 3_600 * 1_000;
/// Maximum number of holders of one role.
pub const MAX_HOLDERS: usize = 64;

/// An account's term in a role.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    serde::Serialize,
    serde::Deserialize,
    JsonSchema,
)]
pub struct RoleRecord {
    pub since: TimeMs,
    /// End of the term (exclusive).
    pub until: TimeMs,
}

impl RoleRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"go";

    /// Returns the key prefix of all holders of one role.
    pub(crate) fn keys_of(role: ElectedRole) -> Vec<u8> {
        key(Self::PREFIX, &[&encode(&role)])
    }

    pub(crate) fn key(role: ElectedRole, account: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&encode(&role), &account.0])
    }
}
