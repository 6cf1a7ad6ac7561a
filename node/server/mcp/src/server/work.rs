//! MCP tools that run work on agents.
//!
//! A tool that starts a task returns before the client's timeout expires. Otherwise the model would
//! retry the call and pay twice. A council is not a task and has no ID to wait for, so `council`
//! returns only with the answer.

use mesh30k_api::calls::{AgentAddress, CallRequest};
use mesh30k_api::models::{COUNCIL, virtual_model};
use mesh30k_ledger::types::Hash;
use mesh30k_ledger::types::Skill;
use rmcp::schemars::{self, JsonSchema};
use serde::Deserialize;
use serde_json::{Value, json};

use super::context::Context;
use super::result;
use super::tool::Tool;
use crate::error::ToolError;

/// Ask one agent a question and return its answer and the bill. Costs the agent's price. If `state`
/// is still `working` after 25 seconds, call `wait` with the `id`; do not ask again.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Ask {
    /// The complete prompt. The agent receives no other context.
    question: String,
    /// An agent name from `find`, or `name@owner` if several owners use it. Defaults to the
    /// cheapest language model. The name `council` asks several models, as the tool `council` does.
    agent: Option<String>,
    /// Idempotency key: any unique string. A repeated call with the same key returns the first
    /// call's result at no cost.
    request_id: Option<String>,
}

impl Tool for Ask {
    const IS_READ_ONLY: bool = false;

    async fn call(self, context: Context) -> Result<Value, ToolError> {
        let Self {
            question: input,
            agent,
            request_id,
        } = self;
        if agent.as_deref().and_then(virtual_model) == Some(COUNCIL) {
            if request_id.is_some() {
                return Err(ToolError::new(
                    "a council takes no `request_id`, because each call to it is paid again; \
                     leave it out",
                ));
            }
            let council = Council {
                question: input,
                model: agent,
                thorough: None,
            };
            return council.call(context).await;
        }

        let agent = agent
            .map(AgentAddress::try_from)
            .transpose()
            .map_err(ToolError::new)?;
        let skill = agent.is_none().then_some(Skill::Infer);
        let request = CallRequest {
            skill,
            agent,
            input,
            request_id,
            ..CallRequest::default()
        };
        result::of(context.complete(request).await?, context.node, None).await
    }
}

/// Submit a task to one agent and immediately return an `id` for `wait`. Use this for slow work,
/// human agents or parallel tasks. Costs the agent's price on completion.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Submit {
    /// An agent name from `find`, or `name@owner` if several owners use it.
    #[schemars(with = "String")]
    agent: AgentAddress,
    /// The complete input. The agent receives no other context.
    input: String,
    /// Idempotency key: any unique string. A repeated call with the same key returns the first
    /// call's result at no cost.
    request_id: Option<String>,
}

impl Tool for Submit {
    const IS_READ_ONLY: bool = false;

    async fn call(self, context: Context) -> Result<Value, ToolError> {
        let Self {
            agent,
            input,
            request_id,
        } = self;
        let request = CallRequest {
            agent: Some(agent),
            input,
            request_id,
            ..CallRequest::default()
        };
        result::of(context.submit(request).await?, context.node, None).await
    }
}

/// Ask several language models one question and return one answer, its sources and the bill. The
/// cheaper models vote, and the strongest decides if they disagree. Costs the models' prices, again
/// for each repeated call. May take minutes.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Council {
    /// The complete prompt. The models receive no other context.
    question: String,
    /// A council of named models with the strongest last, such as `council:small,medium,large`.
    /// Defaults to `council`, whose models the node chooses.
    model: Option<String>,
    /// Ask the best models until two agree. For a text, such as a review, merge several drafts.
    thorough: Option<bool>,
}

impl Tool for Council {
    const IS_READ_ONLY: bool = false;

    async fn call(self, context: Context) -> Result<Value, ToolError> {
        let model = self.model.as_deref().unwrap_or(COUNCIL);
        if virtual_model(model) != Some(COUNCIL) {
            return Err(ToolError::new(format!(
                "`{model:.80}` is not a council; write `council:NAME,NAME`, or call `ask` for a \
                 single model"
            )));
        }

        let request = json!({
            "model": model,
            "messages": [{ "role": "user", "content": self.question }],
            "mesh30k": { "thorough": self.thorough },
        });
        let answer = context.council(request).await?;
        Ok(json!({
            "answer": answer.text,
            "is_cut_off": answer.is_cut_off,
            "sources": answer.sources,
            "bill": answer.bill,
        }))
    }
}

/// Wait up to 25 seconds for the result of `submit`, `ask` or `run`. Call it again while `state` is
/// `working`. Free.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Wait {
    /// The `id` returned by that call.
    #[schemars(with = "String")]
    id: Hash,
}

impl Tool for Wait {
    const IS_READ_ONLY: bool = true;

    async fn call(self, context: Context) -> Result<Value, ToolError> {
        result::of(context.wait(self.id).await?, context.node, None).await
    }
}

/// Save the files of a program that `run` has finished in a local directory. Works only over stdio,
/// in the directories that the user allows. Free.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Save {
    /// The `id` returned by `run`.
    #[schemars(with = "String")]
    id: Hash,
    /// The local directory. It is created if needed, and no file is overwritten.
    out: String,
}

impl Tool for Save {
    const IS_READ_ONLY: bool = false;

    async fn call(self, context: Context) -> Result<Value, ToolError> {
        result::of(context.wait(self.id).await?, context.node, Some(self.out)).await
    }
}

/// Stop a task that is still `working`. Only the results that it already has are paid. Free.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Cancel {
    /// The `id` returned by `submit`, `ask` or `run`.
    #[schemars(with = "String")]
    id: Hash,
}

impl Tool for Cancel {
    const IS_READ_ONLY: bool = false;

    async fn call(self, context: Context) -> Result<Value, ToolError> {
        let task = context.cancel(self.id).await?;
        Ok(json!({ "id": task.id, "state": task.state }))
    }
}
