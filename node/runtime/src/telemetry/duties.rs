//! Metrics of a node's background jobs.

use prometheus::{IntCounterVec, IntGauge, IntGaugeVec, Registry};

use super::metrics::{MetricError, counters, gauge, gauges};

/// Progress of this node's background jobs.
#[derive(Debug, Clone)]
pub struct BackgroundJobMetrics {
    /// Number of jobs blocked because the account cannot pay the fee.
    pub unpaid: IntGauge,
    /// Number of jobs abandoned after the maximum number of attempts.
    pub given_up: IntGauge,
    /// Number of sectors in which the majority attestation differs from this node's state.
    pub anchors_disputed: IntGauge,
    submitted: IntCounterVec,
    done_at: IntGaugeVec,
}

impl BackgroundJobMetrics {
    pub(super) fn new(registry: &Registry) -> Result<Self, MetricError> {
        Ok(Self {
            unpaid: gauge(
                registry,
                "mesh30k_background_jobs_unpaid",
                "Background jobs that are blocked because the account cannot pay the fee.",
            )?,
            given_up: gauge(
                registry,
                "mesh30k_background_jobs_abandoned",
                "Background jobs abandoned after the maximum number of attempts.",
            )?,
            anchors_disputed: gauge(
                registry,
                "mesh30k_sector_attestations_disputed",
                "Sectors whose other voters attested a different state than this node has.",
            )?,
            submitted: counters(
                registry,
                "mesh30k_background_jobs_submitted_total",
                "Transactions submitted by background jobs.",
                "kind",
            )?,
            done_at: gauges(
                registry,
                "mesh30k_background_jobs_last_done_seconds",
                "Unix time at which a background job last completed; absent if no completion is known.",
                "kind",
            )?,
        })
    }

    /// Counts a transaction submitted by a background job. `job` must be a constant.
    pub fn count(&self, job: &'static str) {
        self.submitted.with_label_values(&[job]).inc();
    }

    /// Records when a background job last completed. `job` must be a constant.
    pub fn set_done(&self, job: &'static str, at_ms: u64) {
        self.done_at.with_label_values(&[job]).set(i64::try_from(at_ms / 1_000).unwrap_or(i64::MAX));
    }
}
