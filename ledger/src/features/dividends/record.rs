//! Dividend records: the pool and total weights of each past quarter.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::parameters::{Parameter, Parameters};
use crate::records::{Holding, Quarter};
use crate::state::keyspace::key;
use crate::types::Uftns;

const PPM: u128 = 1_000_000;

/// Number of past quarters for which dividends can still be collected. Older uncollected dividends return to the
/// treasury.
pub const QUARTERS_KEPT: u32 = 8;

/// The dividend of a past quarter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct DividendRecord {
    /// The total to distribute.
    pub pool: Uftns,
    /// The amount not yet collected.
    pub left: Uftns,
    /// Total weight of all accounts.
    pub weight: Weights,
}

impl DividendRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cq";

    pub(crate) fn key(quarter: u32) -> Vec<u8> {
        key(Self::PREFIX, &[&quarter.to_be_bytes()])
    }
}

/// Dividend weights of a quarter. Staked funds and long-held (seasoned) funds weigh more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Weights {
    /// Sum of each account's minimum holdings (balance plus stake) in the quarter.
    pub low: Uftns,
    /// Sum of each account's minimum stake in the quarter.
    pub low_stake: Uftns,
    /// Sum over all accounts of the funds that count as long-held (seasoned).
    pub seasoned: Uftns,
    /// Extra weight of staked funds, in parts per million.
    pub role_ppm: u64,
    /// Extra weight of long-held (seasoned) funds, in parts per million.
    pub holding_ppm: u64,
}

impl Weights {
    pub(crate) fn of(quarter: &Quarter, parameters: &Parameters) -> Self {
        Self {
            low: quarter.low,
            low_stake: quarter.low_stake,
            seasoned: quarter.seasoned,
            role_ppm: parameters.get(Parameter::DividendRolePpm),
            holding_ppm: parameters.get(Parameter::DividendHoldingPpm),
        }
    }

    /// Returns `low + low_stake * role_ppm + seasoned * holding_ppm`, with each product rounded down.
    fn weigh(&self, low: Uftns, low_stake: Uftns, seasoned: Uftns) -> u128 {
        let part = |amount: Uftns, ppm: u64| {
            u128::from(amount.0).saturating_mul(u128::from(ppm)).checked_div(PPM).unwrap_or(0)
        };
        u128::from(low.0)
            .saturating_add(part(low_stake, self.role_ppm))
            .saturating_add(part(seasoned, self.holding_ppm))
    }

    pub(crate) fn total(&self) -> u128 {
        self.weigh(self.low, self.low_stake, self.seasoned)
    }
}

impl DividendRecord {
    /// Returns the dividend for a holding in this quarter, rounded down.
    #[must_use]
    pub fn share(&self, holding: &Holding) -> Uftns {
        let weight = self.weight.weigh(holding.low, holding.low_stake, holding.seasoned);
        let share = u128::from(self.pool.0).saturating_mul(weight).checked_div(self.weight.total()).unwrap_or(0);
        Uftns(u64::try_from(share).unwrap_or(u64::MAX)).min(self.left)
    }
}
