//! Dividend records: the pool and total holdings of each past quarter.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::state::keyspace::key;
use crate::types::Uftns;

/// Number of past quarters for which dividends can still be collected. Older uncollected dividends
/// return to the treasury.
pub const QUARTERS_KEPT: u32 = 8;

/// The dividend of a past quarter.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct DividendRecord {
    /// The total to distribute.
    pub pool: Uftns,
    /// The amount not yet collected.
    pub left: Uftns,
    /// Sum of each account's minimum holdings (balance plus stake) in the quarter.
    pub low: Uftns,
}

impl DividendRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cq";

    pub(crate) fn key(quarter: u32) -> Vec<u8> {
        key(Self::PREFIX, &[&quarter.to_be_bytes()])
    }

    /// Returns the dividend of an account whose minimum holdings in this quarter were `low`,
    /// rounded down.
    pub fn share(&self, low: Uftns) -> Uftns {
        let share = u128::from(self.pool.0)
            .saturating_mul(low.0.into())
            .checked_div(self.low.0.into())
            .unwrap_or(0);
        Uftns(u64::try_from(share).unwrap_or(u64::MAX)).min(self.left)
    }
}
