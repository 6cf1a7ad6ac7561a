//! Offices that are held for a term.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use super::{AccountId, ElectedRole, NodeId};

/// An office and its holder.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Office {
    /// An account's elected role.
    Role(ElectedRole, AccountId),
    /// A node's seat in the validator set.
    Validator(NodeId),
}
