//! Metrics of the machine's state, and of what the node offers to other nodes.

use prometheus::{IntGauge, Registry};

use super::metrics::{MetricError, gauge};

/// The latest resource readings and the current offer.
#[derive(Debug, Clone)]
pub struct ResourceMetrics {
    pub offered_slots: IntGauge,
    pub other_load_millicores: IntGauge,
    pub temperature_c: IntGauge,
    pub on_battery: IntGauge,
}

impl ResourceMetrics {
    pub(super) fn new(registry: &Registry) -> Result<Self, MetricError> {
        let gauge = |name: &'static str, help: &'static str| gauge(registry, name, help);
        Ok(Self {
            offered_slots: gauge("mesh30k_resources_offered_slots", "Jobs of other nodes that may run at once.")?,
            other_load_millicores: gauge("mesh30k_resources_other_load_millicores", "CPU use of other programs.")?,
            temperature_c: gauge("mesh30k_resources_temperature_celsius", "CPU temperature; 0 if it is unknown.")?,
            on_battery: gauge("mesh30k_resources_on_battery", "1 while the machine runs on battery.")?,
        })
    }
}
