//! Messages between a council's convener and its members' hosts.

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::AgentId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::transcript::{Commitment, Reveal};
use crate::event::{EventId, SignedEvent};

/// A message from a convener to a host.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ToHost {
    /// Asks which programs are connected and how long each needs to answer. The host replies without contacting the
    /// programs.
    LivenessPoll { call: u64 },
    /// Delivers the council's signed question.
    AskQuestion(Box<SignedEvent>),
    /// Closes the commitment list. Only the listed answers count.
    Close { event: EventId, commitments: Vec<Commitment> },
}

/// A message from a host to a convener.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ToConvener {
    Present { call: u64, candidates: Vec<Candidate> },
    Commit { event: EventId, commitment: Commitment },
    Absent { event: EventId, agent: AgentId, why: Absence },
    Reveal { event: EventId, reveal: Box<Reveal> },
}

/// An agent that is available for a council.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Candidate {
    pub agent: AgentId,
    /// Predicted time from question to answer, based on the agent's history.
    pub needs_us: i64,
}

/// The reason why an agent does not answer.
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
    NotAllowed,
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
            Self::NotAllowed => "caller not allowed",
        })
    }
}
