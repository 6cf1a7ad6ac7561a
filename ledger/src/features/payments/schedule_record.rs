//! Scheduled transfers.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::state::keyspace::key;
use crate::types::{AccountId, Hash, TimeMs, Uftns};

/// The remaining payments of a schedule. Their funds are locked.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleRecord {
    /// The payer, who may cancel the schedule. `None` if the treasury pays, which only a vote can stop.
    pub from: Option<AccountId>,
    /// The recipient.
    pub to: AccountId,
    /// Amount per payment.
    pub amount: Uftns,
    /// Number of payments remaining. The record is deleted when it reaches zero.
    pub left: u32,
    /// Time of the next payment.
    pub next_at: TimeMs,
    /// Interval between payments, in ms of block time.
    pub every_ms: u64,
    pub memo: String,
}

impl ScheduleRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cp";

    /// Returns the funds that are still locked.
    #[must_use]
    pub fn locked(&self) -> Uftns {
        Uftns(self.amount.0.saturating_mul(self.left.into()))
    }

    pub(crate) fn key(id: &Hash) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0])
    }
}
