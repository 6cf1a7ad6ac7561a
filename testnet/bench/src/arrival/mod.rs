//! Arrival benchmark: measures how close to a target time T the agents of a simulated mesh act.
//!
//! [`ArrivalBench`] expands into independent [`Case`]s, one per scenario, strategy and seed.
//! [`run_bench`] runs them in parallel and returns an [`ArrivalReport`] with the median over the
//! seeds and the status of each [`Goal`]. [`write_all`] saves the report as JSON, CSV, Markdown and
//! SVG.

mod calibration;
mod cases;
pub mod command;
mod csv;
mod figure;
mod goals;
mod markdown;
mod median;
mod report;
mod runner;
mod tables;
mod write;

use thiserror::Error;

pub use calibration::{CalibrationPoint, CalibrationRun};
pub use cases::{ArrivalBench, Case};
pub use figure::figure;
pub use goals::{Bound, Goal, Unit};
pub use median::median;
pub use report::{ArrivalReport, CascadeRuns, Medians, Row, Run};
pub use runner::{Progress, run_bench};
pub use tables::{Table, tables};
pub use write::write_all;

use mesh30k_sim::SimError;

/// A fatal benchmark error.
#[derive(Debug, Error)]
pub enum BenchError {
    /// The simulator returned an error.
    #[error(transparent)]
    Sim(#[from] SimError),
    /// The number of runs is out of range.
    #[error("runs must be between 1 and {max}, got {0}", max = cases::MAX_RUNS)]
    Runs(u32),
    /// A required list is empty.
    #[error("the list of {0} is empty; omit the option to use the defaults")]
    Empty(&'static str),
    /// A file or directory could not be written.
    #[error("cannot write {path}")]
    File {
        path: String,
        source: std::io::Error,
    },
    /// A result could not be serialised.
    #[error("cannot serialise a result as JSON")]
    Form(#[from] serde_json::Error),
    /// The counts could not be serialised.
    #[error("cannot serialise the counts as CSV")]
    Csv(#[from] ::csv::Error),
    /// A worker thread failed.
    #[error("run {0} ended without a result")]
    Lost(String),
}
