//! Role lookups for operations, and appointments by vote.

use super::{ElectedRole, MAX_HOLDERS, RoleRecord, TERM_MS};
use crate::rejection::{Field, Rejection, within};
use crate::state::{StateError, decode_record};
use crate::types::AccountId;
use crate::working::{ExecError, WorkingState};

impl WorkingState<'_> {
    /// Returns whether an account currently holds a role. A jailed account holds none.
    pub(crate) fn holds(&self, role: ElectedRole, account: &AccountId) -> Result<bool, StateError> {
        let record: Option<RoleRecord> = self.read(&RoleRecord::key(role, account))?;
        Ok(record.is_some_and(|term| self.now < term.until) && self.jailed_until(account)?.is_none())
    }

    /// Rejects an account that does not hold the role.
    pub(crate) fn must_hold(&self, role: ElectedRole, account: &AccountId) -> Result<(), ExecError> {
        if self.holds(role, account)? {
            Ok(())
        } else {
            self.must_not_be_jailed(account)?;
            Err(Rejection::MissingRole { role, account: *account }.into())
        }
    }

    /// Returns the current holders of a role, excluding jailed accounts, ordered by account id. Returns at most
    /// [`MAX_HOLDERS`].
    pub(crate) fn holders(&self, role: ElectedRole) -> Result<Vec<AccountId>, StateError> {
        let prefix = RoleRecord::keys_of(role);
        let mut holders = Vec::new();
        for (key, value) in self.scan(&prefix, MAX_HOLDERS)? {
            let term: RoleRecord = decode_record(&key, &value)?;
            let account = key.strip_prefix(prefix.as_slice()).and_then(|id| <[u8; 20]>::try_from(id).ok());
            let corrupt =
                || StateError::Corrupt { key: hex::encode(&key), reason: "the key contains no valid account".into() };
            let account = AccountId(account.ok_or_else(corrupt)?);
            if self.now < term.until && self.jailed_until(&account)?.is_none() {
                holders.push(account);
            }
        }
        Ok(holders)
    }
}

/// Starts a new term, or ends the current one immediately.
pub(crate) fn appoint(
    working: &mut WorkingState<'_>,
    role: ElectedRole,
    account: &AccountId,
    appointed: bool,
) -> Result<(), ExecError> {
    let key = RoleRecord::key(role, account);
    if !appointed {
        if working.get(&key)?.is_none() {
            return Err(Rejection::MissingRole { role, account: *account }.into());
        }
        working.remove(key);
        return Ok(());
    }
    // Remove expired terms first, because a role may have at most `MAX_HOLDERS` records.
    for (old, value) in working.scan(&RoleRecord::keys_of(role), MAX_HOLDERS)? {
        let term: RoleRecord = decode_record(&old, &value)?;
        if term.until <= working.now {
            working.remove(old);
        }
    }
    let others = working.holders(role)?.into_iter().filter(|holder| holder != account).count();
    within(Field::RoleHolders, others.saturating_add(1) as u64, 1, MAX_HOLDERS as u64)?;
    let record = RoleRecord { since: working.now, until: working.now.plus_ms(TERM_MS) };
    working.write(key, &record);
    Ok(())
}
