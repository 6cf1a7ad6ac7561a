//! Pricing records: supply, usage and unit price per capability, and volume per requester.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::state::keyspace::key;
use crate::types::{AccountId, Capabilities, TimeMs, Uftns};

/// Supply, usage and price of one capability.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct CapabilityRecord {
    /// Number of agents with the capability.
    pub agents: u64,
    /// Price of one unit of work, in millionths of a uFTNS.
    pub price: u64,
    /// The price at the start of the period. During the period, `price` stays within 50 % of this value.
    pub anchor: u64,
    /// The period in which `anchor` was set, in days since 1970.
    pub period: u64,
    /// Time of the next price adjustment. The interval between two adjustments is called a step.
    pub step_ends: TimeMs,
    /// Units of work paid for since the last price adjustment.
    pub used: u64,
}

impl CapabilityRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cA";

    pub(crate) fn key(capability: Capabilities) -> Vec<u8> {
        key(Self::PREFIX, &[&capability.0.to_be_bytes()])
    }
}

/// A requester's usage in the current and the previous period.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct VolumeRecord {
    /// The current period, counted from 1970.
    pub period: u64,
    /// Units used in the current period.
    pub units: u64,
    /// Units used in the previous period.
    pub before: u64,
    /// Regional discounts received in the current period.
    pub discounted: Uftns,
}

impl VolumeRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cV";

    pub(crate) fn key(account: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&account.0])
    }
}

impl VolumeRecord {
    /// Advances the record to a later period.
    #[must_use]
    pub(crate) const fn in_period(self, period: u64) -> Self {
        match period.saturating_sub(self.period) {
            0 => self,
            1 => Self { period, units: 0, before: self.units, discounted: Uftns::ZERO },
            _ => Self { period, units: 0, before: 0, discounted: Uftns::ZERO },
        }
    }
}
