//! Metrics of the actions that this node started. Unlike a histogram of start times, they include
//! agents that missed.

use prometheus::{IntCounter, Registry};

use super::metrics::{MetricError, counter};

/// Counts of agents, from the first summary of each action that its user did not cancel.
#[derive(Debug, Clone)]
pub struct ActionMetrics {
    /// Selected agents, including those that were offline, refused or stayed silent.
    pub selected: IntCounter,
    /// Agents that reported a start within 10 ms of the target time.
    pub within_10ms: IntCounter,
    /// Agents that reported a start within 50 ms of the target time.
    pub within_50ms: IntCounter,
}

impl ActionMetrics {
    pub(super) fn new(r: &Registry) -> Result<Self, MetricError> {
        Ok(Self {
            selected: counter(
                r,
                "mesh30k_arrival_selected_total",
                "Agents selected by this node's actions.",
            )?,
            within_10ms: counter(
                r,
                "mesh30k_arrival_within_10ms_total",
                "Agents that started within 10 ms of T.",
            )?,
            within_50ms: counter(
                r,
                "mesh30k_arrival_within_50ms_total",
                "Agents that started within 50 ms of T.",
            )?,
        })
    }
}
