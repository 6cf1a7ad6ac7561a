//! Tools that have agents work. None waits until a client gives up, for the model would then order the same again.

use mesh30k_api::client::ApiClient;
use mesh30k_api::councils::{CouncilReport, CouncilRequest};
use mesh30k_api::purchases::{PurchaseRequest, PurchaseRow, PurchaseState};
use mesh30k_core::attached::{AgentName, Skill};
use mesh30k_core::event::EventId;
use rmcp::schemars::{self, JsonSchema};
use serde::Deserialize;
use serde_json::{Value, json};

use super::tool::Tool;
use crate::refusal::Refusal;
use crate::upstream::WAIT;

/// Ask one agent and get its answer with the bill. Costs the agent's price. If `state` is still `working` after 25 seconds, call `wait`
/// with the `id`; do not ask again.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Ask {
    /// All that the agent is told.
    question: String,
    /// A name from `find`; the cheapest language model if left out.
    #[schemars(with = "Option<String>")]
    agent: Option<AgentName>,
    /// Any unique text. A call that repeats it gets the first call's result and costs nothing.
    request_id: Option<String>,
}

impl Tool for Ask {
    const IS_READ_ONLY: bool = false;

    fn call(self, node: &ApiClient) -> Result<Value, Refusal> {
        let Self { question: input, agent: name, request_id } = self;
        let skill = name.is_none().then_some(Skill::Infer);
        let begun = node.buy(&PurchaseRequest { skill, name, input, request_id })?;
        // Whatever goes wrong with waiting, the caller learns the id of what it pays for.
        result_of(node.purchase(&begun.id, WAIT).unwrap_or(begun))
    }
}

/// Hand a task to one agent and get an `id` for `wait` at once: for slow work, for people, or for several tasks side by side. Costs the
/// agent's price when it is done.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Submit {
    /// A name from `find`.
    #[schemars(with = "String")]
    agent: AgentName,
    /// All that the agent is told.
    input: String,
    /// Any unique text. A call that repeats it gets the first call's result and costs nothing.
    request_id: Option<String>,
}

impl Tool for Submit {
    const IS_READ_ONLY: bool = false;

    fn call(self, node: &ApiClient) -> Result<Value, Refusal> {
        let Self { agent, input, request_id } = self;
        result_of(node.buy(&PurchaseRequest { skill: None, name: Some(agent), input, request_id })?)
    }
}

/// Get independent opinions: the agents attached to this node each answer alone, and all answers are revealed at one instant, so that
/// none can copy. Equal answers are grouped. Free. If `state` is still `working` after 25 seconds, call `wait` with the `id`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Council {
    /// Ask for a word or a number, so that answers can be equal.
    question: String,
    /// Ask only so many, drawn at random, 1 to 64.
    sample: Option<u32>,
    /// How long they have; foretold from their earlier work if left out.
    seconds: Option<u16>,
}

impl Tool for Council {
    const IS_READ_ONLY: bool = false;

    fn call(self, node: &ApiClient) -> Result<Value, Refusal> {
        let Self { question, sample, seconds } = self;
        let in_us = seconds.map(|seconds| i64::from(seconds) * 1_000_000);
        let request = CouncilRequest { question, sample, in_us, ..CouncilRequest::default() };
        let begun: CouncilReport = node.post("/v1/councils/own", &request)?;
        wait_for_council(node, begun.council)
    }
}

/// Wait up to 25 seconds for what `submit`, `ask` or `council` began. Call it again while `state` is `working`. Free.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Wait {
    /// The `id` that was returned.
    id: String,
}

impl Tool for Wait {
    const IS_READ_ONLY: bool = true;

    fn call(self, node: &ApiClient) -> Result<Value, Refusal> {
        match (self.id.parse(), self.id.parse()) {
            (Ok(purchase), _) => result_of(node.purchase(&purchase, WAIT)?),
            (_, Ok(council)) => wait_for_council(node, council),
            _ => Err(Refusal::invalid(format!("`{:.80}` is no id that submit, ask or council returned", self.id))),
        }
    }
}

fn result_of(purchase: PurchaseRow) -> Result<Value, Refusal> {
    match purchase.state {
        PurchaseState::Failed { reason } => Err(Refusal::failed(reason)),
        PurchaseState::Working | PurchaseState::Done(_) => Ok(json!(purchase)),
    }
}

fn wait_for_council(node: &ApiClient, id: EventId) -> Result<Value, Refusal> {
    let report: CouncilReport = node.get(&format!("/v1/councils/{id}?wait_ms={}", WAIT.as_millis()))?;
    let state = if report.complete { "done" } else { "working" };
    Ok(json!({ "id": id.to_string(), "state": state, "groups": report.groups, "members": report.members }))
}
