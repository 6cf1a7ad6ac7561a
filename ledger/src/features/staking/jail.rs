//! Jailing of accounts with a proven offence, whether or not they have stake.

use super::JailRecord;
use crate::parameters::Parameter;
use crate::rejection::Rejection;
use crate::state::StateError;
use crate::types::{AccountId, Hash, TimeMs};
use crate::working::{ExecError, WorkingState};

impl WorkingState<'_> {
    /// Returns the end of the account's jail term, if it is jailed.
    pub(crate) fn jailed_until(&self, id: &AccountId) -> Result<Option<TimeMs>, StateError> {
        let record: Option<JailRecord> = self.read(&JailRecord::key(id))?;
        Ok(record
            .filter(|record| record.is_in_force(self.now))
            .map(|record| record.until))
    }

    /// Rejects a jailed account.
    pub(crate) fn must_not_be_jailed(&self, id: &AccountId) -> Result<(), ExecError> {
        match self.jailed_until(id)? {
            Some(until) => Err(Rejection::Jailed {
                account: *id,
                until,
            }
            .into()),
            None => Ok(()),
        }
    }

    /// Jails an account, or extends its current term by a full term. Returns the end of the term.
    pub(crate) fn jail(&mut self, id: &AccountId, because: &Hash) -> Result<TimeMs, ExecError> {
        let key = JailRecord::key(id);
        let before: Option<JailRecord> = self.read(&key)?;
        let from = before.map_or(self.now, |record| record.until.max(self.now));
        let until = from.plus_ms(self.parameter(Parameter::JailMs));
        let offences = before.map_or(0, |record| record.offences).saturating_add(1);
        self.write(
            key,
            &JailRecord {
                since: self.now,
                until,
                offences,
                because: *because,
            },
        );
        Ok(until)
    }
}
