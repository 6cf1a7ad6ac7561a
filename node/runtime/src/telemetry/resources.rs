//! Metrics of the machine's state, and of what the node offers to other nodes.

use prometheus::{IntGauge, IntGaugeVec, Registry};

use super::metrics::{MetricError, gauge, gauges};

/// The latest resource readings, the current offer, and this node's part of the pool.
#[derive(Debug, Clone)]
pub struct ResourceMetrics {
    pub offered_slots: IntGauge,
    pub other_load_millicores: IntGauge,
    pub temperature_c: IntGauge,
    pub on_battery: IntGauge,
    pub pool_cores: IntGaugeVec,
    pub pool_memory_bytes: IntGaugeVec,
    pub pool_gpus: IntGaugeVec,
    pub pool_jobs: IntGaugeVec,
    pub pool_condition: IntGaugeVec,
}

impl ResourceMetrics {
    pub(super) fn new(registry: &Registry) -> Result<Self, MetricError> {
        let gauge = |name: &'static str, help: &'static str| gauge(registry, name, help);
        let by_state =
            |name: &'static str, help: &'static str| gauges(registry, name, help, "state");
        Ok(Self {
            offered_slots: gauge(
                "mesh30k_resources_offered_slots",
                "Jobs of other nodes that may run at once.",
            )?,
            other_load_millicores: gauge(
                "mesh30k_resources_other_load_millicores",
                "CPU use of other programs.",
            )?,
            temperature_c: gauge(
                "mesh30k_resources_temperature_celsius",
                "CPU temperature; 0 if it is unknown.",
            )?,
            on_battery: gauge(
                "mesh30k_resources_on_battery",
                "1 while the machine runs on battery.",
            )?,
            pool_cores: by_state(
                "mesh30k_pool_cores",
                "This machine's cores: reserved, free or withheld.",
            )?,
            pool_memory_bytes: by_state(
                "mesh30k_pool_memory_bytes",
                "Memory for jobs: reserved, free or withheld.",
            )?,
            pool_gpus: by_state(
                "mesh30k_pool_gpus",
                "This machine's GPUs: reserved, free or withheld.",
            )?,
            pool_jobs: by_state(
                "mesh30k_pool_jobs",
                "Jobs that are running, paused or queued on this node.",
            )?,
            pool_condition: by_state(
                "mesh30k_pool_condition",
                "1 while this state restricts new jobs.",
            )?,
        })
    }
}
