//! The availability and energy source that a host reports for each of its agents.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The availability state of an agent.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    BorshSerialize,
    BorshDeserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum AgentState {
    /// The agent is available for work.
    Active,
    /// The agent is running, but is too slow for automated work.
    Degraded,
    /// The agent or its host is not reachable.
    Offline,
    /// The agent is isolated because it gave a conflicting answer or reported the wrong context
    /// hash.
    Quarantined,
    /// The agent is paused by an operator freeze.
    Frozen,
}

/// The source of an agent's energy. The default is the grid. Any other source must be on site or
/// contracted.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    BorshSerialize,
    BorshDeserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "AgentEnergySource")]
pub enum EnergySource {
    /// The power grid of the agent's region.
    Grid,
    /// Solar power, on site or contracted.
    Solar,
    /// Wind power, on site or contracted.
    Wind,
    /// Hydroelectric power.
    Hydro,
    /// Contracted nuclear power.
    Nuclear,
}
