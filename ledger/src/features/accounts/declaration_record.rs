//! What accounts say of themselves that others have to attest before it counts.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

use crate::state::keyspace::key;
use crate::types::{AccountId, Hash, Region, TimeMs};

/// What may be declared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Declaration {
    /// Where the account is; decides on discounts, premiums and priority.
    Region(Region),
    /// On-site or contracted renewable share of the energy of the account's node, parts per million.
    RenewablePpm(u32),
}

/// A declaration that waits for attestations.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct DeclarationRecord {
    /// What is said.
    pub what: Declaration,
    /// Hash of the document that shows it: a bill, a contract, a certificate.
    pub evidence: Hash,
    /// When it was said.
    pub declared_at: TimeMs,
    /// Reviewers and oracles who looked at it and found it true.
    pub attested_by: Vec<AccountId>,
}

impl DeclarationRecord {
    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"cG";

    /// One for each sort of thing that may be declared.
    pub(crate) fn key(account: &AccountId, like: &Declaration) -> Vec<u8> {
        let sort = match like {
            Declaration::Region(_) => 0,
            Declaration::RenewablePpm(_) => 1,
        };
        key(Self::PREFIX, &[&account.0, &[sort]])
    }
}

impl fmt::Display for Declaration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Region(region) => write!(f, "region {region}"),
            Self::RenewablePpm(ppm) => write!(f, "renewable share of {ppm} ppm"),
        }
    }
}
