//! `/v1/conversations`: named conversations that the node keeps, and that can be longer than a
//! model's context window.
//!
//! A conversation has one or more members. A member is identified by its index, and has a
//! [`Partner`] and its own context. Messages have the OpenAI chat format. Each token has its own
//! names. The owner can also reach a spending token's conversation, by its [`ConversationRow::id`].

use std::fmt;

use mesh30k_agents_core::Usage;
use mesh30k_ledger::types::{NodeId, TimeMs, Uftns};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::caller::Caller;
use mesh30k_types::failure::FailureCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::calls::AgentAddress;

/// The finish reason of an answer that was cut off because the client or the server went away.
pub const INTERRUPTED: &str = "interrupted";

/// Who answers for a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
pub enum Partner {
    /// Any server of a language model.
    Model { name: String },
    /// An attached agent that keeps its own state. Without `host`, the node of its first answer is
    /// used from then on.
    Agent {
        name: AgentAddress,
        host: Option<NodeId>,
    },
}

/// Request body of `POST /v1/conversations/{name}`, which creates a conversation or changes its
/// partners.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PartnersRequest {
    /// A new partner takes over the context of a partner that it replaces, or else a copy of the
    /// first member's.
    pub partners: Vec<Partner>,
}

/// Request body of `POST /v1/conversations/{name}/pin` and `/unpin`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FactRequest {
    pub fact: String,
}

/// Request body of `POST /v1/conversations/{name}/turns`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TurnRequest {
    /// Only the new messages. System messages replace the conversation's instructions.
    pub messages: Vec<Value>,
    /// The limit on each answer. The default is a quarter of the context window, and the maximum is
    /// half of it.
    pub max_tokens: Option<u32>,
}

/// The state of a conversation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConversationRow {
    pub name: AgentName,
    /// Unique on this node.
    pub id: AgentName,
    /// Whether a spending token created it.
    pub is_of_token: bool,
    pub members: Vec<ConversationMember>,
    /// The pinned facts, which are in every prompt.
    pub facts: Vec<String>,
    pub turns: u32,
    /// The price of all answers and summaries.
    pub cost_uftns: Uftns,
    pub updated: TimeMs,
    /// Why the transcript cannot be read. If this is set, the other fields describe the
    /// conversation at its creation. If even that entry is unreadable, `name` is the id, and only
    /// the owner sees the row.
    pub damage: Option<String>,
}

/// A member of a conversation and its token budget.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConversationMember {
    pub partner: Partner,
    /// The size of the context window. `None` for an agent, and before a model's first answer.
    pub context_tokens: Option<u32>,
    /// The predicted size of the next prompt, without the next message.
    pub used_tokens: Option<u32>,
    /// The predicted number of turns until the context is full.
    pub turns_left: Option<u32>,
    pub handovers: u32,
}

/// One line of a transcript.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TranscriptEntry {
    pub at: TimeMs,
    #[serde(flatten)]
    pub change: Change,
}

/// A change to a conversation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase")]
#[schemars(rename = "ConversationChange")]
pub enum Change {
    /// Always the first entry.
    Created {
        name: AgentName,
        creator: Caller,
        partners: Vec<Partner>,
    },
    Moved {
        partners: Vec<Partner>,
    },
    /// The system prompt was replaced.
    Instructed {
        text: String,
    },
    Pinned {
        fact: String,
    },
    Unpinned {
        fact: String,
    },
    /// A turn began.
    Asked {
        messages: Vec<Value>,
    },
    Handover(Handover),
    Answered(MemberAnswer),
    Failed(MemberFailure),
    /// The client was still connected at the end of the turn. Until then, the same messages resume
    /// the turn.
    Delivered,
}

/// A checkpoint: a summary replaced the oldest messages of a member's context.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Handover {
    pub member: usize,
    /// The number of messages that left the context.
    pub messages: usize,
    pub summary: String,
    /// Whether the summary consists of excerpts, because the model wrote none.
    pub is_fallback: bool,
    pub cost_uftns: Uftns,
}

/// A member's answer in one turn.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberAnswer {
    pub member: usize,
    pub message: Value,
    /// The server's finish reason, or `interrupted`.
    pub finish_reason: String,
    /// The node that answered.
    pub host: Option<NodeId>,
    /// The token counts that the server reported.
    pub usage: Option<Usage>,
    pub cost_uftns: Uftns,
    /// `None` for an agent.
    pub prompt: Option<PromptSize>,
    /// What the gateway says about the answer, such as the bill and failed checks.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub notes: Value,
}

/// What the node assumed about a prompt. Together with the reported usage, it calibrates later
/// estimates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PromptSize {
    /// The estimate before calibration.
    pub estimated_tokens: u32,
    pub context_tokens: u32,
    /// Whether the context size was learned from a context error. It then overrides a larger
    /// advertised size.
    pub is_learned: bool,
}

/// Why a member gave no complete answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberFailure {
    pub member: usize,
    /// An HTTP status code.
    pub status: u16,
    pub failure_code: FailureCode,
    pub reason: String,
}

/// One server-sent event in the response to `POST /v1/conversations/{name}/turns`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum TurnEvent {
    /// The messages are on disk. Turns are numbered from 1.
    Started {
        turn: u32,
        partners: Vec<Partner>,
    },
    Handover(Handover),
    /// The next piece of an answer, as the `delta` of an OpenAI chunk.
    Delta {
        member: usize,
        delta: Value,
    },
    /// The answer is on disk.
    Answered(MemberAnswer),
    Failed(MemberFailure),
    /// The last event.
    Done,
}

impl fmt::Display for Partner {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Model { name } => name.fmt(formatter),
            Self::Agent { name, .. } => name.fmt(formatter),
        }
    }
}
