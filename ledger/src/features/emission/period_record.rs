//! What a period brings for what the ledger sees by itself: validators in their seats, and hosts whose work others paid for.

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

/// Periods that ended and still pay their hosts; what nobody came for after them is never minted.
pub const PERIODS_KEPT: u64 = 90;
/// What hosts are paid is at most one part in so many of what is left of their work in the access fund.
const PARTS_OF_GAIN: u64 = 2;

/// A period as far as it tells what validators and hosts are paid for it. It changes no more once the period is over.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema,
)]
pub struct PeriodRecord {
    /// The emission of all kinds, as voted when the period began.
    pub emission: Uftns,
    /// What all parts paid in it weigh, see [`weight_of`].
    pub weight: Uftns,
    /// The premiums on them.
    pub premium: Uftns,
    /// What the access fund has of all parts ever paid: premiums less discounts, which take of this before they take of what was given
    /// to the fund.
    pub in_fund: Uftns,
    /// The most that this was when a period before ended; it sinks towards what is there by one part in [`PERIODS_KEPT`] a period, for
    /// else whoever raised it once would have stopped this pay for good.
    pub most_in_fund: Uftns,
}

impl PeriodRecord {
    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"cH";

    pub(crate) fn key(period: u64) -> Vec<u8> {
        key(Self::PREFIX, &[&period.to_be_bytes()])
    }
}

/// What a paid part weighs: the premium on it less the green discount of a wholly renewable host, rounded up. So much at least is lost to
/// whoever pays itself for work, and a greener host never has less for it.
#[must_use]
pub fn weight_of(price: &Price, green_ppm: u64) -> Uftns {
    let green = u128::from(price.base.0).saturating_mul(u128::from(green_ppm)).div_ceil(PPM);
    Uftns(price.premium.0.saturating_sub(u64::try_from(green).unwrap_or(u64::MAX)))
}

impl PeriodRecord {
    /// One that begins after this one.
    #[must_use]
    pub fn next(&self, emission: Uftns) -> Self {
        let most = self.most_in_fund.0.max(self.in_fund.0);
        let sunk = most.saturating_sub(self.in_fund.0).checked_div(PERIODS_KEPT).unwrap_or(0);
        let most_in_fund = Uftns(most.saturating_sub(sunk));
        Self { emission, in_fund: self.in_fund, most_in_fund, ..Self::default() }
    }

    /// Counts a paid part of this weight.
    pub(crate) fn count(&mut self, price: &Price, weight: Uftns) -> Result<(), Rejection> {
        self.weight = self.weight.checked_add(weight).ok_or(Rejection::AmountOverflow)?;
        self.premium = self.premium.checked_add(price.premium).ok_or(Rejection::AmountOverflow)?;
        let brought = self.in_fund.checked_add(price.premium).ok_or(Rejection::AmountOverflow)?;
        self.in_fund = Uftns(brought.0.saturating_sub(price.discount.0));
        Ok(())
    }

    /// What a seat is paid that was held for so long, rounded down: its part of the share, which is cut in as many as there may ever be
    /// seats. So nobody earns more because another lost its seat.
    #[must_use]
    pub fn seat_pay(&self, held_ms: u64, seats: usize) -> Uftns {
        let parts = u128::from(PERIOD_MS).saturating_mul(seats.max(MAX_SEATS) as u128);
        let share = u128::from(Contribution::Validating.share_of(self.emission).0);
        let held = u128::from(held_ms.min(PERIOD_MS));
        amount(share.saturating_mul(held).checked_div(parts))
    }

    /// What all hosts together are paid: at most the share, and half of what their work weighs, as far as its premiums are still in the
    /// access fund, beyond the most it had. Who takes out of the fund what it paid in, and pays it in again, is not paid again for it.
    #[must_use]
    pub fn hosting_pool(&self) -> Uftns {
        let left = self.in_fund.0.saturating_sub(self.most_in_fund.0).min(self.premium.0);
        let weight_left =
            u128::from(self.weight.0).saturating_mul(u128::from(left)).checked_div(u128::from(self.premium.0));
        let gain = amount(weight_left).0.checked_div(PARTS_OF_GAIN).unwrap_or(0);
        Contribution::Hosting.share_of(self.emission).min(Uftns(gain))
    }

    /// A host's part of that for work of this weight, rounded down.
    #[must_use]
    pub fn hosting_pay(&self, weight: Uftns) -> Uftns {
        let scaled = u128::from(self.hosting_pool().0).saturating_mul(u128::from(weight.0));
        amount(scaled.checked_div(u128::from(self.weight.0)))
    }
}

fn amount(value: Option<u128>) -> Uftns {
    Uftns(value.and_then(|value| u64::try_from(value).ok()).unwrap_or(0))
}
