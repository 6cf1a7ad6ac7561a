//! The state fee: a price per byte of net state growth, with congestion pricing like that of
//! EIP-4844.
//!
//! Every node stores the whole state, so growth must have a price. A flat price cannot both keep
//! tasks cheap and bound what a year of faucet money buys. The ledger therefore tracks the
//! *excess*: the growth beyond the daily allowance, [`Parameter::StateGrowthPerDay`].
//!
//! - A permanent byte costs 1 uFTNS. A byte that the ledger deletes again, such as an escrow's, is
//!   free.
//! - Every byte also pays a surcharge of 2^n - 1 uFTNS, where n is the excess in whole allowances,
//!   at most 8.
//! - A transaction that a validator sponsors pays nothing. Such transactions have their own
//!   allowance, and are rejected beyond it.
//!
//! The fee is burned, so nobody can spend it twice. [`yearly_growth_bytes_max`] gives the resulting
//! bound.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::parameters::{Parameter, Parameters};
use crate::records::Account;
use crate::types::{PERIOD_MS, TimeMs, Uftns};

/// The size that a record counts as beyond its key and value. The Merkle tree needs about 70 bytes.
/// The rest covers the database, and the voting-weight history entry that a later refund can add.
pub const RECORD_OVERHEAD_BYTES: u64 = 112;
/// The size of a new account, and so its lowest price in uFTNS. It includes the key that its first
/// transaction stores.
pub const ACCOUNT_BYTES: u64 = RECORD_OVERHEAD_BYTES + 111;
/// The size of each further key of an account.
const KEY_BYTES: u64 = 32;
/// The size of an entry in an account's voting-weight history.
pub(crate) const WEIGHT_ENTRY_BYTES: u64 = 16;
/// The highest excess, in daily allowances. The surcharge stops doubling there, so it ends about a
/// week after a flood.
const EXCESS_DAYS_MAX: u64 = 8;
/// The highest surcharge for one byte, in uFTNS.
pub const SURCHARGE_MAX_UFTNS: u64 = (1 << EXCESS_DAYS_MAX) - 1;
/// An upper bound on what a faucet claim stores. A claim pays no state fee.
const FAUCET_CLAIM_BYTES: u64 = 256;

/// A size, or a change in size, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Growth {
    /// The bytes that can stay forever.
    pub(crate) permanent_bytes: i64,
    /// All bytes, including those that the ledger deletes again.
    pub(crate) total_bytes: i64,
}

impl Growth {
    pub(crate) const fn permanent(bytes: u64) -> Self {
        Self {
            permanent_bytes: bytes.cast_signed(),
            total_bytes: bytes.cast_signed(),
        }
    }

    pub(crate) const fn temporary(bytes: u64) -> Self {
        Self {
            permanent_bytes: 0,
            total_bytes: bytes.cast_signed(),
        }
    }

    /// Returns the size of an account. Its voting-weight history is temporary, so that a payment
    /// between existing accounts has no price.
    pub(crate) fn of_account(account: Option<&Account>) -> Self {
        let Some(account) = account else {
            return Self::default();
        };
        let further_keys = account
            .policy
            .as_ref()
            .map_or(0, |policy| policy.keys.len().saturating_sub(1))
            as u64;
        let history_bytes = WEIGHT_ENTRY_BYTES.saturating_mul(account.checkpoints.len() as u64);
        Self::permanent(ACCOUNT_BYTES.saturating_add(KEY_BYTES.saturating_mul(further_keys)))
            .plus(Self::temporary(history_bytes))
    }

    pub(crate) const fn plus(self, other: Self) -> Self {
        Self {
            permanent_bytes: self.permanent_bytes.saturating_add(other.permanent_bytes),
            total_bytes: self.total_bytes.saturating_add(other.total_bytes),
        }
    }

    pub(crate) const fn minus(self, other: Self) -> Self {
        Self {
            permanent_bytes: self.permanent_bytes.saturating_sub(other.permanent_bytes),
            total_bytes: self.total_bytes.saturating_sub(other.total_bytes),
        }
    }
}

/// The state growth beyond the allowances: two leaky buckets. Deletions lower them too.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
pub(crate) struct StateExcess {
    /// The block time of these values.
    at: TimeMs,
    /// The excess that sets the surcharge.
    priced_bytes: u64,
    /// The excess of the transactions that validators have sponsored.
    sponsored_bytes: u64,
}

impl StateExcess {
    pub(crate) const KEY: &'static [u8] = b"cS";

    /// Subtracts the allowances up to `now`. Sponsored transactions have half of the daily
    /// `allowance_bytes`.
    pub(crate) fn drained(self, now: TimeMs, allowance_bytes: u64) -> Self {
        let bytes = u128::from(allowance_bytes).saturating_mul(now.since_ms(self.at).into());
        let bytes = u64::try_from(bytes.div_euclid(PERIOD_MS.into())).unwrap_or(u64::MAX);
        Self {
            at: now,
            priced_bytes: self.priced_bytes.saturating_sub(bytes),
            sponsored_bytes: self.sponsored_bytes.saturating_sub(bytes.div_euclid(2)),
        }
    }

    /// Returns the excess after `growth`, and the fee. The whole growth pays the surcharge of its
    /// last byte.
    pub(crate) fn with_priced(self, growth: Growth, allowance_bytes: u64) -> (Self, Uftns) {
        let priced_bytes = self
            .priced_bytes
            .saturating_add_signed(growth.total_bytes)
            .min(excess_max(allowance_bytes));
        let days = priced_bytes.checked_div(allowance_bytes).unwrap_or(0);
        let surcharge = SURCHARGE_MAX_UFTNS >> EXCESS_DAYS_MAX.saturating_sub(days);

        let added = |bytes: i64| u64::try_from(bytes).unwrap_or(0);
        let fee = added(growth.total_bytes)
            .saturating_mul(surcharge)
            .saturating_add(added(growth.permanent_bytes));

        (
            Self {
                priced_bytes,
                ..self
            },
            Uftns(fee),
        )
    }

    /// Returns the excess after the `growth` of a sponsored transaction, or `None` if there is no
    /// room for it.
    pub(crate) fn with_sponsored(self, growth: Growth, allowance_bytes: u64) -> Option<Self> {
        let sponsored_bytes = self
            .sponsored_bytes
            .saturating_add_signed(growth.total_bytes);
        let fits = growth.total_bytes <= 0 || sponsored_bytes <= excess_max(allowance_bytes);
        fits.then_some(Self {
            sponsored_bytes,
            ..self
        })
    }
}

const fn excess_max(allowance_bytes: u64) -> u64 {
    allowance_bytes.saturating_mul(EXCESS_DAYS_MAX)
}

/// Returns the most that arbitrary accounts can add to the live state in 366 days, if they spend
/// everything that the faucet and the fee grants pay out. Returns `None` if state is free.
///
/// Growth is either within an allowance, or part of an excess, or has paid [`SURCHARGE_MAX_UFTNS`]
/// for each byte.
pub fn yearly_growth_bytes_max(parameters: &Parameters) -> Option<u64> {
    let allowance_bytes = parameters.get(Parameter::StateGrowthPerDay);
    if allowance_bytes == 0 {
        return None;
    }

    let faucet_uftns = parameters.get(Parameter::FaucetPerPeriod);
    let claims = faucet_uftns
        .checked_div(parameters.get(Parameter::FaucetAmount))
        .unwrap_or(0);
    let daily_bytes = [
        allowance_bytes,
        allowance_bytes.div_euclid(2),
        faucet_uftns
            .saturating_add(parameters.get(Parameter::GrantsPerPeriod))
            .div_ceil(SURCHARGE_MAX_UFTNS),
        claims.saturating_mul(FAUCET_CLAIM_BYTES),
    ];

    let yearly_bytes = daily_bytes
        .into_iter()
        .fold(0, u64::saturating_add)
        .saturating_mul(366);
    Some(yearly_bytes.saturating_add(excess_max(allowance_bytes).saturating_mul(2)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;
    use crate::key_policy::KeyPolicy;
    use crate::keys::PublicKey;
    use crate::records::WeightHistoryEntry;
    use crate::state::keyspace;
    use crate::types::{AccountId, Height};

    #[test]
    fn account_size_is_that_of_its_encoding() {
        for (keys, entries) in [(1, 0), (3, 2)] {
            let account = Account {
                policy: Some(KeyPolicy {
                    threshold: 1,
                    keys: (0..keys).map(|n| PublicKey([n; 32])).collect(),
                }),
                region: Some("KE".parse().unwrap()),
                checkpoints: vec![
                    WeightHistoryEntry {
                        since: Height(1),
                        weight: Uftns(1)
                    };
                    entries
                ],
                ..Account::default()
            };
            let stored = keyspace::account(&AccountId([1; 20])).len() + encode(&account).len();
            let counted = Growth::of_account(Some(&account))
                .total_bytes
                .cast_unsigned();
            assert_eq!(counted, stored as u64 + RECORD_OVERHEAD_BYTES);
        }
    }

    #[test]
    fn surcharge_doubles_with_each_allowance_and_ends_after_a_flood() {
        let fee = |excess: StateExcess| excess.with_priced(Growth::temporary(1), 1_000).1.0;
        let after = |bytes| {
            StateExcess::default()
                .with_priced(Growth::temporary(bytes), 1_000)
                .0
        };
        assert_eq!(
            [0, 998, 999, 2_000, 7_000, 8_000, 900_000].map(|bytes| fee(after(bytes))),
            [0, 0, 1, 3, 127, 255, 255]
        );
        let days_later = |days: u64| fee(after(900_000).drained(TimeMs(days * PERIOD_MS), 1_000));
        assert_eq!([1, 2, 7, 8].map(days_later), [127, 63, 1, 0]);
    }
}
