//! The award record.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

use crate::codec::encode;
use crate::records::{Deadline, Totals};
use crate::state::keyspace::key;
use crate::types::{AccountId, Contribution, Hash, Uftns, named_enum};

/// Who is rewarded, how much and for what.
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
pub struct AwardTerms {
    pub to: AccountId,
    /// Must be positive.
    pub amount: Uftns,
    pub kind: Contribution,
    /// Hash of the contribution or of its description, such as a listing's id or a blob's hash.
    pub evidence: Hash,
}

named_enum! {
    /// The stage that an award has reached.
    pub enum AwardStatus("award status") {
        /// Too few reviewers have endorsed it. It is forgotten at its deadline.
        Proposed = "proposed",
        /// Its amount is locked, and is paid at its deadline.
        Queued = "queued",
        /// The recipient was paid.
        Paid = "paid",
        /// The guardians cancelled it.
        Canceled = "canceled",
    }
}

/// An award. A paid or cancelled one stays on the ledger, so that the same terms cannot be endorsed
/// again.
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
pub struct Award {
    pub terms: AwardTerms,
    /// The reviewers that have endorsed it.
    pub reviewers: BTreeSet<AccountId>,
    /// The guardians that have signalled to cancel it.
    pub guardians: BTreeSet<AccountId>,
    pub status: AwardStatus,
    /// The end of the current stage.
    pub deadline: Deadline,
}

/// The total of the awards that were queued in one period.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub(crate) struct AwardPeriod {
    /// Days since 1970.
    pub(crate) period: u64,
    pub(crate) queued: Uftns,
}

impl AwardTerms {
    /// Returns the award's id. It covers all terms, so one award cannot block another for the same
    /// evidence.
    pub fn id(&self) -> Hash {
        Hash::derive("mesh30k award v1", &[&encode(self)])
    }

    /// Returns the fund that pays the award.
    pub(super) const fn fund<'a>(&self, totals: &'a mut Totals) -> &'a mut Uftns {
        if matches!(self.kind, Contribution::Climate) {
            &mut totals.carbon_pool
        } else {
            &mut totals.treasury
        }
    }
}

impl Award {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cm";

    pub(crate) fn key(id: &Hash) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0])
    }

    /// Returns whether the award is neither paid nor cancelled.
    pub const fn is_pending(&self) -> bool {
        matches!(self.status, AwardStatus::Proposed | AwardStatus::Queued)
    }

    /// Returns the funds that the record holds.
    pub fn locked(&self) -> Uftns {
        if self.status == AwardStatus::Queued {
            self.terms.amount
        } else {
            Uftns::ZERO
        }
    }
}

impl AwardPeriod {
    /// Key of this singleton record.
    pub(crate) const KEY: &'static [u8] = b"cM";
}
