//! Metrics of failures, circuit breakers and the operating mode.

use prometheus::{IntCounterVec, IntGauge, Registry};

use super::metrics::{MetricError, counters, gauge};

/// The health of the mesh as seen by this node.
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
                "Operating mode, from 0 (full) to 4 (emergency); -1 while the mesh is forming.",
            )?,
            breakers_open: gauge(
                r,
                "mesh30k_health_breakers_open",
                "Circuit breakers that are open or half-open.",
            )?,
            hosts_down: gauge(
                r,
                "mesh30k_health_hosts_down",
                "Hosts that are confirmed down.",
            )?,
            agents_slow: gauge(
                r,
                "mesh30k_health_agents_slow",
                "Agents that suddenly became slow and are routed around.",
            )?,
            changes: counters(
                r,
                "mesh30k_event_log_changes_total",
                "State changes recorded in the event log.",
                "kind",
            )?,
        })
    }

    /// Counts a state change. `kind` must be a constant.
    pub fn count_change(&self, kind: &'static str) {
        self.changes.with_label_values(&[kind]).inc();
    }
}
