//! What somebody says it saw of an agent.

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::features::escrow::TaskReceipt;
use mesh30k_ledger::types::{EscrowId, Hash};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::event::{ConflictKind, EventId};
use crate::wire::Hlc;

/// Bytes that are kept of a wrong answer.
pub const MAX_SAID_BYTES: usize = 96;
/// The highest priority: the operator is told at once.
pub const URGENT: u8 = 4;

/// The contradicting data, which are kept here and used nowhere. None of them is a conflict or a verdict, so that there is no
/// conflict about a conflict.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Observation {
    /// Its lead heard a wrong digest in an event.
    Digest { event: EventId, expected: Hash, said: String },
    /// Its lead got a wrong answer to a probe.
    Probe { expected: Hash, found: Hash },
    /// Its host's heartbeats name another context than follows from the ledger.
    Context { expected: Hash, found: Hash },
    /// Its host stamped an answer no later than the question.
    Paradox { cause: Hlc, effect: Hlc },
    /// The same module and input gave another output elsewhere.
    Repeat { receipt: Box<TaskReceipt>, expected: Hash },
    /// The output that came with a receipt is not the one that this names.
    Output { receipt: Box<TaskReceipt>, found: Hash },
    /// Its own host saw it fail at a task.
    Failure { escrow: EscrowId },
}

impl Observation {
    #[must_use]
    pub const fn kind(&self) -> ConflictKind {
        match self {
            Self::Digest { .. } | Self::Probe { .. } | Self::Repeat { .. } => ConflictKind::DataContradiction,
            Self::Context { .. } => ConflictKind::ContextDivergence,
            Self::Paradox { .. } => ConflictKind::TemporalParadox,
            Self::Output { .. } => ConflictKind::HashMismatch,
            Self::Failure { .. } => ConflictKind::CapabilityMismatch,
        }
    }

    /// From 1 to [`URGENT`].
    #[must_use]
    pub const fn priority(&self) -> u8 {
        match self {
            Self::Failure { .. } => 1,
            Self::Digest { .. } | Self::Probe { .. } | Self::Context { .. } => 2,
            // Somebody may have paid for it.
            Self::Repeat { .. } => 3,
            Self::Paradox { .. } | Self::Output { .. } => URGENT,
        }
    }

    /// Whether the agent is quarantined if it is true. Anybody can make a program fail by its input, and a wrong clock is no lie.
    #[must_use]
    pub const fn warrants_quarantine(&self) -> bool {
        !matches!(self, Self::Failure { .. } | Self::Paradox { .. })
    }

    pub(super) const fn is_too_large(&self) -> bool {
        matches!(self, Self::Digest { said, .. } if said.len() > MAX_SAID_BYTES)
    }

    #[must_use]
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
            Self::Probe { .. } => "wrong probe answer",
            Self::Context { .. } => "wrong context",
            Self::Paradox { .. } => "effect before cause",
            Self::Repeat { .. } => "wrong task output",
            Self::Output { .. } => "hash does not fit",
            Self::Failure { .. } => "failed at its work",
        })
    }
}
