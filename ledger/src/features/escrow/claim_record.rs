//! Claims of workers on parts that their requester has not accepted.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::TaskReport;
use crate::state::keyspace::key;
use crate::types::{AccountId, EscrowId, Hash, TimeMs, Uftns};

/// A worker's claim for payment from an escrow.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ClaimRecord {
    /// The account that is paid if the claim succeeds.
    pub worker: AccountId,
    /// The work or delivery being claimed.
    pub claimed: Claimed,
    /// End of the challenge window or, once the claim is disputed, the deadline for rulings.
    pub ends: TimeMs,
    /// Total time the network had been frozen when `ends` was set. Later freezes extend the deadline.
    pub frozen_ms: u64,
    /// The status of the claim.
    pub status: ClaimStatus,
    /// The opener's bond while the claim is disputed, otherwise zero.
    pub bond: Uftns,
    /// The randomly drawn reviewers.
    pub panel: Vec<AccountId>,
    /// Panel members who ruled for the worker.
    pub for_worker: Vec<AccountId>,
    /// Panel members who ruled for the opener.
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

/// The subject of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Claimed {
    /// A task part, as signed by the host and the agent.
    Part(TaskReport),
    /// The delivery of ordered content.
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

/// The status of the claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClaimStatus {
    /// The claim can still be disputed.
    Open,
    /// The claim is disputed and awaits the panel's ruling.
    Disputed,
    /// The claimed part was paid.
    Paid,
    /// The claim was rejected or lapsed. Only the opener can still pay for the part.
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
