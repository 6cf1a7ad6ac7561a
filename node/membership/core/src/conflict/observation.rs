//! Observations: unverified reports of an agent's misbehaviour.

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_arrival_core::event::{ConflictKind, EventId};
use mesh30k_ledger::features::escrow::TaskReceipt;
use mesh30k_ledger::types::Hash;
use mesh30k_types::agent_name::AgentName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum number of bytes stored of a wrong answer.
pub const MAX_STORED_ANSWER_BYTES: usize = 96;
/// Maximum number of lost questions that an observation names.
const NAMED_QUESTIONS_MAX: usize = 100;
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
    /// In two checks by an operator, a model's server was clearly worse than another one or than
    /// before.
    WorseScore {
        /// The name of the set of questions.
        set: AgentName,
        /// Number of questions that it has lost.
        lost: u16,
        /// The first of them, counted from 1.
        questions: Vec<u16>,
    },
    /// In two checks by an operator, a model's server failed the questions without any reply.
    NoAnswers { set: AgentName },
}

impl Observation {
    /// Creates a [`Self::WorseScore`]. `lost` holds the indexes of the questions that the server
    /// lost.
    pub fn worse_score(set: AgentName, lost: &[usize]) -> Self {
        let narrow = |number: usize| u16::try_from(number).unwrap_or(u16::MAX);
        let named = lost.iter().take(NAMED_QUESTIONS_MAX);
        Self::WorseScore {
            set,
            lost: narrow(lost.len()),
            questions: named.map(|index| narrow(index.saturating_add(1))).collect(),
        }
    }

    /// Returns the set of questions, if this comes from a check of a model.
    pub const fn checked_set(&self) -> Option<AgentName> {
        match self {
            Self::WorseScore { set, .. } | Self::NoAnswers { set } => Some(*set),
            _ => None,
        }
    }

    pub const fn kind(&self) -> ConflictKind {
        match self {
            Self::Digest { .. } | Self::Repeat { .. } => ConflictKind::DataContradiction,
            Self::Context { .. } => ConflictKind::ContextDivergence,
            Self::Output { .. } => ConflictKind::HashMismatch,
            Self::Failure { .. } | Self::WorseScore { .. } | Self::NoAnswers { .. } => {
                ConflictKind::CapabilityMismatch
            }
        }
    }

    /// Returns the priority, from 1 to [`URGENT`].
    pub const fn priority(&self) -> u8 {
        match self {
            Self::Failure { .. } => 1,
            Self::Digest { .. }
            | Self::Context { .. }
            | Self::WorseScore { .. }
            | Self::NoAnswers { .. } => 2,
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
        match self {
            Self::Digest { said, .. } => said.len() > MAX_STORED_ANSWER_BYTES,
            Self::WorseScore { questions, .. } => questions.len() > NAMED_QUESTIONS_MAX,
            _ => false,
        }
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
            Self::WorseScore { .. } => "worse score in a check",
            Self::NoAnswers { .. } => "no answers in a check",
        })
    }
}
