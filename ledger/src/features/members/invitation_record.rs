//! The record of an invitation.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::MAX_MEMBERS;
use crate::keys::PublicKey;
use crate::state::keyspace::key;
use crate::types::{NodeId, TimeMs};

/// Maximum number of stored invitations.
pub const MAX_INVITATIONS: usize = 256;

/// Maximum number of uses of an invitation for temporary members. They come and go, so it exceeds
/// [`MAX_MEMBERS`].
const MAX_TEMPORARY_USES: u32 = 100_000;

/// What an invitation makes of the machines that join with it.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum InvitedRole {
    /// A member that stays until it is removed.
    Member,
    /// A member that can also invite, remove and freeze.
    Operator,
    /// A member that never becomes a validator or an operator, has no vote, and is removed after it
    /// leaves.
    Temporary,
}

impl InvitedRole {
    /// Returns the maximum number of machines that one invitation may admit.
    pub const fn uses_max(self) -> u32 {
        match self {
            Self::Member | Self::Operator => MAX_MEMBERS as u32,
            Self::Temporary => MAX_TEMPORARY_USES,
        }
    }
}

/// An invitation to a private mesh. The invitation token holds the secret key, and the ledger only
/// the public key.
///
/// The record is kept when it is used up or has expired, so that a late applicant learns the
/// reason. It is pruned when a new invitation needs the space.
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
pub struct InvitationRecord {
    /// The key that signs applications.
    pub key: PublicKey,
    /// The operator that created the invitation.
    pub issuer: NodeId,
    /// The last block time at which the invitation is valid.
    pub expires: TimeMs,
    /// Number of machines that may still join with it.
    pub uses_left: u32,
    /// The role of the admitted members.
    pub role: InvitedRole,
    /// The nodes that joined with it, without the temporary members that have left.
    pub admitted: Vec<NodeId>,
}

impl InvitationRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"gi";

    pub(crate) fn key(public: &PublicKey) -> Vec<u8> {
        key(Self::PREFIX, &[&public.0])
    }

    /// Returns whether a machine can join with this invitation at `now`.
    pub fn is_usable(&self, now: TimeMs) -> bool {
        self.uses_left > 0 && now <= self.expires
    }
}
