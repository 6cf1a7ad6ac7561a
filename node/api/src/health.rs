//! `GET /v1/health`: the mode, the breakers, and what failed.

use mesh30k_core::health::{BreakerState, Mode};
use mesh30k_ledger::types::{AgentId, NodeId, Scope, SectorId, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The health of the mesh as the node that is asked sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HealthReport {
    /// None while the mesh forms.
    pub mode: Option<Mode>,
    /// Agents that count for the mode.
    pub counted: u32,
    /// Of them, those whose host is there.
    pub active: u32,
    /// Those that are not closed, the widest first.
    pub breakers: Vec<BreakerRow>,
    /// Sectors of which no coordinator is heard.
    pub silent: Vec<SectorId>,
    /// Hosts that are confirmed down, the first 256.
    pub down: Vec<NodeId>,
    /// Agents that are suddenly slow and routed around, the first 256.
    pub slow: Vec<AgentId>,
}

/// A circuit breaker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BreakerRow {
    pub scope: Scope,
    pub state: BreakerState,
    pub since: TimeMs,
    /// When the operator's order ends.
    pub until: Option<TimeMs>,
    pub reason: String,
    pub is_by_hand: bool,
}
