//! Appointments and dismissals.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

use crate::features::governance::{MAX_HOLDERS, TermRecord, terms};
use crate::rejection::{Field, Rejection, within};
use crate::types::{AccountId, ElectedRole, Office};
use crate::working::{ExecError, WorkingState};

/// Appoints an account to a role, or removes it.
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
pub struct RoleChange {
    pub role: ElectedRole,
    pub account: AccountId,
    /// `true` starts a new term. `false` ends the current term.
    pub appointed: bool,
}

impl fmt::Display for RoleChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {} {}",
            self.account,
            if self.appointed {
                "becomes"
            } else {
                "is no longer"
            },
            self.role
        )
    }
}

impl RoleChange {
    const fn office(&self) -> Office {
        Office::Role(self.role, self.account)
    }

    pub(super) fn check(&self, working: &WorkingState<'_>) -> Result<(), ExecError> {
        let terms = working.terms(self.role)?;
        let running = terms
            .iter()
            .filter(|(_, term)| term.is_running(working.now));
        let (own, others): (Vec<&(AccountId, TermRecord)>, Vec<_>) =
            running.partition(|(account, _)| *account == self.account);

        if self.appointed {
            working.must_not_be_jailed(&self.account)?;
            within(
                Field::RoleHolders,
                others.len().saturating_add(1) as u64,
                1,
                MAX_HOLDERS as u64,
            )?;
            terms::next_term(working, self.office())?;
        } else if own.is_empty() {
            return Err(Rejection::MissingRole {
                role: self.role,
                account: self.account,
            }
            .into());
        }
        Ok(())
    }

    pub(super) fn apply(&self, working: &mut WorkingState<'_>) -> Result<Self, ExecError> {
        if self.appointed {
            self.make_room(working)?;
            terms::begin(working, self.office())?;
        } else {
            terms::end(working, self.office())?;
        }
        Ok(Self {
            appointed: !self.appointed,
            ..*self
        })
    }

    /// Removes the record of the term that ended first, if the role has no room for another record.
    fn make_room(&self, working: &mut WorkingState<'_>) -> Result<(), ExecError> {
        let mut terms = working.terms(self.role)?;
        terms.retain(|(account, _)| *account != self.account);
        if terms.len() >= MAX_HOLDERS
            && let Some((_, account)) = terms
                .iter()
                .filter_map(|(account, term)| Some((term.until?, *account)))
                .min()
        {
            working.remove(TermRecord::key(Office::Role(self.role, account)));
        }
        Ok(())
    }
}
