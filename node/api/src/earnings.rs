//! `GET /v1/earnings`: what this node did and was paid, by the final blocks of the last day.

use mesh30k_ledger::query::OwnPay;
use mesh30k_ledger::types::{Region, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/earnings`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Earnings {
    /// Block time from which on work is counted: this hour and the 23 before it, as far as the node keeps their blocks.
    pub since: TimeMs,
    /// False while blocks are left to be read; ask again.
    pub is_complete: bool,
    pub total: PaidWork,
    /// The hours in which work was paid, the oldest first.
    pub hours: Vec<PaidHour>,
    /// Where the node's electricity comes from.
    pub region: Region,
    /// What the ledger holds of that grid, milligrams of CO2e a kilowatt-hour.
    pub mg_per_kwh: u64,
    /// What the ledger pays on top, for a seat and for hosting.
    pub pay: OwnPay,
}

/// The work that was paid in one hour.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PaidHour {
    /// Its beginning, block time.
    pub hour: TimeMs,
    pub work: PaidWork,
}

/// Sums over paid parts of tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PaidWork {
    pub parts: u64,
    /// What reached the account, after fees and what was withheld.
    pub income_uftns: u64,
    /// Millijoules.
    pub energy_mj: u64,
    /// Micrograms of CO2e.
    pub carbon_ug: u64,
}

impl PaidWork {
    /// Both together.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            parts: self.parts.saturating_add(other.parts),
            income_uftns: self.income_uftns.saturating_add(other.income_uftns),
            energy_mj: self.energy_mj.saturating_add(other.energy_mj),
            carbon_ug: self.carbon_ug.saturating_add(other.carbon_ug),
        }
    }
}
