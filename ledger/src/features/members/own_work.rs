//! Recording the work that a member does for itself, which has no escrow and no receipt.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::WorkTotals;
use crate::features::carbon::report_intensity::MAX_INTENSITY_MG_PER_KWH;
use crate::features::carbon::{Footprint, estimated_energy_mj};
use crate::features::escrow::EnergyMethod;
use crate::rejection::{Field, within};
use crate::types::{AgentId, NodeId, Purpose};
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
    /// Number of parts.
    pub parts: u64,
    /// Total fuel.
    pub fuel: u64,
    /// Total tokens.
    pub tokens: u64,
    /// Total wall time in microseconds.
    pub wall_us: u64,
    /// Total energy in millijoules, as the node measured or estimated it.
    pub energy_mj: u64,
    /// The node's live reading of its grid's intensity in mg/kWh, if it has a feed.
    pub intensity_mg_per_kwh: Option<u64>,
}

/// A member's work for itself was recorded.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Error, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema,
)]
#[error("own work of node {node} recorded; parts: {parts}")]
pub struct OwnWorkRecorded {
    pub node: NodeId,
    pub parts: u64,
    pub footprint: Footprint,
}

impl RecordOwnWork {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<OwnWorkRecorded, ExecError> {
        let member = working.must_be_member(&call.account)?;
        let Self { parts, fuel, tokens, intensity_mg_per_kwh: reading, .. } = *self;
        within(Field::Intensity, reading.unwrap_or(0), 0, MAX_INTENSITY_MG_PER_KWH)?;
        let energy_mj = estimated_energy_mj(fuel, tokens);
        let host = working.own_node(&member.account)?;
        let footprint = working.footprint(energy_mj, (&host, reading), &member.account, &working.regions()?)?;
        let work = WorkTotals { parts, fuel, energy_mj, carbon_ug: footprint.carbon_ug };
        working.count_usage(&member.account, &member.account, &work)?;
        Ok(OwnWorkRecorded { node: member.node, parts, footprint })
    }
}
