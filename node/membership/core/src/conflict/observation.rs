//! Observations: unverified reports of an agent's misbehaviour.

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_arrival_core::event::{ConflictKind, EventId, MAX_MISS_TEXT_BYTES};
use mesh30k_ledger::features::escrow::TaskReceipt;
use mesh30k_ledger::types::{Hash, is_unprintable};
use mesh30k_types::agent_name::AgentName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Disagreement;

/// Maximum number of bytes stored of a wrong answer.
pub const MAX_STORED_ANSWER_BYTES: usize = 96;
/// Maximum number of lost questions that an observation names.
const NAMED_QUESTIONS_MAX: usize = 100;
/// The highest priority. The operator is notified immediately.
pub const URGENT: u8 = 4;
/// The first protocol version of the ledger at which every voter can decode an opinion.
pub const OPINIONS_VERSION: u64 = 3;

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
    /// The agent's program has answered an event with a conflict.
    Stated {
        event: EventId,
        /// The program's own words: one line of at most 120 bytes. Empty on a public network.
        reason: String,
    },
    /// Programs gave different outputs for the same input.
    Disagreement(Box<Disagreement>),
    /// A model's server has lost many of its last votes in the reporter's councils.
    Outvoted { lost: u8, votes: u8 },
}

/// What an observation is about. Two reports of one agent and one topic are duplicates.
///
/// Opinions have their own topics, so that one never hides evidence against the same agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    Evidence(ConflictKind),
    /// The hash of a stated reason.
    Reason(Hash),
    Task(Hash),
    Councils,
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
            Self::Digest { .. }
            | Self::Repeat { .. }
            | Self::Stated { .. }
            | Self::Disagreement(_)
            | Self::Outvoted { .. } => ConflictKind::DataContradiction,
            Self::Context { .. } => ConflictKind::ContextDivergence,
            Self::Output { .. } => ConflictKind::HashMismatch,
            Self::Failure { .. } | Self::WorseScore { .. } | Self::NoAnswers { .. } => {
                ConflictKind::CapabilityMismatch
            }
        }
    }

    /// Returns whether the observation only says that programs or models disagree, and not that
    /// one of them is wrong.
    pub const fn is_opinion(&self) -> bool {
        matches!(
            self,
            Self::Stated { .. } | Self::Disagreement(_) | Self::Outvoted { .. }
        )
    }

    /// Removes what only the members of a private mesh may read. A program's reason may quote its
    /// input, and any stranger can read the log of a public network.
    pub fn redact(&mut self) {
        if let Self::Stated { reason, .. } = self {
            reason.clear();
        }
    }

    pub(super) fn topic(&self) -> Topic {
        match self {
            Self::Stated { reason, .. } => Topic::Reason(Hash::of(reason.as_bytes())),
            Self::Disagreement(disagreement) => Topic::Task(disagreement.task),
            Self::Outvoted { .. } => Topic::Councils,
            _ => Topic::Evidence(self.kind()),
        }
    }

    /// Returns the priority, from 1 to [`URGENT`].
    pub const fn priority(&self) -> u8 {
        match self {
            Self::Failure { .. }
            | Self::Stated { .. }
            | Self::Disagreement(_)
            | Self::Outvoted { .. } => 1,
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
    /// Task failures are exempt because any requester can cause one with a bad input. So are
    /// opinions, because the majority may be wrong.
    pub const fn warrants_quarantine(&self) -> bool {
        !matches!(self, Self::Failure { .. }) && !self.is_opinion()
    }

    /// Returns whether the log must not store this observation.
    pub(super) fn is_malformed(&self) -> bool {
        match self {
            Self::Digest { said, .. } => said.len() > MAX_STORED_ANSWER_BYTES,
            Self::WorseScore { questions, .. } => questions.len() > NAMED_QUESTIONS_MAX,
            Self::Stated { reason, .. } => {
                reason.len() > MAX_MISS_TEXT_BYTES || reason.contains(is_unprintable)
            }
            Self::Disagreement(disagreement) => !disagreement.is_well_formed(),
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
            Self::Stated { .. } => "stated conflict",
            Self::Disagreement(_) => "differing outputs",
            Self::Outvoted { .. } => "often outvoted in councils",
        })
    }
}
