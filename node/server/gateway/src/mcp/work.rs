//! MCP tools that run work on agents.
//!
//! Each tool returns before the client's timeout expires. Otherwise the model would retry the call and pay twice.

use mesh30k_api::calls::{AgentAddress, CallRequest, CallRow, CallState};
use mesh30k_api::councils::{CouncilReport, CouncilRequest};
use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::types::Hash;
use mesh30k_ledger::types::Skill;
use rmcp::schemars::{self, JsonSchema};
use serde::Deserialize;
use serde_json::{Value, json};

use super::tool::Tool;
use crate::refusal::GatewayError;
use crate::upstream::{Upstream, WAIT};

/// Ask one agent a question and return its answer and the bill. Costs the agent's price. If `state` is still `working`
/// after 25 seconds, call `wait` with the `id`; do not ask again.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Ask {
    /// The complete prompt. The agent receives no other context.
    question: String,
    /// An agent name from `find`, or `name@account` to require an owner. Defaults to the cheapest language model.
    #[schemars(with = "Option<String>")]
    agent: Option<AgentAddress>,
    /// Idempotency key: any unique string. A repeated call with the same key returns the first call's result at no
    /// cost.
    request_id: Option<String>,
}

impl Tool for Ask {
    const IS_READ_ONLY: bool = false;

    async fn call(self, node: Upstream) -> Result<Value, GatewayError> {
        let Self { question: input, agent, request_id } = self;
        let skill = agent.is_none().then_some(Skill::Infer);
        let begun = node.call(CallRequest { skill, agent, input, request_id }).await?;
        // If waiting fails, still return the ID of the task.
        let waited = node.wait(begun.id).await;
        result_of(waited.unwrap_or(begun))
    }
}

/// Submit a task to one agent and immediately return an `id` for `wait`. Use this for slow work, human agents or
/// parallel tasks. Costs the agent's price on completion.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Submit {
    /// An agent name from `find`, or `name@account` to require an owner.
    #[schemars(with = "String")]
    agent: AgentAddress,
    /// The complete input. The agent receives no other context.
    input: String,
    /// Idempotency key: any unique string. A repeated call with the same key returns the first call's result at no
    /// cost.
    request_id: Option<String>,
}

impl Tool for Submit {
    const IS_READ_ONLY: bool = false;

    async fn call(self, node: Upstream) -> Result<Value, GatewayError> {
        let Self { agent, input, request_id } = self;
        result_of(node.call(CallRequest { skill: None, agent: Some(agent), input, request_id }).await?)
    }
}

/// Get independent answers from the agents attached to this node. All answers are revealed at the same time, so no
/// agent can copy another. Identical answers are grouped. Free. If `state` is still `working` after 25 seconds, call
/// `wait` with the `id`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Council {
    /// The question. Request a single word or number, so that answers can be compared.
    question: String,
    /// Ask a random sample of this many agents, 1 to 64.
    sample: Option<u32>,
    /// Time allowed for answering, in seconds. Defaults to a prediction from the agents' past response times.
    seconds: Option<u16>,
}

impl Tool for Council {
    const IS_READ_ONLY: bool = false;

    async fn call(self, node: Upstream) -> Result<Value, GatewayError> {
        let Self { question, sample, seconds } = self;
        let in_us = seconds.map(|seconds| i64::from(seconds) * 1_000_000);
        let request = CouncilRequest { question, sample, in_us, ..CouncilRequest::default() };
        let body = json!(request);
        let begun: CouncilReport = node.post("/v1/councils/own", body).await?;
        wait_for_council(&node, begun.council).await
    }
}

/// Wait up to 25 seconds for the result of `submit`, `ask` or `council`. Call it again while `state` is `working`.
/// Free.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Wait {
    /// The `id` returned by that call.
    id: String,
}

impl Tool for Wait {
    const IS_READ_ONLY: bool = true;

    async fn call(self, node: Upstream) -> Result<Value, GatewayError> {
        let ids = (self.id.parse::<Hash>().ok(), self.id.parse::<EventId>().ok());
        match ids {
            (Some(task), _) => result_of(node.wait(task).await?),
            (_, Some(council)) => wait_for_council(&node, council).await,
            _ => {
                Err(GatewayError::invalid(format!("`{:.80}` is not an ID returned by submit, ask or council", self.id)))
            }
        }
    }
}

fn result_of(call: CallRow) -> Result<Value, GatewayError> {
    match call.state {
        CallState::Failed { reason } => Err(GatewayError::failed(reason)),
        CallState::Working | CallState::Done(_) => Ok(json!(call)),
    }
}

async fn wait_for_council(node: &Upstream, id: EventId) -> Result<Value, GatewayError> {
    let report: CouncilReport = node.get(format!("/v1/councils/{id}?wait_ms={}", WAIT.as_millis())).await?;
    let state = if report.complete { "done" } else { "working" };
    Ok(json!({ "id": id.to_string(), "state": state, "groups": report.groups, "members": report.members }))
}
