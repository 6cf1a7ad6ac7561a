//! `/v1/harness`: the truth by the machine's clock; only on local test networks.

use mesh30k_core::conflict::{Conflict, Observation};
use mesh30k_ledger::types::{AgentClass, AgentId, Hash, SectorId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/harness/releases?event=`: the truth, by the machine's clock; only on local test networks.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReleaseRow {
    /// Whose slot: the agent's own, or the one this host's agent stood by for.
    pub agent: AgentId,
    pub class: AgentClass,
    /// True time of release minus T, in microseconds.
    pub error_us: i64,
    /// True time it was armed minus T; negative is early.
    pub armed_us: Option<i64>,
    /// How far the agent's clock was off from what the lead believed, in microseconds.
    pub clock_error_us: Option<i64>,
    /// Of an event that waits for no T: the agent's way there, its work and its way back, in microseconds.
    pub turnaround_us: Option<i64>,
}

/// `GET /v1/harness/pauses`: the last freeze or thaw seen by this host.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PauseRow {
    /// Id of the freeze transaction.
    pub order: Hash,
    /// Agents hosted here in its scope.
    pub in_scope: u64,
    /// Of those, paused.
    pub paused: u64,
    /// True time at which the last of them was paused, microseconds since the Unix epoch.
    pub paused_at_us: i64,
}

/// How a hosted agent misbehaves, until its node's process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "PlantedFault")]
pub enum Fault {
    /// Its digests and the outputs of its tasks are wrong.
    Lie,
    /// It hands out another output than it signs for.
    Forge,
    /// It has another context, until that is reloaded.
    WrongContext,
    /// Its host stamps answers before their questions.
    Paradox,
}

/// `POST /v1/harness/conflicts`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Plant {
    /// Those of these agents that the node hosts misbehave, or no longer.
    Fault { agents: Vec<AgentId>, fault: Option<Fault> },
    /// The node reports this of these agents, true or not.
    Suspicion { agents: Vec<AgentId>, observation: Observation },
    /// The node, which coordinates the sector, logs these as if it had examined them.
    Conflicts { sector: SectorId, conflicts: Vec<Conflict> },
}
