//! Minimum holdings per quarter, which determine dividends. They are tracked for each account and
//! in total.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::types::{TimeMs, Uftns};

/// An account's lowest holdings in one quarter, measured at the end of each block. The record is
/// updated only when a block modifies the account, so it may describe a past quarter.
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
pub struct Holding {
    /// The quarter's number.
    pub quarter: u32,
    /// Minimum of free balance plus stake.
    pub low: Uftns,
}

/// The holdings of all accounts in the current quarter.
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
pub struct Quarter {
    /// The quarter's number, starting at 0.
    pub number: u32,
    /// End of the quarter.
    pub ends: TimeMs,
    /// Sum of the minimum holdings.
    pub low: Uftns,
}
