//! `/v1/agents`: the agents attached to this node. Every request carries the owner's token.

use mesh30k_core::attached::{AgentName, Skill};
use mesh30k_core::registry::EnergySource;
use mesh30k_ledger::types::{AgentId, Hash, NodeId, TimeMs, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `POST /v1/agents`: what an owner declares of an agent.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "AgentDeclaration")]
pub struct Declaration {
    pub name: AgentName,
    pub skill: Skill,
    /// For a task; of `infer`, for 1,000 tokens.
    pub price_uftns: Uftns,
    /// Pieces of work it does at a time.
    pub slots: u16,
    /// How long its program may be silent.
    pub lease_ms: u64,
    pub energy: EnergySource,
}

/// Answer to `POST /v1/agents`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AttachAnswer {
    pub agent: AgentId,
    /// Opens this agent's work and nothing else; said this once.
    pub token: String,
}

/// `GET /v1/agents/{name}`, and one row of `GET /v1/agents`. Its figures begin with its attachment or the node's start.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AttachedRow {
    pub name: AgentName,
    pub agent: AgentId,
    pub skill: Skill,
    pub price_uftns: Uftns,
    pub energy: EnergySource,
    pub slots: u16,
    /// Whether a program asks for its work.
    pub is_present: bool,
    /// Pieces of work that wait or run.
    pub queue_depth: u32,
    pub done: u64,
    pub failed: u64,
    pub reliability_ppm: u32,
    /// Median and 95th percentile of the time its work took.
    pub work_us: Option<(u64, u64)>,
}

/// One row of `GET /v1/agents/{name}/logs`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogRow {
    pub at: TimeMs,
    pub text: String,
}

/// `POST /v1/agents/{name}/trial`: work that nobody pays.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TrialRequest {
    pub input: String,
}

/// What came of a trial.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TrialAnswer {
    pub output: String,
    pub wall_us: u64,
    /// What it would have earned.
    pub price_uftns: Uftns,
}

/// One row of `GET /v1/checkpoints`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CheckpointRow {
    pub agent: AgentId,
    /// Who has the seat, or had it last.
    pub name: Option<AgentName>,
    /// When state or log were saved last.
    pub at: TimeMs,
    pub state_bytes: u64,
    pub state_hash: Hash,
    /// Other nodes that said they have just this.
    pub copies: Vec<NodeId>,
}
