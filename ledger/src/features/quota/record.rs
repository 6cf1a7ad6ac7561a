//! Quota: units of work that cost their holder no more than the voted price, by capability and period.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::state::keyspace::key;
use crate::types::{AccountId, Capabilities, EscrowId, Hash, Region, TimeMs, Uftns};

/// One account's quota for one capability.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema,
)]
pub struct QuotaRecord {
    /// Units per period that the account owns, allocated for its agents or bought.
    pub allocated: u64,
    /// Units borrowed from other accounts.
    pub borrowed: u64,
    /// Owned units lent to other accounts.
    pub lent: u64,
    /// Owned units in open offers.
    pub offered: u64,
    /// Units that the account's tasks drew from other accounts in an emergency.
    pub drawn: u64,
    /// Units that other accounts' tasks drew from this account in an emergency.
    pub yielded: u64,
    /// Units reserved for each of the account's open tasks.
    pub reserved: BTreeMap<EscrowId, u64>,
    /// Reserved units consumed in `period`.
    pub used: u64,
    /// Number of the quota period, counted from the Unix epoch.
    pub period: u64,
    /// Number of the account's open offers and active loans.
    pub open: u32,
}

impl QuotaRecord {
    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"cQ";

    pub(crate) fn key(account: &AccountId, capability: Capabilities) -> Vec<u8> {
        key(Self::PREFIX, &[&account.0, &capability.0.to_be_bytes()])
    }
}

impl QuotaRecord {
    /// The same in a period: what was used before counts no more.
    #[must_use]
    pub(crate) fn in_period(mut self, period: u64) -> Self {
        if self.period != period {
            (self.period, self.used) = (period, 0);
        }
        self
    }

    /// What all its open tasks have set aside.
    #[must_use]
    pub fn reserved_units(&self) -> u64 {
        self.reserved.values().fold(0, |sum: u64, units| sum.saturating_add(*units))
    }

    /// Of its own, what is neither lent nor offered.
    #[must_use]
    pub const fn kept(&self) -> u64 {
        self.allocated.saturating_sub(self.lent).saturating_sub(self.offered)
    }

    /// What its tasks may set aside in all.
    #[must_use]
    pub const fn usable(&self) -> u64 {
        self.kept().saturating_add(self.borrowed).saturating_add(self.drawn).saturating_sub(self.yielded)
    }

    /// What is neither set aside nor used in this period.
    #[must_use]
    pub fn free(&self) -> u64 {
        self.usable().saturating_sub(self.reserved_units()).saturating_sub(self.used)
    }

    /// What may be lent or sold: free, and its own.
    #[must_use]
    pub fn tradeable(&self) -> u64 {
        self.free().min(self.kept())
    }

    /// Whether no more is lent, offered and set aside than there is. A loan that went back from under an emergency's draw leaves
    /// nothing to set aside until the draw ends.
    #[must_use]
    pub fn is_within(&self) -> bool {
        self.lent.checked_add(self.offered).is_some_and(|away| away <= self.allocated)
            && self.reserved_units() <= self.usable()
    }
}

/// A quota offer or active loan. A sale offer is removed once it is accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct QuotaOffer {
    pub owner: AccountId,
    pub capability: Capabilities,
    /// Units per period.
    pub units: u64,
    /// Total price.
    pub price: Uftns,
    /// Loan duration in periods, including the current one. Absent for a permanent sale.
    pub periods: Option<u32>,
    /// The active loan, if the quota has been borrowed.
    pub lent: Option<QuotaLoan>,
}

impl QuotaOffer {
    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"cO";

    pub(crate) fn key(id: &Hash) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0])
    }
}

/// An active quota loan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct QuotaLoan {
    /// The borrower's account.
    pub borrower: AccountId,
    /// Time at which the quota is returned automatically.
    pub until: TimeMs,
}

/// Quota drawn for one task during an emergency.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct QuotaDraw {
    /// The region of the emergency.
    pub region: Region,
    /// The account that opened the task.
    pub opener: AccountId,
    pub capability: Capabilities,
    /// The tasks that the quota was drawn from, least urgent first.
    pub taken: Vec<TakenQuota>,
}

impl QuotaDraw {
    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"cD";

    pub(crate) fn key(task: &EscrowId) -> Vec<u8> {
        key(Self::PREFIX, &[&task.0])
    }
}

/// Quota drawn from one task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct TakenQuota {
    /// The account that owns the quota.
    pub owner: AccountId,
    /// The task that had reserved the quota. The quota returns to it if it is still open.
    pub escrow: EscrowId,
    pub units: u64,
}

impl QuotaDraw {
    /// All of it.
    #[must_use]
    pub fn units(&self) -> u64 {
        self.taken.iter().fold(0, |sum: u64, taken| sum.saturating_add(taken.units))
    }
}
