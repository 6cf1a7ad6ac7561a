//! Declarations: an account's claims about itself. They take effect only after attestation.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

use crate::codec::encode;
use crate::state::keyspace::key;
pub use crate::types::Declaration;
use crate::types::{AccountId, Hash, Purpose, TimeMs};

/// A declaration awaiting attestations.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct DeclarationRecord {
    /// The declared value.
    pub what: Declaration,
    /// Hash of the supporting document, such as a bill, contract or certificate.
    pub evidence: Hash,
    /// Block time of the declaration.
    pub declared_at: TimeMs,
    /// Reviewers that have attested it.
    pub attested_by: BTreeSet<AccountId>,
}

impl DeclarationRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cG";

    /// Returns the storage key. An account has one record per kind of declaration.
    pub(crate) fn key(account: &AccountId, like: &Declaration) -> Vec<u8> {
        let sort = match like {
            Declaration::Region(_) => 0,
            Declaration::RenewablePpm(_) => 1,
            Declaration::Zone(_) => 2,
            Declaration::Hardware(_) => 3,
            Declaration::Purpose(_) => 4,
        };
        key(Self::PREFIX, &[&account.0, &[sort]])
    }
}

/// Key prefix of attested purposes. The value is the time at which the attestation expires.
pub(crate) const PURPOSES: &[u8] = b"cu";

pub(crate) fn purpose_key(account: &AccountId, purpose: Purpose) -> Vec<u8> {
    key(PURPOSES, &[&account.0, &encode(&purpose)])
}
