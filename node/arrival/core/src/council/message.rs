//! Messages between a council's convener and its members' hosts.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::AgentId;

use super::transcript::{Commitment, Reveal};
use crate::event::{EventId, MissReason, SignedEvent};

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
    Absent { event: EventId, agent: AgentId, why: MissReason },
    Reveal { event: EventId, reveal: Box<Reveal> },
}

/// An agent that is available for a council.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Candidate {
    pub agent: AgentId,
    /// Predicted time from question to answer, based on the agent's history.
    pub needs_us: i64,
}
