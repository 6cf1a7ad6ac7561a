//! What is counted of failures, breakers and modes.

use prometheus::{IntCounterVec, Registry};

use super::metrics::{MetricError, counters};

/// How the mesh fares, as far as this node sees it.
#[derive(Debug, Clone)]
pub struct HealthMetrics {
    changes: IntCounterVec,
}

impl HealthMetrics {
    pub(super) fn new(r: &Registry) -> Result<Self, MetricError> {
        Ok(Self { changes: counters(r, "mesh30k_journal_changes_total", "Changes of state seen here.", "kind")? })
    }

    /// Notes a change of state; `kind` is a constant of the program.
    pub fn count_change(&self, kind: &'static str) {
        self.changes.with_label_values(&[kind]).inc();
    }
}
