//! `GET /v1/health`: the operating mode, circuit breakers and detected failures.

use mesh30k_ledger::types::{AgentId, NodeId, Scope, SectorId, TimeMs};
use mesh30k_membership_core::health::{BreakerState, Mode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The health of the mesh as seen by the queried node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HealthReport {
    /// The operating mode. Absent while the mesh is forming.
    pub mode: Option<Mode>,
    /// Number of agents considered when computing the mode.
    pub counted: u32,
    /// Number of those agents whose host is up.
    pub active: u32,
    /// Circuit breakers that are not closed, widest scope first.
    pub breakers: Vec<BreakerRow>,
    /// Sectors with no responsive coordinator.
    pub unresponsive: Vec<SectorId>,
    /// Hosts that are confirmed down (at most 256).
    pub down: Vec<NodeId>,
    /// Agents that suddenly became slow (at most 256). Work is routed to other agents instead.
    pub slow: Vec<AgentId>,
}

/// A circuit breaker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BreakerRow {
    pub scope: Scope,
    pub state: BreakerState,
    pub since: TimeMs,
    /// Expiry of the operator's override, if there is one.
    pub until: Option<TimeMs>,
    pub reason: String,
    pub is_manual: bool,
}
