//! Council questions and council limits. A question is sent as the payload of an event.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_types::time::MeshTimeUs;

use crate::event::{ClassSet, Event, EventKind, MAX_PAYLOAD_LEN, Strategy, Verb};

/// Maximum number of agents in one council.
pub const MAX_MEMBERS: usize = 64;
/// Maximum length of a question, in bytes.
pub const MAX_QUESTION_BYTES: usize = 16 << 10;
/// Maximum length of an answer, in bytes.
pub const MAX_ANSWER_BYTES: usize = 16 << 10;
/// Maximum lead time of a council.
pub(super) const MAX_LEAD_US: i64 = 3_600_000_000;
/// The commit phase ends at least this long before the target time, so that the commitment list can reach every host.
pub(super) const CLOSING_US: i64 = 500_000;
/// Grace period after the target time for revealed answers to reach the convener.
pub(super) const GRACE_US: i64 = 3_000_000;
/// Allowance for signing, sending the question to the hosts, and receiving the commitments.
const ROUND_TRIP_US: i64 = 500_000;
/// Upper limit on the predicted answer time, whatever a host reports. A longer lead time must be requested explicitly.
const MAX_PREDICTED_US: i64 = 300_000_000;

/// Returns the lead time for a council: the slowest agent's answer time plus the protocol overhead. `needs_us` holds
/// each agent's answer time.
#[must_use]
pub fn predicted_lead_us(needs_us: impl Iterator<Item = i64>) -> i64 {
    needs_us.max().unwrap_or(0).clamp(0, MAX_PREDICTED_US).saturating_add(ROUND_TRIP_US).saturating_add(CLOSING_US)
}

/// A question to a council.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CouncilQuestion {
    /// The convening node. Its id is signed together with the question, so that a receiving node cannot impersonate the
    /// convener.
    pub convener: NodeId,
    pub question: String,
}

/// Error returned when an event is not a valid council request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCouncil {
    #[error("the event is not a council request")]
    NoCouncil,
    #[error("the question has {0} bytes; it must have 1 to {MAX_QUESTION_BYTES}")]
    Question(usize),
    #[error("the council would have {0} members; it must have 1 to {MAX_MEMBERS}")]
    Members(usize),
    #[error("the target time is {0} ms ahead; a council needs more than 500 ms and at most an hour")]
    Lead(i64),
    #[error("the request names node {0} as the council's convener; send it to that node")]
    Convener(NodeId),
}

impl CouncilQuestion {
    /// Builds an unsigned event that sends this question to `agents`. `agents` must be in ascending order, and `nonce`
    /// must be random.
    #[must_use]
    pub fn event(&self, agents: Vec<AgentId>, target: MeshTimeUs, nonce: &[u8; 32]) -> Event {
        let event = EventKind::Ask.event(Strategy::Hold, target, encode(self), nonce);
        Event { kind: Verb::Decide, classes: ClassSet::ALL, agents, ..event }
    }

    /// Extracts the question from a council event.
    ///
    /// # Errors
    /// Fails if the event is not a council request or exceeds a limit.
    pub fn of(event: &Event) -> Result<Self, InvalidCouncil> {
        if event.kind != Verb::Decide {
            return Err(InvalidCouncil::NoCouncil);
        }
        let motion = decode::<Self>(&event.payload, MAX_PAYLOAD_LEN).map_err(|_| InvalidCouncil::NoCouncil)?;
        if !(1..=MAX_QUESTION_BYTES).contains(&motion.question.len()) {
            return Err(InvalidCouncil::Question(motion.question.len()));
        }
        if !(1..=MAX_MEMBERS).contains(&event.agents.len()) {
            return Err(InvalidCouncil::Members(event.agents.len()));
        }
        Ok(motion)
    }
}
