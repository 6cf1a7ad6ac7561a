//! `/v1/tasks`: dispatching tasks and reading their state.

use mesh30k_ledger::types::{AccountId, AgentId, Hash, NodeId, TimeMs, Uftns};
use mesh30k_tasks_core::attached::Usage;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::skill::Skill;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Request body of `POST /v1/tasks/dispatch`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DispatchRequest {
    /// The escrow that pays for the task.
    pub escrow: Hash,
    /// Index of the part to run.
    pub part: u32,
    /// The WebAssembly module, in hexadecimal. Empty if `module_name` or `skill` is set.
    #[serde(default)]
    pub module_hex: String,
    /// Name of a built-in module.
    #[serde(default)]
    pub module_name: String,
    /// Runs the task on an attached agent with this skill, instead of running a WebAssembly module.
    pub skill: Option<SkillRequest>,
    /// The input in hexadecimal. Module and input together may be at most 1 MiB.
    pub input_hex: String,
    /// Input hashes of all parts. They prove that the escrow pays for this input.
    pub inputs: Vec<Hash>,
    /// The agent to try first.
    #[serde(default)]
    pub agent: Option<AgentId>,
}

/// Selects the attached agents that may run a part.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SkillRequest {
    pub skill: Skill,
    /// Restricts the choice to agents with this name.
    pub name: Option<AgentName>,
}

/// Response of `POST /v1/tasks/dispatch`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DispatchAnswer {
    /// The signed `TaskReceipt` in canonical encoding, as hexadecimal. To pay for this part, include it in an escrow
    /// release transaction.
    pub receipt_hex: String,
    /// The output in hexadecimal. An attached agent's output is encrypted: pay first, then call `POST
    /// /v1/tasks/decrypt`.
    pub output_hex: String,
    /// The agent that ran the part.
    pub agent: AgentId,
    /// The agent's host.
    pub host: NodeId,
    /// Energy in millijoules.
    pub energy_mj: u64,
    /// Description of how the energy was measured.
    pub energy_method: String,
    /// Emissions in micrograms of CO2e.
    pub carbon_ug: u64,
    /// Wall-clock run time, in microseconds.
    pub wall_us: u64,
    /// Billed token usage, if the agent is a language model.
    pub usage: Option<Usage>,
}

/// Request body of `POST /v1/tasks/decrypt`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DecryptRequest {
    /// Id of the finalised transaction that paid for the part.
    pub release: Hash,
    /// The encrypted output from the dispatch response.
    pub encrypted_hex: String,
}

/// Response of `POST /v1/tasks/decrypt`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DecryptAnswer {
    /// The decrypted output in hexadecimal. Its hash matches the receipt.
    pub output_hex: String,
}

/// Response of `GET /v1/tasks/{escrow}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TaskRow {
    /// The task's escrow.
    pub escrow: Hash,
    /// The account that opened and funds the escrow.
    pub opener: AccountId,
    /// Task id chosen by the opener.
    pub task: Hash,
    /// Hash of the task's WebAssembly module.
    pub module: Hash,
    /// `open`, `settled` or `refunded`.
    pub status: String,
    /// Total number of parts.
    pub parts: u32,
    /// Number of parts paid.
    pub released_parts: u32,
    /// Amount still locked in the escrow.
    pub locked_uftns: Uftns,
    /// Block time at which the remaining amount is refunded.
    pub release_deadline: TimeMs,
    /// Indices of the parts that have a receipt on this node, whether paid or not.
    pub receipts: Vec<u32>,
}

/// One row of `GET /v1/tasks/{escrow}/receipts`: the cached receipt of a completed part.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReceiptRow {
    /// Index of the part.
    pub part: u32,
    /// The agent that ran the part.
    pub agent: AgentId,
    /// The agent's host.
    pub host: NodeId,
    /// Hash of the input.
    pub input: Hash,
    /// The signed `TaskReceipt` in canonical encoding, as hexadecimal.
    pub receipt_hex: String,
}
