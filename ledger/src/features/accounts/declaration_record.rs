//! Declarations: an account's claims about itself. They take effect only after attestation.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::state::keyspace::key;
pub use crate::types::Declaration;
use crate::types::{AccountId, Hash, TimeMs};

/// A declaration awaiting attestations.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct DeclarationRecord {
    /// The declared value.
    pub what: Declaration,
    /// Hash of the supporting document, such as a bill, contract or certificate.
    pub evidence: Hash,
    /// Block time of the declaration.
    pub declared_at: TimeMs,
    /// Reviewers and oracles that have attested it.
    pub attested_by: Vec<AccountId>,
}

impl DeclarationRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cG";

    /// Returns the storage key. An account has one record per kind of declaration.
    pub(crate) fn key(account: &AccountId, like: &Declaration) -> Vec<u8> {
        let sort = match like {
            Declaration::Region(_) => 0,
            Declaration::RenewablePpm(_) => 1,
        };
        key(Self::PREFIX, &[&account.0, &[sort]])
    }
}
