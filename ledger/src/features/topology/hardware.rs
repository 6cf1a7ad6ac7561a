//! Embodied carbon of a node's hardware, as declared by its operator.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::features::topology::index;
use crate::rejection::{Field, Rejection, within};
use crate::state::keyspace::key;
use crate::types::NodeId;
use crate::working::{Call, ExecError, WorkingState};

/// Maximum embodied carbon that can be declared, in grams: 1,000 tonnes.
pub const MAX_EMBODIED_G: u64 = 1_000_000_000;
/// Maximum lifespan that can be declared, in hours: 30 years.
pub const MAX_LIFESPAN_H: u32 = 30 * 366 * 24;
/// Maximum number of concurrent tasks that can be declared.
pub const MAX_SLOTS: u32 = 65_536;

/// Declares the hardware of the account's node, replacing any earlier declaration. It is used only in reports and does
/// not affect charges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct DeclareHardware {
    /// Emissions from manufacture, shipping and disposal: 1 to [`MAX_EMBODIED_G`] grams of CO2e.
    pub embodied_g: u64,
    /// Expected lifespan: 1 to [`MAX_LIFESPAN_H`] hours.
    pub lifespan_h: u32,
    /// Number of concurrent tasks: 1 to [`MAX_SLOTS`].
    pub slots: u32,
}

/// A node's hardware was declared.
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
#[error("hardware of node {node} declared with {embodied_g} g of embodied CO2e")]
pub struct HardwareDeclared {
    pub node: NodeId,
    /// Embodied carbon in grams of CO2e.
    pub embodied_g: u64,
}

impl DeclareHardware {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<HardwareDeclared, ExecError> {
        within(Field::EmbodiedCarbon, self.embodied_g, 1, MAX_EMBODIED_G)?;
        within(Field::Lifespan, u64::from(self.lifespan_h), 1, u64::from(MAX_LIFESPAN_H))?;
        within(Field::Slots, u64::from(self.slots), 1, u64::from(MAX_SLOTS))?;
        let node: NodeId =
            working.read(&index::node_of_account(&call.account))?.ok_or(Rejection::NodeMissing(call.account))?;
        let Self { embodied_g, lifespan_h, slots } = *self;
        let record = HardwareRecord { embodied_g, lifespan_h, slots };
        working.write(HardwareRecord::key(node), &record);
        Ok(HardwareDeclared { node, embodied_g })
    }
}

/// A node's declared hardware. It is used to compute embodied emissions, the term M in the Software Carbon Intensity
/// (SCI) formula.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct HardwareRecord {
    /// Emissions from manufacture, shipping and disposal, in grams of CO2e.
    pub embodied_g: u64,
    /// Expected lifespan in hours.
    pub lifespan_h: u32,
    /// Number of concurrent tasks.
    pub slots: u32,
}

impl HardwareRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"th";

    pub(crate) fn key(node: NodeId) -> Vec<u8> {
        key(Self::PREFIX, &[&node.0.to_be_bytes()])
    }
}

impl HardwareRecord {
    /// Returns the embodied carbon of a task part that ran for `wall_us`, in micrograms, rounded up.
    ///
    /// The result is the hardware's total embodied carbon x (run time / lifespan) / number of concurrent tasks. This is
    /// the term M of the SCI specification (Green Software Foundation, ISO/IEC 21031).
    #[must_use]
    pub fn embodied_ug(&self, wall_us: u64) -> u64 {
        let embodied_ug = u128::from(self.embodied_g).saturating_mul(1_000_000);
        let slots_us = u128::from(self.lifespan_h).saturating_mul(3_600_000_000).saturating_mul(u128::from(self.slots));
        let scaled = embodied_ug.saturating_mul(u128::from(wall_us)).div_ceil(slots_us.max(1));
        u64::try_from(scaled).unwrap_or(u64::MAX)
    }
}
