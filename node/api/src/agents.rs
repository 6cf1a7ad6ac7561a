//! `/v1/agents`: the agents attached to this node. Every request requires the owner token.

use mesh30k_ledger::types::{AgentId, Hash, NodeId, TimeMs, Uftns};
use mesh30k_membership_core::agent_state::EnergySource;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::skill::Skill;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Request body of `POST /v1/agents`: the agent to attach.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "AgentDeclaration")]
pub struct Declaration {
    pub name: AgentName,
    pub skill: Skill,
    /// Price per task, or per 1,000 tokens for the `infer` skill.
    pub price_uftns: Uftns,
    /// Maximum number of concurrent jobs.
    pub slots: u16,
    /// Lease duration in milliseconds. The agent's program must send a heartbeat within this interval.
    pub lease_ms: u64,
    pub energy: EnergySource,
}

/// Response of `POST /v1/agents`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AttachAnswer {
    pub agent: AgentId,
    /// Bearer token that grants access to this agent's jobs only. It is returned only once.
    pub token: String,
}

/// Response of `GET /v1/agents/{name}`, and one row of `GET /v1/agents`. Statistics reset when the agent is attached or
/// the node restarts.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AttachedRow {
    pub name: AgentName,
    pub agent: AgentId,
    pub skill: Skill,
    pub price_uftns: Uftns,
    pub energy: EnergySource,
    pub slots: u16,
    /// True if a program is polling for this agent's jobs.
    pub is_present: bool,
    /// Number of queued and running jobs.
    pub queue_depth: u32,
    pub done: u64,
    pub failed: u64,
    pub reliability_ppm: u32,
    /// Median and 95th percentile of job duration, in microseconds.
    pub work_us: Option<(u64, u64)>,
}

/// One row of `GET /v1/agents/{name}/logs`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogRow {
    pub at: TimeMs,
    pub text: String,
}

/// Request body of `POST /v1/agents/{name}/trial`: an unpaid test job.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TrialRequest {
    pub input: String,
}

/// Result of a test job.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TrialAnswer {
    pub output: String,
    pub wall_us: u64,
    /// The amount that the job would have earned.
    pub price_uftns: Uftns,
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
