//! Per-period reward calculation for validators and hosts.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Contribution;
use crate::features::pricing::Price;
use crate::features::validators::MAX_SEATS;
use crate::rejection::Rejection;
use crate::state::keyspace::key;
use crate::types::{PERIOD_MS, Uftns};

const PPM: u128 = 1_000_000;

/// Number of past periods for which hosting rewards can still be collected. Older uncollected rewards are never minted.
pub const PERIODS_KEPT: u64 = 90;
/// Hosting rewards are capped at the access fund's net gain from the hosts' work, divided by this value.
const GAIN_DIVISOR: u64 = 2;

/// The inputs for one period's validator and host rewards. Immutable once the period has ended.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema,
)]
pub struct PeriodRecord {
    /// Total emission budget for all kinds of contribution, fixed at the start of the period.
    pub emission: Uftns,
    /// Total reward weight of the task parts paid in the period. See [`weight_of`].
    pub weight: Uftns,
    /// Total premiums on the task parts paid in the period.
    pub premium: Uftns,
    /// Net inflow to the access fund: all premiums ever paid, minus discounts. Discounts are deducted from this amount
    /// first, then from the fund's genesis balance.
    pub in_fund: Uftns,
    /// High-water mark of `in_fund` at the end of earlier periods. It decays towards `in_fund` by 1/[`PERIODS_KEPT`] of
    /// the gap per period; otherwise a single spike would stop hosting rewards permanently.
    pub most_in_fund: Uftns,
}

impl PeriodRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cH";

    pub(crate) fn key(period: u64) -> Vec<u8> {
        key(Self::PREFIX, &[&period.to_be_bytes()])
    }
}

/// Returns the reward weight of a paid task part: its premium minus the maximum green discount (rounded up).
///
/// A host that pays itself for fake work (wash trading) loses at least this amount. Rewards are smaller than the
/// weight, so wash trading is unprofitable. Every host is assumed to get the maximum discount, so that greener hosts
/// are not penalised.
#[must_use]
pub fn weight_of(price: &Price, green_ppm: u64) -> Uftns {
    let green = u128::from(price.base.0).saturating_mul(u128::from(green_ppm)).div_ceil(PPM);
    Uftns(price.premium.0.saturating_sub(u64::try_from(green).unwrap_or(u64::MAX)))
}

impl PeriodRecord {
    /// Returns the record for the next period.
    #[must_use]
    pub fn next(&self, emission: Uftns) -> Self {
        let most = self.most_in_fund.0.max(self.in_fund.0);
        let sunk = most.saturating_sub(self.in_fund.0).checked_div(PERIODS_KEPT).unwrap_or(0);
        let most_in_fund = Uftns(most.saturating_sub(sunk));
        Self { emission, in_fund: self.in_fund, most_in_fund, ..Self::default() }
    }

    /// Adds a paid part with the given weight.
    pub(crate) fn count(&mut self, price: &Price, weight: Uftns) -> Result<(), Rejection> {
        self.weight = self.weight.checked_add(weight).ok_or(Rejection::AmountOverflow)?;
        self.premium = self.premium.checked_add(price.premium).ok_or(Rejection::AmountOverflow)?;
        let brought = self.in_fund.checked_add(price.premium).ok_or(Rejection::AmountOverflow)?;
        self.in_fund = Uftns(brought.0.saturating_sub(price.discount.0));
        Ok(())
    }

    /// Returns the reward for serving as a validator for `held_ms`, rounded down. The validators' budget is divided by
    /// the maximum number of validators, not the actual number. Removing a validator therefore does not raise the
    /// others' rewards.
    #[must_use]
    pub fn validator_reward(&self, held_ms: u64, seats: usize) -> Uftns {
        let parts = u128::from(PERIOD_MS).saturating_mul(seats.max(MAX_SEATS) as u128);
        let share = u128::from(Contribution::Validating.share_of(self.emission).0);
        let held = u128::from(held_ms.min(PERIOD_MS));
        amount(share.saturating_mul(held).checked_div(parts))
    }

    /// Returns the total reward for all hosts in this period.
    ///
    /// The reward is at most the hosting share of the emission, and at most half of the total reward weight. That
    /// weight is first scaled by the fraction of premiums that raised the access fund above its high-water mark. This
    /// prevents a second reward for tokens that leave the fund as discounts and return as premiums.
    #[must_use]
    pub fn hosting_pool(&self) -> Uftns {
        let left = self.in_fund.0.saturating_sub(self.most_in_fund.0).min(self.premium.0);
        let weight_left =
            u128::from(self.weight.0).saturating_mul(u128::from(left)).checked_div(u128::from(self.premium.0));
        let gain = amount(weight_left).0.checked_div(GAIN_DIVISOR).unwrap_or(0);
        Contribution::Hosting.share_of(self.emission).min(Uftns(gain))
    }

    /// Returns a host's share of the hosting pool for work of this weight, rounded down.
    #[must_use]
    pub fn hosting_pay(&self, weight: Uftns) -> Uftns {
        let scaled = u128::from(self.hosting_pool().0).saturating_mul(u128::from(weight.0));
        amount(scaled.checked_div(u128::from(self.weight.0)))
    }
}

fn amount(value: Option<u128>) -> Uftns {
    Uftns(value.and_then(|value| u64::try_from(value).ok()).unwrap_or(0))
}
