//! A worker's obligation to retire credits.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::state::keyspace::key;
use crate::types::AccountId;

/// One worker's obligation to retire credits, in micrograms of CO2e.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema,
)]
pub struct RetirementRecord {
    /// Period of the last update: block time / `retirement_period_ms`.
    pub period: u64,
    /// Obligation accrued during `period`. It becomes due when that period ends.
    pub accrued_ug: u64,
    /// Outstanding obligation from earlier periods. Retired credits and withheld payouts both reduce it.
    pub due_ug: u64,
    /// Retired credits already deducted from the obligation. Prevents double counting.
    pub counted_ug: u64,
    /// Total obligation settled by withholding from payouts.
    pub paid_ug: u64,
}

impl RetirementRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cC";

    pub(crate) fn key(worker: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&worker.0])
    }
}
