//! What the convener of a council and the hosts of its members tell each other.

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::AgentId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::transcript::{Commitment, Reveal};
use crate::event::{EventId, SignedEvent};

/// From a convener to a host.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ToHost {
    /// Whose programs are there, and how long do they take? No program hears of this.
    RollCall { call: u64 },
    /// The question.
    Summon(Box<SignedEvent>),
    /// These answers count, and no others.
    Close { event: EventId, commitments: Vec<Commitment> },
}

/// From a host to a convener.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ToConvener {
    Present { call: u64, candidates: Vec<Candidate> },
    Commit { event: EventId, commitment: Commitment },
    Absent { event: EventId, agent: AgentId, why: Absence },
    Reveal { event: EventId, reveal: Box<Reveal> },
}

/// An agent that could sit in a council.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Candidate {
    pub agent: AgentId,
    /// From a question to its answer, foretold by what it did.
    pub needs_us: i64,
}

/// Why an agent gives no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Absence {
    NoProgram,
    Frozen,
    Busy,
    OverBudget,
    Failed,
    TooLong,
    Quarantined,
}

impl fmt::Display for Absence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoProgram => "no program attached",
            Self::Frozen => "frozen",
            Self::Busy => "busy",
            Self::OverBudget => "asked too often",
            Self::Failed => "its program failed",
            Self::TooLong => "answer too long",
            Self::Quarantined => "in quarantine",
        })
    }
}
