//! What a council is asked, as the payload of an event; and the bounds of councils.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::types::{AgentId, NodeId};

use crate::event::{ClassSet, Event, EventKind, MAX_PAYLOAD_LEN, Strategy, Verb};
use crate::time::MeshTimeUs;

/// Most agents in one council.
pub const MAX_MEMBERS: usize = 64;
/// Longest question.
pub const MAX_QUESTION_BYTES: usize = 16 << 10;
/// Longest answer.
pub const MAX_ANSWER_BYTES: usize = 16 << 10;
/// No program is kept at an event for longer.
pub(super) const MAX_LEAD_US: i64 = 3_600_000_000;
/// The list of commitments is closed so long before T at the latest: it must reach every host.
pub(super) const CLOSING_US: i64 = 500_000;
/// Answers are waited for so long after T.
pub(super) const GRACE_US: i64 = 3_000_000;
/// Signing, the question's way to the hosts, and the commitments' way back.
const WAYS_US: i64 = 500_000;
/// Whatever a host says of its agents, T is no further unless somebody asks for that.
const MAX_FORETOLD_US: i64 = 300_000_000;

/// The lead in which the slowest of agents that need `needs_us` each has answered and the list is closed.
#[must_use]
pub fn foretold_lead_us(needs_us: impl Iterator<Item = i64>) -> i64 {
    needs_us.max().unwrap_or(0).clamp(0, MAX_FORETOLD_US).saturating_add(WAYS_US).saturating_add(CLOSING_US)
}

/// A question to a council.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Motion {
    /// Signed with the question, so that no node that is asked can pass itself off as the one that asks.
    pub convener: NodeId,
    pub question: String,
}

/// Why an event is no council.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMotion {
    #[error("the event is not that of a council")]
    NoCouncil,
    #[error("the question has {0} bytes, a council takes 1 to {MAX_QUESTION_BYTES}")]
    Question(usize),
    #[error("the council would have {0} members, it may have 1 to {MAX_MEMBERS}")]
    Members(usize),
    #[error("T is {0} ms ahead, a council needs more than 500 ms and takes at most an hour")]
    Lead(i64),
    #[error("the council is signed for node {0} to convene; send it there")]
    Convener(NodeId),
}

impl Motion {
    /// The event that puts it to `agents`, in rising order; as yet unsigned. `nonce` is random.
    #[must_use]
    pub fn event(&self, agents: Vec<AgentId>, target: MeshTimeUs, nonce: &[u8; 32]) -> Event {
        let event = EventKind::Ask.event(Strategy::Hold, target, encode(self), nonce);
        Event { kind: Verb::Decide, classes: ClassSet::ALL, agents, ..event }
    }

    /// The motion in an event.
    ///
    /// # Errors
    /// When there is none, or it breaks a bound.
    pub fn of(event: &Event) -> Result<Self, InvalidMotion> {
        let motion = decode::<Self>(&event.payload, MAX_PAYLOAD_LEN).ok().filter(|_| event.kind == Verb::Decide);
        let motion = motion.ok_or(InvalidMotion::NoCouncil)?;
        if !(1..=MAX_QUESTION_BYTES).contains(&motion.question.len()) {
            return Err(InvalidMotion::Question(motion.question.len()));
        }
        if !(1..=MAX_MEMBERS).contains(&event.agents.len()) {
            return Err(InvalidMotion::Members(event.agents.len()));
        }
        Ok(motion)
    }
}
