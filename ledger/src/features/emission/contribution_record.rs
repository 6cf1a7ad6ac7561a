//! Contribution claims and emission accounting.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::state::keyspace::key;
use crate::types::contribution::KINDS;
use crate::types::{AccountId, Hash, TimeMs, Uftns};
pub use crate::types::{Contribution, ContributionError};

/// A claimed contribution. Its evidence cannot be reused, even if the claim is never paid.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ContributionRecord {
    /// The claimant.
    pub account: AccountId,
    pub kind: Contribution,
    /// The requested reward.
    pub amount: Uftns,
    /// Reviewers who attested, in order.
    pub attested_by: Vec<AccountId>,
    /// Time of payment, or `None` until enough reviewers have attested.
    pub paid_at: Option<TimeMs>,
    /// The amount paid. It may be less than requested if the period's emission budget for this kind ran out.
    pub paid: Uftns,
}

impl ContributionRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cm";

    pub(crate) fn key(evidence: &Hash) -> Vec<u8> {
        key(Self::PREFIX, &[&evidence.0])
    }
}

/// Emission paid for attested contributions in the current period.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct EmissionRecord {
    /// The period: block time / [`PERIOD_MS`](crate::types::PERIOD_MS).
    pub period: u64,
    /// Amount paid per kind, in the order of [`Contribution::ALL`].
    pub paid: [Uftns; KINDS],
}

impl EmissionRecord {
    /// Key of this singleton record.
    pub(crate) const KEY: &'static [u8] = b"cM";
}

impl EmissionRecord {
    /// Returns the amount paid per kind in `period`. All zero if this record is for another period.
    #[must_use]
    pub fn paid_in(&self, period: u64) -> [(Contribution, Uftns); KINDS] {
        let paid = if self.period == period { self.paid } else { [Uftns::ZERO; KINDS] };
        let mut paid = paid.into_iter();
        Contribution::ALL.map(|kind| (kind, paid.next().unwrap_or(Uftns::ZERO)))
    }

    /// Returns the running total paid for a kind.
    pub(crate) fn of(&mut self, kind: Contribution) -> Option<&mut Uftns> {
        let at = Contribution::ALL.iter().position(|known| *known == kind)?;
        self.paid.get_mut(at)
    }
}
