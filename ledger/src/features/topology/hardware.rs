//! What a node's machine cost to make, as its operator says.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::features::topology::index;
use crate::rejection::{Rejection, within};
use crate::state::keyspace::key;
use crate::types::NodeId;
use crate::working::{Call, Stop, Working};

/// The most a machine may be said to have cost: a thousand tonnes.
pub const MAX_EMBODIED_G: u64 = 1_000_000_000;
/// The longest it may be said to serve: thirty years.
pub const MAX_LIFESPAN_H: u32 = 30 * 366 * 24;
/// The most tasks it may be said to do at once.
pub const MAX_SLOTS: u32 = 65_536;

/// Declares the machine of the account's node; a later word replaces an earlier one. It is reported and charges nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct DeclareHardware {
    /// What making it, shipping it and taking it apart emit: 1 to [`MAX_EMBODIED_G`] grams of CO2e.
    pub embodied_g: u64,
    /// How long it serves: 1 to [`MAX_LIFESPAN_H`] hours.
    pub lifespan_h: u32,
    /// Tasks it does at once: 1 to [`MAX_SLOTS`].
    pub slots: u32,
}

/// A node's machine was declared.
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
#[error("node {node} runs on a machine that cost {embodied_g} g of CO2e to make")]
pub struct HardwareDeclared {
    pub node: NodeId,
    /// What it cost to make, grams of CO2e.
    pub embodied_g: u64,
}

impl DeclareHardware {
    pub(crate) fn apply(&self, working: &mut Working<'_>, call: &Call<'_>) -> Result<HardwareDeclared, Stop> {
        within("embodied carbon (g)", self.embodied_g, 1, MAX_EMBODIED_G)?;
        within("lifespan (hours)", u64::from(self.lifespan_h), 1, u64::from(MAX_LIFESPAN_H))?;
        within("slots", u64::from(self.slots), 1, u64::from(MAX_SLOTS))?;
        let node: NodeId =
            working.read(&index::node_of_account(&call.account))?.ok_or(Rejection::NodeMissing(call.account))?;
        let Self { embodied_g, lifespan_h, slots } = *self;
        let record = HardwareRecord { embodied_g, lifespan_h, slots };
        working.write(HardwareRecord::key(node), &record);
        Ok(HardwareDeclared { node, embodied_g })
    }
}

/// A node's machine, as its operator declares it: the embodied part M of the software carbon intensity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct HardwareRecord {
    /// What making it, shipping it and taking it apart emit, grams of CO2e.
    pub embodied_g: u64,
    /// How long it serves, hours.
    pub lifespan_h: u32,
    /// Tasks it does at once.
    pub slots: u32,
}

impl HardwareRecord {
    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"th";

    pub(crate) fn key(node: NodeId) -> Vec<u8> {
        key(Self::PREFIX, &[&node.0.to_be_bytes()])
    }
}

impl HardwareRecord {
    /// The embodied carbon of one part that ran for so long, micrograms, rounded up: M = TE x (TiR / EL) x (RR / ToR) of the SCI
    /// specification (Green Software Foundation, ISO/IEC 21031), where a part reserves one slot.
    #[must_use]
    pub fn embodied_ug(&self, wall_us: u64) -> u64 {
        let embodied_ug = u128::from(self.embodied_g).saturating_mul(1_000_000);
        let slots_us = u128::from(self.lifespan_h).saturating_mul(3_600_000_000).saturating_mul(u128::from(self.slots));
        let scaled = embodied_ug.saturating_mul(u128::from(wall_us)).div_ceil(slots_us.max(1));
        u64::try_from(scaled).unwrap_or(u64::MAX)
    }
}
