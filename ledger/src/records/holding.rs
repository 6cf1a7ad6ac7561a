//! Minimum holdings per quarter, which determine dividends. They are tracked for each account and in total.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::types::{TimeMs, Uftns};

/// An account's lowest holdings in one quarter, measured at the end of each block. The record is updated only when a
/// block modifies the account, so it may describe a past quarter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Holding {
    /// The quarter's number.
    pub quarter: u32,
    /// Minimum of free balance plus stake.
    pub low: Uftns,
    /// Minimum stake.
    pub low_stake: Uftns,
    /// The long-held (seasoned) portion of `low`, which earns extra dividends. At the end of each quarter, half of the
    /// unseasoned portion becomes seasoned.
    pub seasoned: Uftns,
}

/// The holdings of all accounts in the current quarter. `seasoned` may slightly exceed the sum over accounts, because
/// each account rounds down.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Quarter {
    /// The quarter's number, starting at 0.
    pub number: u32,
    /// End of the quarter.
    pub ends: TimeMs,
    /// Sum of the minimum holdings.
    pub low: Uftns,
    /// Sum of the minimum stakes.
    pub low_stake: Uftns,
    /// Sum of the long-held (seasoned) holdings.
    pub seasoned: Uftns,
}

impl Holding {
    /// Ends a quarter. Half of the unseasoned minimum holding becomes long-held (seasoned).
    pub(crate) const fn season(&mut self) {
        let fresh = self.low.0.saturating_sub(self.seasoned.0);
        self.seasoned = Uftns(self.seasoned.0.saturating_add(fresh >> 1));
    }
}
