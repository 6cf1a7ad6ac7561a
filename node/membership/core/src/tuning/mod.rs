//! Parameter tuning: measures a canary's metric, and suggests a change when a metric worsens.
//!
//! Both work on the SLI [`Counts`] that coordinators already record. [`measure`] turns counts into
//! the value that a voter reports. [`DailyCounts::regression`] looks for a significant and lasting
//! change in one metric's daily values, and [`DailyCounts::suggest`] drafts the proposal that may
//! undo it. Nothing is submitted automatically.

mod regression;
mod suggestion;

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::features::governance::canary::{Measurement, Metric};
use mesh30k_ledger::types::SectorId;
use mesh30k_types::time::TimeUs;

use crate::sli::{Counts, Granularity, Sli};

pub use regression::{DAYS_NEEDED, Regression};
pub use suggestion::Suggestion;

/// Returns a metric's value in `counts`. Without data, both the value and the number of samples
/// are 0.
pub fn measure(metric: Metric, counts: &Counts) -> Measurement {
    let sli = match metric {
        Metric::ArrivalRate => Sli::Arrival,
        Metric::QuorumRate => Sli::Quorum,
        Metric::CascadeLatency => Sli::Cascade,
    };
    let (value, samples) = sli.read(counts).unwrap_or_default();
    Measurement {
        value: value.min(metric.max_value()),
        samples,
    }
}

/// The SLI counts of some sectors, summed for each day.
#[derive(Clone, Debug, Default)]
pub struct DailyCounts {
    pub sectors: BTreeSet<SectorId>,
    /// Counts by the start of their day (UTC).
    pub days: BTreeMap<TimeUs, Counts>,
}

impl DailyCounts {
    /// Returns a metric's value on each complete day with enough samples, oldest first.
    pub fn values(&self, metric: Metric, now: TimeUs) -> Vec<(TimeUs, Measurement)> {
        let complete = self.days.range(..Granularity::Day.start_of(now));
        let values = complete.map(|(day, counts)| (*day, measure(metric, counts)));
        values
            .filter(|(_, measurement)| measurement.samples >= metric.min_samples())
            .collect()
    }
}
