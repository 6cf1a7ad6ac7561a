//! `GET /v1/trends`: the history of key metrics, as this node sampled them.

use mesh30k_ledger::types::TimeMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The period that a trend covers. It ends now.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub enum TrendRange {
    /// One hour, in steps of one minute.
    #[default]
    #[serde(rename = "1h")]
    Hour,
    /// 24 hours, in steps of 15 minutes.
    #[serde(rename = "24h")]
    Day,
    /// Seven days, in steps of two hours.
    #[serde(rename = "7d")]
    Week,
}

/// Response of `GET /v1/trends`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Trends {
    /// Start of the first step.
    pub start: TimeMs,
    /// Length of each step, in milliseconds. The last step is still in progress.
    pub step_ms: u64,
    pub series: Vec<TrendSeries>,
}

/// The history of one metric.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TrendSeries {
    /// Stable identifier, such as `nodes_online`.
    pub name: String,
    /// Title for display.
    pub label: String,
    /// Unit for display, such as `%` or `per minute`. Empty for a plain count.
    pub unit: String,
    /// The mean of each step, oldest first. Null if the node was off or had nothing to measure.
    pub values: Vec<Option<f64>>,
}

/// Query parameters of `GET /v1/trends`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TrendParams {
    #[serde(default)]
    pub range: TrendRange,
}
