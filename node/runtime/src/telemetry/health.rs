//! What is counted of failures, breakers and modes.

use prometheus::{IntCounterVec, IntGauge, Registry};

use super::metrics::{MetricError, counters, gauge};

/// How the mesh fares, as far as this node sees it.
#[derive(Debug, Clone)]
pub struct HealthMetrics {
    pub mode: IntGauge,
    pub breakers_open: IntGauge,
    pub hosts_down: IntGauge,
    pub agents_slow: IntGauge,
    changes: IntCounterVec,
}

impl HealthMetrics {
    pub(super) fn new(r: &Registry) -> Result<Self, MetricError> {
        Ok(Self {
            mode: gauge(
                r,
                "mesh30k_health_mode",
                "The mode, from 0 (full) to 4 (emergency); -1 while the mesh forms.",
            )?,
            breakers_open: gauge(r, "mesh30k_health_breakers_open", "Breakers that are open or half-open.")?,
            hosts_down: gauge(r, "mesh30k_health_hosts_down", "Hosts that are confirmed down.")?,
            agents_slow: gauge(r, "mesh30k_health_agents_slow", "Agents that are suddenly slow and routed around.")?,
            changes: counters(r, "mesh30k_journal_changes_total", "Changes of state seen here.", "kind")?,
        })
    }

    /// Notes a change of state; `kind` is a constant of the program.
    pub fn count_change(&self, kind: &'static str) {
        self.changes.with_label_values(&[kind]).inc();
    }
}
