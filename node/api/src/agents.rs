//! `/v1/agents`: the agents attached to this node. Every request requires the owner token.

use std::path::{Path, PathBuf};

use mesh30k_agents_core::payload::{self, PayloadError};
use mesh30k_agents_core::{AllowList, Description, InputSchema, Tool};
use mesh30k_ledger::types::Skill;
use mesh30k_ledger::types::{AccountId, AgentId, Hash, NetworkKind, NodeId, TimeMs, Uftns};
use mesh30k_membership_core::agent_state::EnergySource;
use mesh30k_models_core::calls::ModelInfo;
use mesh30k_models_core::checks::{Check, Checks};
use mesh30k_types::agent_name::AgentName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Directory of the saved agents' definitions, relative to the node's data directory.
pub const SAVED_AGENTS_DIR: &str = "agents";
/// Maximum number of saved agents that a node runs.
pub const SAVED_AGENTS_MAX: usize = 64;
/// Maximum size of a saved agent's definition, in bytes.
pub const DEFINITION_BYTES_MAX: u64 = 64 << 10;
/// Default rate limit of a subscriber.
pub const EVENTS_PER_HOUR_DEFAULT: u32 = 3_600;

/// Returns the path of a saved agent's definition.
pub fn definition_file(data_dir: &Path, name: AgentName) -> PathBuf {
    data_dir.join(SAVED_AGENTS_DIR).join(format!("{name}.toml"))
}

/// Request body of `POST /v1/agents`: the agent to attach.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "AgentDeclaration")]
pub struct Declaration {
    pub name: AgentName,
    /// What the agent does. Everyone who may call the agent can read and search it.
    #[serde(default)]
    pub description: Option<Description>,
    #[serde(default)]
    pub input_schema: Option<InputSchema>,
    pub skill: Skill,
    /// Price per task, or per 1,000 tokens for the `infer` skill.
    pub price_uftns: Uftns,
    /// Maximum number of concurrent calls. A subscriber that takes no tasks has 0.
    pub slots: u16,
    /// Whether the agent subscribes to events, and acts on them at T. Models and MCP servers cannot
    /// subscribe.
    #[serde(default)]
    pub on_event: bool,
    /// The most events that a subscriber accepts in an hour. The default is 3,600.
    #[serde(default)]
    pub events_per_hour: Option<u32>,
    /// Lease duration in milliseconds. The agent's program must send a heartbeat within this
    /// interval.
    pub lease_ms: u64,
    /// Time after which the agent gives up on a call, in milliseconds. The node only shows it, as a
    /// review's deadline.
    #[serde(default)]
    pub timeout_ms: Option<u64>,
    pub energy: EnergySource,
    /// Who may call the agent: at most 64 entries. The default is anyone in a private mesh. On a
    /// public network it is the owner, unless `model` is set.
    #[serde(
        default = "AllowList::unspecified",
        skip_serializing_if = "AllowList::is_unspecified"
    )]
    pub allow: AllowList,
    /// The most that the agent may spend on its own calls, in total. The default is 0, which allows
    /// only free work. On a public network, an agent that may spend cannot allow `anyone`.
    #[serde(default)]
    pub spend_uftns: Uftns,
    /// The model that an agent with the `infer` skill serves. By default, the model has the agent's
    /// name.
    #[serde(default)]
    pub model: Option<ModelInfo>,
    /// The output checks that the node applies to each of the agent's answers.
    #[serde(default)]
    pub checks: Checks,
    /// The tools of an MCP server: at most 256. Spending tokens and other agents cannot call an
    /// agent that has tools.
    #[serde(default)]
    pub tools: Vec<Tool>,
    /// Hash of the agent's program and its arguments. It tells requesters when agents with one name
    /// differ.
    #[serde(default)]
    pub fingerprint: Option<Hash>,
}

impl Declaration {
    /// Fills in the default of `allow`, if the request has left it out.
    pub fn complete(&mut self, kind: NetworkKind) {
        if self.allow.is_unspecified() {
            self.allow = match self.model {
                Some(_) => AllowList::default(),
                None => AllowList::of_program(kind),
            };
        }
    }

    /// Returns the most events that the agent accepts in an hour, or `None` if it does not
    /// subscribe.
    pub fn event_rate_limit(&self) -> Option<u32> {
        self.on_event
            .then(|| self.events_per_hour.unwrap_or(EVENTS_PER_HOUR_DEFAULT))
    }

    /// Returns whether the agent takes tasks and questions. Only then does it have state and a
    /// checkpoint.
    pub const fn takes_calls(&self) -> bool {
        self.slots > 0
    }
}

/// Response of `POST /v1/agents`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AttachAnswer {
    pub agent: AgentId,
    /// The account of the agent's node: the second half of the full name `name@account`.
    pub owner: AccountId,
    /// Bearer token that grants access to this agent's calls only. It is returned only once.
    pub token: String,
}

/// Request body of `POST /v1/agent-groups`. The node attaches all of the agents or none.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GroupDeclaration {
    /// Subscribers with different names, and without slots or spending limits.
    pub agents: Vec<Declaration>,
}

/// Response of `POST /v1/agent-groups`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct GroupAnswer {
    /// The agents' ids, in the order of their declarations.
    pub agents: Vec<AgentId>,
    /// The account of the agents' node.
    pub owner: AccountId,
    /// Bearer token that grants access to the events of all these agents. It is returned only once.
    pub token: String,
}

/// Response of `GET /v1/agents/{name}`, and one row of `GET /v1/agents`. Statistics reset when the
/// agent is attached or the node restarts.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AttachedRow {
    pub name: AgentName,
    pub description: Option<Description>,
    pub input_schema: Option<InputSchema>,
    /// The account of the agent's node: the second half of the full name `name@account`.
    pub owner: AccountId,
    /// Who may call the agent.
    pub allow: AllowList,
    pub agent: AgentId,
    pub skill: Skill,
    pub price_uftns: Uftns,
    pub energy: EnergySource,
    pub slots: u16,
    /// Whether the agent subscribes to events.
    pub on_event: bool,
    /// The rate limit of a subscriber.
    pub events_per_hour: Option<u32>,
    /// Median and 95th percentile of a subscriber's time to prepare for an event, in microseconds.
    pub prepare_us: Option<(u64, u64)>,
    /// True if a program is polling for this agent's calls or events.
    pub is_present: bool,
    /// Number of queued and running calls.
    pub queue_depth: u32,
    pub done: u64,
    pub failed: u64,
    /// A score for the last hour's tasks or actions, whichever is lower. Absent if there were none.
    pub reliability_ppm: Option<u32>,
    /// Median and 95th percentile of call duration, in microseconds.
    pub work_us: Option<(u64, u64)>,
    /// Why the agent's resident program exited, if it has not polled for work since.
    pub failure: Option<String>,
    /// Why the agent's model is failing, as the agent last reported.
    pub model_failure: Option<String>,
    /// The owner's output checks.
    pub checks: Vec<Check>,
    /// The state of the agent's circuit breaker and its cause, unless the breaker is closed.
    pub breaker: Option<String>,
    /// Number of tools, if the agent is an MCP server.
    pub tools: usize,
    /// Hash of the agent's program and its arguments, from the time when it was attached.
    pub fingerprint: Option<Hash>,
    pub context: ContextStatus,
}

/// The state of an agent's shared context: the files that `mesh30k event broadcast --file` sends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ContextStatus {
    /// Hash of the directory that the agent's next call gets.
    pub current: Option<Hash>,
    /// True if an agent with this name on another host had a different context when this node last
    /// asked.
    pub differs: bool,
    /// Hash of a later context that the agent has missed, and that its node is fetching.
    pub missed: Option<Hash>,
    /// Why the last attempt to fetch it failed.
    pub failure: Option<String>,
}

/// One row of `GET /v1/contexts`: the shared context of an agent, as its host reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ContextRow {
    pub agent: AgentId,
    pub name: AgentName,
    /// Hash of the directory that the agent's next call gets.
    pub context: Option<Hash>,
}

impl AttachedRow {
    /// Returns whether the agent takes tasks and questions.
    pub const fn takes_calls(&self) -> bool {
        self.slots > 0
    }

    /// Returns `name@account`, which no other owner can use.
    pub fn full_name(&self) -> String {
        format!("{}@{}", self.name, self.owner)
    }
}

/// One row of `GET /v1/saved-agents`: an agent that starts with the node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SavedRow {
    pub name: AgentName,
    /// The file that defines the agent.
    pub file: PathBuf,
    /// Hash of the content of the file when the agent was last started.
    pub revision: Hash,
    /// False while the node waits to restart the agent.
    pub is_running: bool,
    /// Why the agent stopped, if it has not recovered since.
    pub failure: Option<String>,
    /// Time at which the agent's process first ended with this failure.
    pub failed_at: Option<TimeMs>,
}

/// One row of `GET /v1/agents/{id}/log`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogRow {
    pub at: TimeMs,
    pub text: String,
}

/// Request body of `POST /v1/agents/{name}/trial`: an unpaid test call.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "TrialRequestJson", into = "TrialRequestJson")]
pub struct TrialRequest {
    pub input: Vec<u8>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct TrialRequestJson {
    /// The input as text. Exactly one of `input` and `input_base64` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    input: Option<String>,
    /// The input in Base64. Use it for bytes that are not UTF-8, and for text that takes more than
    /// 3 MiB in JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    input_base64: Option<String>,
}

impl From<TrialRequest> for TrialRequestJson {
    fn from(TrialRequest { input }: TrialRequest) -> Self {
        let (input, input_base64) = payload::to_fields(input);
        Self {
            input,
            input_base64,
        }
    }
}

impl TryFrom<TrialRequestJson> for TrialRequest {
    type Error = PayloadError;

    fn try_from(
        TrialRequestJson {
            input,
            input_base64,
        }: TrialRequestJson,
    ) -> Result<Self, PayloadError> {
        Ok(Self {
            input: payload::from_fields("input", input, input_base64)?,
        })
    }
}

/// Result of a test call.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "TrialAnswerJson", into = "TrialAnswerJson")]
pub struct TrialAnswer {
    pub output: Vec<u8>,
    pub wall_us: u64,
    /// The amount that the call would have earned.
    pub price_uftns: Uftns,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct TrialAnswerJson {
    /// The output as text. Exactly one of `output` and `output_base64` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    output: Option<String>,
    /// The output in Base64. Use it for bytes that are not UTF-8, and for text that takes more than
    /// 3 MiB in JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    output_base64: Option<String>,
    wall_us: u64,
    /// The amount that the call would have earned.
    price_uftns: Uftns,
}

impl From<TrialAnswer> for TrialAnswerJson {
    fn from(
        TrialAnswer {
            output,
            wall_us,
            price_uftns,
        }: TrialAnswer,
    ) -> Self {
        let (output, output_base64) = payload::to_fields(output);
        Self {
            output,
            output_base64,
            wall_us,
            price_uftns,
        }
    }
}

impl TryFrom<TrialAnswerJson> for TrialAnswer {
    type Error = PayloadError;

    fn try_from(
        TrialAnswerJson {
            output,
            output_base64,
            wall_us,
            price_uftns,
        }: TrialAnswerJson,
    ) -> Result<Self, PayloadError> {
        Ok(Self {
            output: payload::from_fields("output", output, output_base64)?,
            wall_us,
            price_uftns,
        })
    }
}

/// One row of `GET /v1/checkpoints`: the stored checkpoint of one agent.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CheckpointRow {
    pub agent: AgentId,
    /// The agent's current or most recent name.
    pub name: Option<AgentName>,
    /// Time at which the state or log was last saved.
    pub at: TimeMs,
    pub state_bytes: u64,
    pub state_hash: Hash,
    /// Other nodes that hold a confirmed replica of this checkpoint.
    pub copies: Vec<NodeId>,
}

/// Query parameters of `POST /v1/agents/{name}/trial`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TrialParams {
    /// Keep the state that the call saves. By default, the node discards it.
    #[serde(default)]
    pub save_state: bool,
}

/// Query parameters of `GET /v1/contexts`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ContextParams {
    /// The host to ask. The default is this node.
    pub node: Option<NodeId>,
}
