//! Creating and revoking invitations.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{InvitationRecord, InvitedRole, MAX_INVITATIONS};
use crate::keys::PublicKey;
use crate::rejection::{Done, Field, Limit, Rejection, within};
use crate::state::StateError;
use crate::types::{PERIOD_MS, TimeMs};
use crate::working::{Call, ExecError, WorkingState};

/// Maximum lifetime of an invitation: 30 days.
pub const MAX_INVITATION_MS: u64 = 30 * PERIOD_MS;

/// Creates an invitation to a private mesh. Only an operator may send it.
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
pub struct CreateInvitation {
    /// The public half of the invitation token's key.
    pub key: PublicKey,
    /// Expiry time, at most [`MAX_INVITATION_MS`] after the block.
    pub expires: TimeMs,
    /// Number of machines that may join, 1 to [`InvitedRole::uses_max`].
    pub uses: u32,
    /// The role of those machines.
    pub role: InvitedRole,
}

/// An invitation was created.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("invitation {key} created, valid until {expires}")]
pub struct InvitationCreated {
    pub key: PublicKey,
    /// Expiry time.
    pub expires: TimeMs,
}

/// Revokes an invitation. Members that joined with it stay. Only an operator may send it.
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
pub struct RevokeInvitation {
    /// The invitation's key.
    pub key: PublicKey,
}

/// An invitation was revoked.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("invitation {key} revoked")]
pub struct InvitationRevoked {
    pub key: PublicKey,
}

impl CreateInvitation {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<InvitationCreated, ExecError> {
        let Self {
            key,
            expires,
            uses,
            role,
        } = *self;
        let issuer = working.must_be_operator(&call.account)?.node;
        within(
            Field::InvitationUses,
            u64::from(uses),
            1,
            role.uses_max().into(),
        )?;

        let time = working.now;
        let latest = working.now.plus_ms(MAX_INVITATION_MS);
        if expires <= time {
            return Err(Rejection::DeadlinePassed {
                deadline: expires,
                time,
            }
            .into());
        }
        if expires > latest {
            return Err(Rejection::DeadlineTooFar {
                deadline: expires,
                latest,
            }
            .into());
        }

        if !key.is_valid() {
            return Err(Rejection::BadKey(key).into());
        }
        if working.get(&InvitationRecord::key(&key))?.is_some() {
            return Err(Rejection::AlreadyDone(Done::InvitationExists).into());
        }

        make_room(working)?;
        let record = InvitationRecord {
            key,
            issuer,
            expires,
            uses_left: uses,
            role,
            admitted: Vec::new(),
        };
        working.write(InvitationRecord::key(&key), &record);
        Ok(InvitationCreated { key, expires })
    }
}

impl RevokeInvitation {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<InvitationRevoked, ExecError> {
        working.must_be_operator(&call.account)?;
        let key = InvitationRecord::key(&self.key);
        working.get(&key)?.ok_or(Rejection::UnknownInvitation)?;
        working.remove(key);
        Ok(InvitationRevoked { key: self.key })
    }
}

/// Returns the latest expiry that is plausible at `now`. An invitation that expires later must have
/// been created while the clock was far ahead.
pub(super) fn latest_plausible_expiry(now: TimeMs) -> TimeMs {
    now.plus_ms(MAX_INVITATION_MS).plus_ms(PERIOD_MS)
}

/// Deletes the invitations that had expired before block time went back. Nobody revokes an expired
/// token, so a slow clock must not revive it.
pub(crate) fn on_rewind(working: &mut WorkingState<'_>) -> Result<(), StateError> {
    for invitation in working.invitations()? {
        if invitation.expires < working.tip.time {
            working.remove(InvitationRecord::key(&invitation.key));
        }
    }
    Ok(())
}

/// Revokes every invitation that has uses left. The blocks that a recovery drops may have revoked
/// or used any of them.
pub(crate) fn on_recovery(working: &mut WorkingState<'_>) -> Result<(), StateError> {
    for invitation in working.invitations()? {
        if invitation.uses_left > 0 {
            working.remove(InvitationRecord::key(&invitation.key));
        }
    }
    Ok(())
}

/// Prunes postdated invitations. If the table is still full, prunes the unusable invitation with
/// the earliest expiry.
fn make_room(working: &mut WorkingState<'_>) -> Result<(), ExecError> {
    let latest = latest_plausible_expiry(working.now);
    let (postdated, remaining): (Vec<_>, Vec<_>) = working
        .invitations()?
        .into_iter()
        .partition(|old| old.expires > latest);
    for old in &postdated {
        working.remove(InvitationRecord::key(&old.key));
    }
    if remaining.len() < MAX_INVITATIONS {
        return Ok(());
    }

    let full = Rejection::TooMany {
        what: Limit::Invitations,
        found: remaining.len() as u64,
        max: MAX_INVITATIONS as u64,
    };
    let oldest = remaining
        .iter()
        .filter(|old| !old.is_usable(working.now))
        .min_by_key(|old| old.expires)
        .ok_or(full)?;
    working.remove(InvitationRecord::key(&oldest.key));
    Ok(())
}
