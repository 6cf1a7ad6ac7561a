//! Observations: unverified reports of an agent's misbehaviour.

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_arrival_core::event::{ConflictKind, EventId};
use mesh30k_ledger::features::escrow::TaskReceipt;
use mesh30k_ledger::types::Hash;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum number of bytes stored of a wrong answer.
pub const MAX_STORED_ANSWER_BYTES: usize = 96;
/// The highest priority. The operator is notified immediately.
pub const URGENT: u8 = 4;

/// Contradictory data observed by a node, stored only as evidence. An observation never refers to
/// another conflict or decision, so conflicts cannot nest.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Observation {
    /// The agent's cluster lead received a wrong digest in an event.
    Digest {
        event: EventId,
        expected: Hash,
        said: String,
    },
    /// The context hash in the host's heartbeats differs from the hash derived from the ledger.
    Context { expected: Hash, found: Hash },
    /// The same module and input produced a different output on another agent.
    Repeat {
        receipt: Box<TaskReceipt>,
        expected: Hash,
    },
    /// The output delivered with a receipt does not match the hash in the receipt.
    Output {
        receipt: Box<TaskReceipt>,
        found: Hash,
    },
    /// The agent's own host reported that the agent failed a task.
    Failure { task: Hash },
}

impl Observation {
    pub const fn kind(&self) -> ConflictKind {
        match self {
            Self::Digest { .. } | Self::Repeat { .. } => ConflictKind::DataContradiction,
            Self::Context { .. } => ConflictKind::ContextDivergence,
            Self::Output { .. } => ConflictKind::HashMismatch,
            Self::Failure { .. } => ConflictKind::CapabilityMismatch,
        }
    }

    /// Returns the priority, from 1 to [`URGENT`].
    pub const fn priority(&self) -> u8 {
        match self {
            Self::Failure { .. } => 1,
            Self::Digest { .. } | Self::Context { .. } => 2,
            // This ranks higher because a requester may have paid for the wrong output.
            Self::Repeat { .. } => 3,
            Self::Output { .. } => URGENT,
        }
    }

    /// Returns `true` if the agent is quarantined when this observation is upheld.
    ///
    /// Task failures are exempt because any requester can cause one with a bad input.
    pub const fn warrants_quarantine(&self) -> bool {
        !matches!(self, Self::Failure { .. })
    }

    pub(super) const fn is_too_large(&self) -> bool {
        matches!(self, Self::Digest { said, .. } if said.len() > MAX_STORED_ANSWER_BYTES)
    }

    pub fn receipt(&self) -> Option<&TaskReceipt> {
        match self {
            Self::Repeat { receipt, .. } | Self::Output { receipt, .. } => Some(receipt),
            _ => None,
        }
    }
}

impl fmt::Display for Observation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Digest { .. } => "wrong digest",
            Self::Context { .. } => "wrong context",
            Self::Repeat { .. } => "wrong task output",
            Self::Output { .. } => "output hash mismatch",
            Self::Failure { .. } => "task failure",
        })
    }
}
