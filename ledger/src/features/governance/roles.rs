//! Role lookups for operations.

use super::{ElectedRole, Office, TermRecord};
use crate::rejection::Rejection;
use crate::state::StateError;
use crate::types::AccountId;
use crate::working::{ExecError, WorkingState};

/// Maximum number of holders of one role.
pub const MAX_HOLDERS: usize = 64;

/// Returns the smallest number that is more than half of `holders`.
pub(crate) const fn majority_of(holders: usize) -> usize {
    (holders >> 1).saturating_add(1)
}

impl WorkingState<'_> {
    /// Returns how many of the `holders` of a role must agree: more than half, and at least `floor`.
    ///
    /// The floor prevents a single remaining holder from deciding alone after the other terms have
    /// ended. It does not apply while one party runs the network, because that party appoints all
    /// holders anyway.
    pub(crate) fn majority(&self, holders: usize, floor: usize) -> usize {
        if self.is_run_by_one_party() {
            majority_of(holders)
        } else {
            majority_of(holders).max(floor)
        }
    }

    /// Returns whether this is a private mesh, or a test network that has not been handed over: one
    /// key is enough to act for its operators, or it has one validator.
    fn is_run_by_one_party(&self) -> bool {
        let chain = &self.chain;
        let has_sole_power = chain.operators.threshold == 1 || chain.validators.len() == 1;
        self.kind().is_membership_closed()
            || chain.context.chain.is_test_network() && has_sole_power
    }

    /// Returns whether an account currently holds a role. A jailed account holds none.
    pub(crate) fn holds(&self, role: ElectedRole, account: &AccountId) -> Result<bool, StateError> {
        let term: Option<TermRecord> = self.read(&TermRecord::key(Office::Role(role, *account)))?;
        Ok(term.is_some_and(|term| term.is_running(self.now))
            && self.jailed_until(account)?.is_none())
    }

    /// Rejects an account that does not hold the role.
    pub(crate) fn must_hold(
        &self,
        role: ElectedRole,
        account: &AccountId,
    ) -> Result<(), ExecError> {
        if self.holds(role, account)? {
            Ok(())
        } else {
            self.must_not_be_jailed(account)?;
            Err(Rejection::MissingRole {
                role,
                account: *account,
            }
            .into())
        }
    }

    /// Returns the current holders of a role, excluding jailed accounts, ordered by account id.
    /// Returns at most [`MAX_HOLDERS`].
    pub(crate) fn holders(&self, role: ElectedRole) -> Result<Vec<AccountId>, StateError> {
        let mut holders = Vec::new();
        for (account, term) in self.terms(role)? {
            if term.is_running(self.now) && self.jailed_until(&account)?.is_none() {
                holders.push(account);
            }
        }
        Ok(holders)
    }

    /// Returns the latest term of each current or recent holder of a role.
    pub(super) fn terms(
        &self,
        role: ElectedRole,
    ) -> Result<Vec<(AccountId, TermRecord)>, StateError> {
        self.scan_owned(&TermRecord::keys_of(role), None, MAX_HOLDERS)
    }
}
