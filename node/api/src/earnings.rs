//! `GET /v1/earnings`: this node's paid work, computed from the final blocks of the last 24 hours.

use mesh30k_ledger::types::{TimeMs, Zone};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /v1/earnings`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Earnings {
    /// Start of the reporting window, in block time. The window covers the current hour and the
    /// previous 23. It is shorter if the node lacks older blocks.
    pub since: TimeMs,
    /// False while the node is still scanning blocks. Repeat the request to continue the scan.
    pub is_complete: bool,
    pub total: PaidWork,
    /// Hours with paid work, oldest first.
    pub hours: Vec<PaidHour>,
    /// The node's electricity grid.
    pub zone: Zone,
    /// Carbon intensity of that grid according to the ledger, in milligrams of CO2e per
    /// kilowatt-hour.
    pub mg_per_kwh: u64,
}

/// Response of `GET /v1/agents/{name}/earnings`: the paid work of one agent id in the last 24
/// hours.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AgentEarnings {
    /// Start of the reporting window, in block time.
    pub since: TimeMs,
    /// False while the node is still scanning blocks. Repeat the request to continue the scan.
    pub is_complete: bool,
    pub total: PaidWork,
}

/// Paid work in one hour.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PaidHour {
    /// Start of the hour, in block time.
    pub hour: TimeMs,
    pub work: PaidWork,
}

/// Totals over paid task parts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PaidWork {
    pub parts: u64,
    /// The sum of the base prices.
    pub income_uftns: u64,
    /// Energy in millijoules, estimated from fuel and tokens; uncertain by a factor of about 3 for
    /// fuel and 10 for tokens.
    pub energy_mj: u64,
    /// The emissions of that energy in micrograms of CO2e, at least as uncertain.
    pub carbon_ug: u64,
}

impl PaidWork {
    /// Returns the saturating sum of both totals.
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
