//! Claims of workers on parts that their requester has not accepted.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::TaskReport;
use crate::state::keyspace::key;
use crate::types::{AccountId, EscrowId, Hash, TimeMs, Uftns};

/// A claim from its filing to its end.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ClaimRecord {
    /// Who is paid when it stands.
    pub worker: AccountId,
    /// What was done.
    pub claimed: Claimed,
    /// Until then the opener may dispute it; afterwards, or once disputed: until then it is ruled on.
    pub ends: TimeMs,
    /// How long everything had been frozen when `ends` was set; its clock stands still meanwhile.
    pub frozen_ms: u64,
    /// Where it stands.
    pub status: ClaimStatus,
    /// The opener's, while disputed; else nothing.
    pub bond: Uftns,
    /// Reviewers drawn by lot.
    pub panel: Vec<AccountId>,
    /// Those of the panel who ruled that it is paid.
    pub for_worker: Vec<AccountId>,
    /// Those who ruled that it is not.
    pub for_opener: Vec<AccountId>,
}

impl ClaimRecord {
    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"cl";

    /// Begins the keys of those that belong together.
    pub(crate) fn keys_of(escrow: &EscrowId) -> Vec<u8> {
        key(Self::PREFIX, &[&escrow.0])
    }

    pub(crate) fn key(escrow: &EscrowId, part: u32) -> Vec<u8> {
        key(Self::PREFIX, &[&escrow.0, &part.to_be_bytes()])
    }
}

/// What is claimed to be done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Claimed {
    /// A part of a task, as host and agent signed.
    Part(TaskReport),
    /// Content that was ordered was handed over.
    Delivery(Hash),
}

impl Claimed {
    /// Which part of the escrow it is; what is delivered is its only one.
    #[must_use]
    pub const fn part(&self) -> u32 {
        match self {
            Self::Part(report) => report.part,
            Self::Delivery(_) => 0,
        }
    }
}

/// Where a claim stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClaimStatus {
    /// May be disputed.
    Open,
    /// Waits for its panel's ruling.
    Disputed,
    /// Its part was paid.
    Paid,
    /// It was not; only the opener can still pay the part.
    Refused,
}

impl ClaimRecord {
    /// When its present phase ends, given how long everything has been frozen so far.
    #[must_use]
    pub const fn effective_end(&self, frozen_ms: u64) -> TimeMs {
        self.ends.plus_ms(frozen_ms.saturating_sub(self.frozen_ms))
    }

    /// Whether it is still to be decided.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        matches!(self.status, ClaimStatus::Open | ClaimStatus::Disputed)
    }
}
