//! Canary rollouts: a parameter change that runs in some sectors before it applies to the whole
//! mesh.
//!
//! A [`Canary`] proposal names the changes, the sectors, a [`Metric`] and a bound. After the
//! timelock, the named sectors use the new values for the stated duration. Each of their voters
//! then reports the metric with [`ReportCanary`].
//!
//! - A sector's value is the best one that a majority of its current voters confirm. If all of them
//!   report, that is the median.
//! - The ledger widens the change if more than half of the named sectors are within the bound.
//!   Otherwise it rolls the change back. A silent sector, or one with too few samples, therefore
//!   counts against the change.
//! - The ledger decides as soon as further reports cannot alter the result, and at the latest
//!   [`REPORT_WINDOW_MS`] after the measurement ends.
//! - A sector runs one canary at a time, so that its measurement has one cause.
//! - A mesh-wide change of the same parameter supersedes a running canary and rolls it back.

mod metric;
mod plan;
mod record;
pub(crate) mod report;
pub(crate) mod rollout;
pub(crate) mod running;

pub use metric::{Metric, MetricError};
pub use plan::{Canary, MAX_CANARY_MS, MAX_CANARY_SECTORS, MAX_RUNNING_CANARIES, MIN_CANARY_MS};
pub use record::{CanaryRecord, Measurement, REPORT_WINDOW_MS, SectorReports, SectorVerdict};
pub use report::ReportCanary;
