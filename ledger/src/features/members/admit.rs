//! Admission of a machine that holds an invitation token.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::invite::latest_plausible_expiry;
use super::{
    InvitationRecord, InvitedRole, MAX_MEMBERS, MemberRecord, add_operator, check_possession,
};
use crate::codec::encode;
use crate::features::topology::register_host::create_node;
use crate::features::topology::{NodeRecord, SignedRegistration};
use crate::key_policy::KeyPolicy;
use crate::keys::{PublicKey, SecretKey, Signature, verify};
use crate::records::Tip;
use crate::rejection::{Done, Limit, Rejection};
use crate::signing::{ChainContext, Domain, signing_hash};
use crate::state::{StateError, StateRead, keyspace, read_or_corrupt};
use crate::types::{AccountId, Hash, MemberName, NodeId, TimeMs};
use crate::working::{Call, ExecError, WorkingState};

/// A machine's request to join a private mesh.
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
pub struct Application {
    /// The preferred name. A name that is taken gets a suffix, such as `-2`.
    pub name: MemberName,
    /// The only key of the member's account.
    pub account_key: PublicKey,
    /// The key for signing headers and votes, used if the member becomes a validator.
    pub validator_key: PublicKey,
    /// The node's registration, signed for [`Application::account`].
    pub node: SignedRegistration,
}

/// Admits an applicant to a private mesh. Any member may send it, because the invitation's
/// signature authorises it.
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
pub struct AdmitMember {
    pub application: Application,
    /// The invitation's key.
    pub invitation: PublicKey,
    /// The signature of that key over the application.
    pub signature: Signature,
    /// The signature of the account key over the application, as proof of possession.
    pub account_signature: Signature,
    /// The signature of the validator key over the application, as proof of possession.
    pub validator_signature: Signature,
}

/// A member was admitted.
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
#[error("{name} joined as node {node}")]
pub struct MemberAdmitted {
    pub node: NodeId,
    /// The name that the member received.
    pub name: MemberName,
}

impl Application {
    /// Signs the application with the secret key from an invitation token, and with the two keys
    /// that it names.
    pub fn sign(
        self,
        context: &ChainContext,
        invitation: &SecretKey,
        account: &SecretKey,
        validator: &SecretKey,
    ) -> AdmitMember {
        let message = self.message(context);
        AdmitMember {
            application: self,
            invitation: invitation.public(),
            signature: invitation.sign(message.as_bytes()),
            account_signature: account.sign(message.as_bytes()),
            validator_signature: validator.sign(message.as_bytes()),
        }
    }

    /// Returns the applicant's account id.
    pub fn account(&self) -> AccountId {
        KeyPolicy::single(self.account_key).account()
    }

    fn message(&self, context: &ChainContext) -> Hash {
        signing_hash(Domain::Application, context, &encode(self))
    }

    fn check_keys(&self, members: &[MemberRecord]) -> Result<(), Rejection> {
        if let Some(key) = [self.account_key, self.validator_key]
            .into_iter()
            .find(|key| !key.is_valid())
        {
            return Err(Rejection::BadKey(key));
        }
        if members
            .iter()
            .any(|member| member.validator_key == self.validator_key)
        {
            return Err(Rejection::AlreadyDone(Done::ValidatorKeyInUse(
                self.validator_key,
            )));
        }
        Ok(())
    }

    fn free_name(&self, members: &[MemberRecord]) -> MemberName {
        let is_free = |name: &MemberName| members.iter().all(|member| member.name != *name);
        let numbered = (2..=MAX_MEMBERS.saturating_add(1)).map(|number| self.name.numbered(number));
        std::iter::once(self.name.clone())
            .chain(numbered)
            .find(is_free)
            .unwrap_or_else(|| self.name.clone())
    }
}

impl AdmitMember {
    /// Checks whether a block at time `now` would admit the applicant. Returns `Ok(Err(..))` with
    /// the reason if not.
    pub fn check(
        &self,
        state: &dyn StateRead,
        now: TimeMs,
    ) -> Result<Result<(), Rejection>, StateError> {
        let tip: Tip = read_or_corrupt(state, keyspace::TIP)?;
        match self.admit(&mut WorkingState::open(state, tip.height.next(), now)?) {
            Ok(_) => Ok(Ok(())),
            Err(ExecError::Rejected(rejection)) => Ok(Err(rejection)),
            Err(ExecError::State(error)) => Err(error),
        }
    }

    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        _: &Call,
    ) -> Result<MemberAdmitted, ExecError> {
        self.admit(working)
    }

    fn admit(&self, working: &mut WorkingState<'_>) -> Result<MemberAdmitted, ExecError> {
        working.must_have_members()?;
        let application = &self.application;
        let account = self.application.account();
        let members = working.members()?;
        let mut invitation = self.usable_invitation(working, &members)?;
        if members.len() >= MAX_MEMBERS {
            let found = members.len() as u64;
            let max = MAX_MEMBERS as u64;
            return Err(Rejection::TooMany {
                what: Limit::Members,
                found,
                max,
            }
            .into());
        }
        application.check_keys(&members)?;

        let Application {
            account_key,
            validator_key,
            ..
        } = *application;
        let message = application.message(&working.chain.context);
        check_possession(&account_key, &message, &self.account_signature)?;
        check_possession(&validator_key, &message, &self.validator_signature)?;

        let policy = KeyPolicy::single(account_key);
        // Only a former member's account has a policy. It must not regain the access that hosts
        // have granted to it.
        if working
            .account_mut(&account)?
            .policy
            .replace(policy)
            .is_some()
        {
            return Err(Rejection::AlreadyDone(Done::KeyRetired(account_key)).into());
        }

        let record = create_node(working, account, &application.node, true)?;
        let node = record.id;
        let name = application.free_name(&members);
        let joined = working.now;
        working.write(NodeRecord::key(node), &record);
        let member = MemberRecord {
            node,
            name: name.clone(),
            account,
            account_key,
            validator_key,
            joined,
            is_leaving: false,
            is_temporary: invitation.role == InvitedRole::Temporary,
        };
        working.write(MemberRecord::key(node), &member);

        invitation.uses_left = invitation.uses_left.saturating_sub(1);
        invitation.admitted.push(node);
        working.write(InvitationRecord::key(&self.invitation), &invitation);
        if invitation.role == InvitedRole::Operator {
            add_operator(working, account_key)?;
        }

        Ok(MemberAdmitted { node, name })
    }

    fn usable_invitation(
        &self,
        working: &WorkingState<'_>,
        members: &[MemberRecord],
    ) -> Result<InvitationRecord, ExecError> {
        let invitation: InvitationRecord = working
            .read(&InvitationRecord::key(&self.invitation))?
            .ok_or(Rejection::UnknownInvitation)?;
        let message = self.application.message(&working.chain.context);
        if !verify(&self.invitation, message.as_bytes(), &self.signature) {
            return Err(Rejection::BadApplication.into());
        }

        // Check this before the uses and the expiry, so that an applicant that retries after a lost
        // reply learns that it was admitted.
        let account = self.application.account();
        if let Some(member) = members.iter().find(|member| member.account == account) {
            return Err(Rejection::AlreadyMember(member.node).into());
        }

        if invitation.uses_left == 0 {
            return Err(Rejection::InvitationUsedUp.into());
        }
        if working.now > invitation.expires {
            return Err(Rejection::InvitationExpired(invitation.expires).into());
        }
        let latest = latest_plausible_expiry(working.now);
        if invitation.expires > latest {
            return Err(Rejection::DeadlineTooFar {
                deadline: invitation.expires,
                latest,
            }
            .into());
        }
        Ok(invitation)
    }
}
