//! `/v1/harness`: ground-truth timings from the system clock, and fault injection. Available only
//! on local test networks.

use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::types::{AgentClass, AgentId, Hash, SectorId, TxId};
use mesh30k_membership_core::conflict::{Conflict, Observation};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/harness/releases?event=`: a release as measured by the system clock.
/// Available only on local test networks.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReleaseRow {
    /// Id of the enrolled agent, even if a standby did the work.
    pub agent: AgentId,
    pub class: AgentClass,
    /// Actual release time relative to T, in microseconds.
    pub error_us: i64,
    /// Actual time at which the agent became armed, in microseconds relative to T. Negative values
    /// are before T.
    pub armed_us: Option<i64>,
    /// Clock estimation error: how far the cluster lead's estimate was from the agent's actual
    /// clock, in microseconds.
    pub clock_error_us: Option<i64>,
    /// For an unsynchronised event, the agent's round-trip time including its work, in
    /// microseconds.
    pub turnaround_us: Option<i64>,
}

/// Response of `GET /v1/harness/pauses`: the effect of the most recent freeze or thaw on this host.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PauseRow {
    /// Id of the freeze transaction.
    pub freeze: Hash,
    /// Number of agents on this host within the freeze's scope.
    pub in_scope: u64,
    /// Number of those agents that are paused.
    pub paused: u64,
    /// Actual time at which the last agent in scope paused, in microseconds since the Unix epoch.
    pub paused_at_us: i64,
}

/// A fault injected into a hosted agent. It lasts until the node's process exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "InjectedFault")]
pub enum Fault {
    /// The agent returns wrong digests and wrong task outputs.
    WrongOutput,
    /// The agent returns an output that differs from the one it signs.
    Forge,
    /// The agent uses a wrong context until the context is reloaded.
    WrongContext,
    /// The agent's host sends only the receipts of paid runs, even after their payment.
    WithholdOutput,
}

/// Request body of `POST /v1/harness/conflicts`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Injection {
    /// Sets or clears a fault on the listed agents. Agents on other nodes are ignored.
    Fault {
        agents: Vec<AgentId>,
        fault: Option<Fault>,
    },
    /// Makes the node report an observation about the listed agents, whether or not it is true.
    Suspicion {
        agents: Vec<AgentId>,
        observation: Observation,
    },
    /// Makes the node log these conflicts without verifying them. The node must be the sector's
    /// coordinator.
    Conflicts {
        sector: SectorId,
        conflicts: Vec<Conflict>,
    },
}

/// Query parameters of `GET /v1/harness/releases`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReleaseParams {
    pub event: EventId,
}

/// Query parameters of `GET /v1/harness/pauses`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PauseParams {
    pub freeze: Option<TxId>,
}
