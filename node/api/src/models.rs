//! `/v1/model-servers`: the language models that agents serve on the mesh. `/v1/served-models`:
//! those that this node runs.

pub use mesh30k_agents_core::Endpoint;
use mesh30k_agents_core::Usage;
use mesh30k_ledger::types::{AccountId, AgentId, Hash, NodeId, Uftns};
pub use mesh30k_models_core::calls::{
    Abilities, COUNCIL, Format, Head, ModelInfo, ModelKind, ModelState, agent_name_of,
    virtual_model,
};
use mesh30k_types::agent_name::AgentName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/model-servers`: an agent that serves a model. The agent's host reports all
/// values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ModelRow {
    pub model: ModelInfo,
    /// The agent's name. Requests can use it instead of the model's.
    pub name: AgentName,
    pub agent: AgentId,
    pub host: NodeId,
    pub owner: AccountId,
    /// The price of 1,000 tokens for this node. It is 0 if the agent is on this node.
    pub price_uftns: Uftns,
    pub slots: u32,
    /// Number of running and waiting jobs.
    pub queued: u32,
    /// Generated tokens per second in recent answers, including the time for the prompt. `None`
    /// before the first.
    pub tokens_per_s: Option<u32>,
}

/// One row of the response of `POST /v1/served-models/reload`: a model that the node's settings
/// select.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServedModelRow {
    pub name: String,
    /// Why the model has no agent.
    pub failure: Option<String>,
}

/// Response of `POST /v1/served-models/{name}/unload`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnloadAnswer {
    /// False if the model is still finishing its running requests.
    pub is_unloaded: bool,
}

/// What one answer of a model has cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ModelBill {
    pub agent: AgentId,
    pub host: NodeId,
    /// The hash of the model file that answered, as its host reports. Absent for a server that its
    /// owner runs.
    pub file: Option<Hash>,
    /// The billed tokens.
    pub usage: Usage,
    /// The price of the tokens. The carbon charge and the transaction fees are added when the node
    /// pays.
    pub cost_uftns: Uftns,
    /// The premium on that price that the node does not pay, because its country is on the access
    /// list.
    pub waived_premium_uftns: Uftns,
    /// Emissions in micrograms of CO2e, estimated from the tokens, the model's size and the grid's
    /// intensity; uncertain by a factor of about 10.
    pub carbon_ug: u64,
}

impl ModelBill {
    /// Adds the tokens, the cost and the emissions of another call. The server stays that of this
    /// one.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        let usage = Usage {
            prompt_tokens: self
                .usage
                .prompt_tokens
                .saturating_add(other.usage.prompt_tokens),
            completion_tokens: self
                .usage
                .completion_tokens
                .saturating_add(other.usage.completion_tokens),
        };
        Self {
            usage,
            cost_uftns: self.cost_uftns.saturating_add(other.cost_uftns),
            waived_premium_uftns: self
                .waived_premium_uftns
                .saturating_add(other.waived_premium_uftns),
            carbon_ug: self.carbon_ug.saturating_add(other.carbon_ug),
            ..self
        }
    }
}

/// Query parameters of `GET /v1/model-servers`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ModelParams {
    /// Also list the agents whose model is failing, and ask the hosts now. Otherwise the list may
    /// be 2 s old.
    #[serde(default)]
    pub all: bool,
}
