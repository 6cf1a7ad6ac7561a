//! Member lookups and permission checks for operations.

use super::{InvitationRecord, MAX_INVITATIONS, MAX_MEMBERS, MemberRecord};
use crate::features::topology::index;
use crate::rejection::Rejection;
use crate::state::{StateError, decode_record};
use crate::types::{AccountId, NodeId};
use crate::working::{ExecError, WorkingState};

impl WorkingState<'_> {
    /// Returns all members, ordered by node id.
    pub(crate) fn members(&self) -> Result<Vec<MemberRecord>, StateError> {
        self.scan(MemberRecord::PREFIX, MAX_MEMBERS)?
            .iter()
            .map(|(key, value)| decode_record(key, value))
            .collect()
    }

    pub(super) fn invitations(&self) -> Result<Vec<InvitationRecord>, StateError> {
        let entries = self.scan(InvitationRecord::PREFIX, MAX_INVITATIONS)?;
        entries
            .iter()
            .map(|(key, value)| decode_record(key, value))
            .collect()
    }

    pub(super) fn must_have_members(&self) -> Result<(), Rejection> {
        if self.kind().is_membership_closed() {
            Ok(())
        } else {
            Err(Rejection::PrivateOnly)
        }
    }

    /// Returns an account's member record. Rejects other accounts, and all accounts of a public
    /// network.
    pub(crate) fn must_be_member(&self, account: &AccountId) -> Result<MemberRecord, ExecError> {
        self.must_have_members()?;
        let node: NodeId = self
            .read(&index::node_of_account(account))?
            .ok_or(Rejection::NotMember(*account))?;
        Ok(self.must_read(&MemberRecord::key(node))?)
    }

    pub(crate) fn is_operator(&self, member: &MemberRecord) -> bool {
        self.chain.operators.keys.contains(&member.account_key)
    }

    pub(crate) fn must_be_operator(&self, account: &AccountId) -> Result<MemberRecord, ExecError> {
        let member = self.must_be_member(account)?;
        if self.is_operator(&member) {
            Ok(member)
        } else {
            Err(Rejection::NotOperator(member.node).into())
        }
    }
}
