//! The record of an account's stake.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::records::Deadline;
use crate::state::keyspace::key;
use crate::types::{AccountId, Uftns};
pub use crate::types::{StakeRole, StakeRoleError};

/// An account's bonded and unbonding amounts. Their sum is its stake.
#[derive(
    Debug,
    Clone,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct BondRecord {
    /// Maps each role to its bonded stake.
    pub bonded: BTreeMap<StakeRole, Uftns>,
    /// Stake that is unbonding and still slashable.
    pub unbonding: Vec<Unbonding>,
    /// Total slashed so far.
    pub slashed: Uftns,
}

impl BondRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"ck";

    pub(crate) fn key(account: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&account.0])
    }
}

/// An amount of stake that is unbonding.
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
pub struct Unbonding {
    /// The role for which the stake was bonded.
    pub role: StakeRole,
    pub amount: Uftns,
    /// End of the unbonding period. Freezes postpone it, so that an offender cannot use one to
    /// escape slashing.
    pub until: Deadline,
}

impl BondRecord {
    /// Returns the slashable stake for a role, including unbonding stake.
    pub fn answering(&self, role: StakeRole) -> Uftns {
        let bonded = self.bonded.get(&role).copied().unwrap_or_default();
        let leaving = self.unbonding.iter().filter(|part| part.role == role);
        Uftns(leaving.fold(bonded.0, |sum, part| sum.saturating_add(part.amount.0)))
    }

    /// Slashes up to `amount` for a role, from bonded stake first and then from unbonding stake.
    /// Returns the amount slashed.
    pub(crate) fn take(&mut self, role: StakeRole, amount: Uftns) -> Uftns {
        let mut wanted = amount.0;
        let bonded = self.bonded.entry(role).or_default();
        let deducted = bonded.0.min(wanted);
        bonded.0 = bonded.0.saturating_sub(deducted);
        wanted = wanted.saturating_sub(deducted);

        for part in self.unbonding.iter_mut().filter(|part| part.role == role) {
            let deducted = part.amount.0.min(wanted);
            part.amount.0 = part.amount.0.saturating_sub(deducted);
            wanted = wanted.saturating_sub(deducted);
        }

        self.bonded.retain(|_, amount| !amount.is_zero());
        self.unbonding.retain(|part| !part.amount.is_zero());
        let taken = Uftns(amount.0.saturating_sub(wanted));
        self.slashed = Uftns(self.slashed.0.saturating_add(taken.0));
        taken
    }
}
