//! `/v1/councils`: attached agents answer a question each alone, and all answers are revealed at T.

use mesh30k_core::council::{Council, MemberState, Motion, Transcript};
use mesh30k_core::event::{Event, EventId};
use mesh30k_core::time::MeshTimeUs;
use mesh30k_ledger::types::{AgentId, NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `POST /v1/councils/plan`, and `POST /v1/councils/own`, which seats only the node's own agents and takes a token for a key.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CouncilRequest {
    pub question: String,
    /// At most so many, drawn by the node; none for as many as a council may have.
    pub sample: Option<u32>,
    /// Only these; empty for whoever has a program attached.
    pub agents: Vec<AgentId>,
    /// Draw people too.
    pub people: bool,
    /// T, microseconds from now; none to have it foretold by what the members did before.
    pub in_us: Option<i64>,
}

/// Answer to `POST /v1/councils/plan`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CouncilPlan {
    /// The node that planned, and is to convene.
    pub convener: NodeId,
    /// Who is to be asked, in rising order.
    pub agents: Vec<AgentId>,
    /// T in mesh microseconds.
    pub at_us: i64,
    /// From now to T.
    pub lead_us: i64,
}

impl CouncilPlan {
    /// The event to be signed and sent to `POST /v1/councils`. `nonce` is random.
    #[must_use]
    pub fn event(self, question: &str, nonce: &[u8; 32]) -> Event {
        Motion { convener: self.convener, question: question.to_owned() }.event(
            self.agents,
            MeshTimeUs(self.at_us),
            nonce,
        )
    }
}

/// `GET /v1/councils/{id}`, and the answer to convening a council or verifying its transcript.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CouncilReport {
    pub council: EventId,
    pub question: String,
    /// T in mesh microseconds.
    pub at_us: i64,
    /// Nothing more can come.
    pub complete: bool,
    /// The largest first.
    pub groups: Vec<AnswerGroup>,
    /// Everybody who was asked.
    pub members: Vec<MemberRow>,
    /// The proof: what `POST /v1/councils/verify` takes.
    pub transcript: Transcript,
}

/// An answer, and who gave it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AnswerGroup {
    pub answer: String,
    pub agents: Vec<AgentId>,
}

/// One who was asked. Its name and its times come with its answer.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MemberRow {
    pub agent: AgentId,
    pub host: NodeId,
    pub name: String,
    pub state: MemberState,
    /// When its program had the answer, minus T.
    pub ready_us: Option<i64>,
    /// When its host let the answer go, minus T.
    pub revealed_us: Option<i64>,
}

impl From<&Council> for CouncilReport {
    fn from(council: &Council) -> Self {
        let transcript = council.transcript();
        let target = transcript.event.target;
        let members = council.members().iter().map(|(agent, member)| {
            let said = transcript.reveals.iter().map(|reveal| &reveal.statement).find(|said| said.agent == *agent);
            MemberRow {
                agent: *agent,
                host: member.host,
                name: said.map(|said| said.name.clone()).unwrap_or_default(),
                state: member.state,
                ready_us: said.map(|said| said.ready.since_us(target)),
                revealed_us: said.map(|said| said.revealed.since_us(target)),
            }
        });
        Self {
            council: transcript.event.id,
            question: Motion::of(&transcript.event).map(|motion| motion.question).unwrap_or_default(),
            at_us: target.0,
            complete: council.is_complete(),
            groups: transcript.groups().into_iter().map(|(answer, agents)| AnswerGroup { answer, agents }).collect(),
            members: members.collect(),
            transcript: transcript.clone(),
        }
    }
}
