//! Metrics of the model servers that this node runs.

use prometheus::{IntCounter, IntGauge, Registry};

use super::metrics::{MetricError, counter, gauge};

/// Metrics of the model servers that this node runs. They have no label for the model, because any
/// member can add one.
#[derive(Debug, Clone)]
pub struct ModelMetrics {
    /// Number of servers that have loaded their model.
    pub starts: IntCounter,
    /// Number of loaded servers that exited or stopped answering.
    pub crashes: IntCounter,
    /// Number of attempts to fetch and load a model that failed.
    pub failed_loads: IntCounter,
    /// Number of models that were unloaded because something waited for their memory.
    pub evictions: IntCounter,
    /// Number of models that are loaded now.
    pub loaded: IntGauge,
}

impl ModelMetrics {
    pub(super) fn new(r: &Registry) -> Result<Self, MetricError> {
        Ok(Self {
            starts: counter(
                r,
                "mesh30k_model_server_starts_total",
                "Model servers that have loaded their model.",
            )?,
            crashes: counter(
                r,
                "mesh30k_model_server_crashes_total",
                "Loaded model servers that exited or hung.",
            )?,
            failed_loads: counter(
                r,
                "mesh30k_model_failed_loads_total",
                "Models that could not be loaded.",
            )?,
            evictions: counter(
                r,
                "mesh30k_model_evictions_total",
                "Models unloaded to free their memory.",
            )?,
            loaded: gauge(r, "mesh30k_models_loaded", "Models that are loaded now.")?,
        })
    }
}
