//! Recording the work that a member does for itself, which has no escrow and no receipt.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::WorkTotals;
use crate::features::escrow::EnergyMethod;
use crate::features::purpose::Purpose;
use crate::types::{AgentId, NodeId};
use crate::working::{Call, ExecError, WorkingState};

/// Adds a batch of parts that the sender ran on its own node to its usage and to the carbon report. The ledger cannot
/// check the figures, so only a private mesh accepts them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct RecordOwnWork {
    /// The agent that did the work, or 0 if the node hosts none.
    pub agent: AgentId,
    pub purpose: Purpose,
    /// The method used to determine the energy use.
    pub method: EnergyMethod,
    pub work: WorkTotals,
    /// Total wall time in microseconds.
    pub wall_us: u64,
    /// The footprint without the node's renewable share, in micrograms of CO2e.
    pub location_ug: u64,
}

/// A member's work for itself was recorded.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    thiserror::Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("own work of node {node} recorded; parts: {parts}")]
pub struct OwnWorkRecorded {
    pub node: NodeId,
    pub parts: u64,
}

impl RecordOwnWork {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<OwnWorkRecorded, ExecError> {
        let member = working.must_be_member(&call.account)?;
        working.count_usage(&member.account, &member.account, &self.work)?;
        Ok(OwnWorkRecorded { node: member.node, parts: self.work.parts })
    }
}
