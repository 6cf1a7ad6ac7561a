//! The record of an invitation.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::keys::PublicKey;
use crate::state::keyspace::key;
use crate::types::{NodeId, TimeMs};

/// Maximum number of stored invitations.
pub const MAX_INVITATIONS: usize = 256;

/// An invitation to a private mesh. The invitation token holds the secret key, and the ledger only the public key.
///
/// The record is kept when it is used up or has expired, so that a late applicant learns the reason. It is pruned when
/// a new invitation needs the space.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct InvitationRecord {
    /// The key that signs applications.
    pub key: PublicKey,
    /// The operator that created the invitation.
    pub issuer: NodeId,
    /// The last block time at which the invitation is valid.
    pub expires: TimeMs,
    /// Number of machines that may still join with it.
    pub uses_left: u32,
    /// Whether the admitted members become operators.
    pub is_admin: bool,
    /// The nodes that joined with it.
    pub admitted: Vec<NodeId>,
}

impl InvitationRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"gi";

    pub(crate) fn key(public: &PublicKey) -> Vec<u8> {
        key(Self::PREFIX, &[&public.0])
    }

    /// Returns whether a machine can join with this invitation at `now`.
    #[must_use]
    pub fn is_usable(&self, now: TimeMs) -> bool {
        self.uses_left > 0 && now <= self.expires
    }
}
