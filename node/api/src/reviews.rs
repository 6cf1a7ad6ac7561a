//! `/v1/reviews`: the questions that wait for this node's human agents. Every request requires the
//! owner token.

use mesh30k_agents_core::{LeaseId, OfferKind};
use mesh30k_ledger::types::{AccountId, AgentId, TimeMs};
use mesh30k_types::agent_name::AgentName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum size of a question as listed, and of its answer, in bytes.
pub const QUESTION_BYTES_MAX: usize = 80_000;

/// One row of `GET /v1/reviews`: a question that waits for a person.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReviewRow {
    pub id: LeaseId,
    pub agent: AgentId,
    /// The name of the agent that is asked.
    pub name: AgentName,
    pub kind: OfferKind,
    /// The account that asks, if it is known.
    pub requester: Option<AccountId>,
    pub text: String,
    /// True if `text` is only the first 80,000 bytes of the question.
    pub is_truncated: bool,
    /// Time at which the question arrived.
    pub asked: TimeMs,
    /// Time after which an answer is no longer accepted.
    pub deadline: Option<TimeMs>,
}

/// Request body of `POST /v1/reviews/{id}`. Set either `answer` or `decline`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReviewAnswer {
    /// The person's answer. It must not be empty.
    pub answer: Option<String>,
    /// True to pass the question on to another agent.
    #[serde(default)]
    pub decline: bool,
}
