//! The record of a member.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::keys::PublicKey;
use crate::state::keyspace::key;
use crate::types::{AccountId, MemberName, NodeId, TimeMs};

/// Maximum number of members in a private mesh.
pub const MAX_MEMBERS: usize = 64;

/// A member of a private mesh: one node and its account.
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
pub struct MemberRecord {
    pub node: NodeId,
    /// The member's name, unique in the mesh.
    pub name: MemberName,
    pub account: AccountId,
    /// The account's only key. The member is an operator if this is one of the operator keys.
    pub account_key: PublicKey,
    /// The key with which the member signs headers and votes while it is a validator.
    pub validator_key: PublicKey,
    /// Block time of the admission.
    pub joined: TimeMs,
    /// Whether the member was removed, but stays until other members have replaced it as a
    /// validator.
    pub is_leaving: bool,
    /// Whether the member joined with an invitation for temporary members.
    pub is_temporary: bool,
}

impl MemberRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"tm";

    pub(crate) fn key(node: NodeId) -> Vec<u8> {
        key(Self::PREFIX, &[&node.0.to_be_bytes()])
    }

    /// Returns whether the member may vote on a proposal that was opened at `opened_at`.
    pub fn may_vote(&self, opened_at: TimeMs) -> bool {
        !self.is_leaving && !self.is_temporary && self.joined <= opened_at
    }
}
