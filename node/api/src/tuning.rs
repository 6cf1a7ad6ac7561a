//! `GET /v1/canaries` and `GET /v1/suggestions`: parameter changes on trial, and changes that the
//! node suggests.

use mesh30k_ledger::features::governance::canary::{Canary, Measurement, Metric, SectorVerdict};
use mesh30k_ledger::features::governance::{ProposalKind, ProposalStatus};
use mesh30k_ledger::types::{NodeId, SectorId, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A canary that has started.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CanaryRow {
    /// Proposal number.
    pub proposal: u64,
    /// The proposal's status, which says whether the canary runs, was widened or was rolled back.
    pub status: ProposalStatus,
    pub canary: Canary,
    /// Block time at which the sectors switched to the new values.
    pub started_at: TimeMs,
    /// Block time at which the measurement ends and the voters report.
    pub ends_at: TimeMs,
    /// Block time at which the ledger decides without the missing reports.
    pub deadline: TimeMs,
    pub sectors: Vec<CanarySectorRow>,
}

/// The state of a canary in one sector.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CanarySectorRow {
    pub sector: SectorId,
    pub verdict: SectorVerdict,
    /// The best value that a majority of the voters confirm, in the metric's unit.
    pub value: Option<u64>,
    /// The unsigned measurement so far. Present only in `GET /v1/canaries/{id}`, while the canary
    /// runs.
    pub so_far: Option<Measurement>,
    /// One row for each voter of the sector.
    pub reports: Vec<CanaryReportRow>,
}

/// One voter's report on a canary.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CanaryReportRow {
    pub voter: NodeId,
    /// Absent if the voter has not reported.
    pub measurement: Option<Measurement>,
}

/// Response of `GET /v1/suggestions`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Suggestions {
    /// The sectors whose metrics the node watches: those in which it votes or hosts agents.
    pub sectors: Vec<SectorId>,
    /// Number of complete days with enough samples that a metric needs before it is tested.
    pub days_needed: usize,
    /// One row for each metric.
    pub metrics: Vec<WatchedMetric>,
    /// Absent if no metric has worsened, or if no tunable parameter can help.
    pub draft: Option<Draft>,
}

/// The history of one metric, and the result of its test.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct WatchedMetric {
    pub metric: Metric,
    /// The complete days with enough samples, oldest first.
    pub days: Vec<DayRow>,
    /// Present if the metric has worsened significantly.
    pub regression: Option<RegressionRow>,
}

/// A metric's value on one day.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DayRow {
    /// Start of the day (UTC).
    pub start: TimeMs,
    pub measurement: Measurement,
}

/// A significant and lasting change of a metric for the worse.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RegressionRow {
    /// The median daily value before the change, in the metric's unit.
    pub baseline: u64,
    /// The median daily value since the change, in the metric's unit.
    pub recent: u64,
    /// Number of days since the change. They are the last entries of `days`.
    pub recent_days: usize,
    /// The significance, in standard deviations of a normal distribution.
    pub z_score: f64,
}

/// A proposal that the node has drafted. The node never submits it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Draft {
    /// The metric that the change should improve.
    pub metric: Metric,
    pub title: String,
    /// The evidence, as the proposal's description.
    pub description: String,
    /// The change, in the form that a `propose` operation takes.
    pub kind: ProposalKind,
    /// An unsettled proposal that makes the same change, or whose canary already tries the
    /// parameter.
    pub proposed_as: Option<u64>,
}
