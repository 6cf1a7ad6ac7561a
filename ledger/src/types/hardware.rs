//! Embodied carbon of a node's hardware, as declared by its operator.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A node's hardware. It appears only in reports and does not affect charges.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Hardware {
    /// Emissions from manufacture, shipping and disposal, in grams of CO2e.
    pub embodied_g: u64,
    /// Expected lifespan in hours.
    pub lifespan_h: u32,
    /// Number of concurrent tasks.
    pub slots: u32,
}

impl Hardware {
    /// Maximum embodied carbon, in grams: 1,000 tonnes.
    pub const MAX_EMBODIED_G: u64 = 1_000_000_000;
    /// Maximum lifespan, in hours: 30 years.
    pub const MAX_LIFESPAN_H: u32 = 30 * 366 * 24;
    /// Maximum number of concurrent tasks.
    pub const MAX_SLOTS: u32 = 65_536;

    /// Returns the embodied carbon of a task part that ran for `wall_us`, in micrograms, rounded
    /// up.
    ///
    /// The result is the hardware's total embodied carbon x (run time / lifespan) / number of
    /// concurrent tasks. This is the term M of the SCI specification (Green Software Foundation,
    /// ISO/IEC 21031).
    pub fn embodied_ug(&self, wall_us: u64) -> u64 {
        let embodied_ug = u128::from(self.embodied_g).saturating_mul(1_000_000);
        let slots_us = u128::from(self.lifespan_h)
            .saturating_mul(3_600_000_000)
            .saturating_mul(u128::from(self.slots));
        let scaled = embodied_ug
            .saturating_mul(u128::from(wall_us))
            .div_ceil(slots_us.max(1));
        u64::try_from(scaled).unwrap_or(u64::MAX)
    }
}
