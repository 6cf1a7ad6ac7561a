//! Metrics of a node's duties.

use prometheus::{IntCounterVec, IntGauge, IntGaugeVec, Registry};

use super::metrics::{MetricError, counters, gauge, gauges};

/// Progress of this node's duties.
#[derive(Debug, Clone)]
pub struct DutyMetrics {
    /// Number of duties blocked because the account cannot pay the fee.
    pub unpaid: IntGauge,
    /// Number of duties abandoned after the maximum number of attempts.
    pub given_up: IntGauge,
    /// Number of sectors in which the majority attestation differs from this node's state.
    pub anchors_disputed: IntGauge,
    submitted: IntCounterVec,
    done_at: IntGaugeVec,
}

impl DutyMetrics {
    pub(super) fn new(registry: &Registry) -> Result<Self, MetricError> {
        Ok(Self {
            unpaid: gauge(
                registry,
                "mesh30k_duties_unpaid",
                "Duties that are blocked because the account cannot pay the fee.",
            )?,
            given_up: gauge(
                registry,
                "mesh30k_duties_abandoned",
                "Duties abandoned after the maximum number of attempts.",
            )?,
            anchors_disputed: gauge(
                registry,
                "mesh30k_sector_attestations_disputed",
                "Sectors whose other voters attested a different state than this node has.",
            )?,
            submitted: counters(
                registry,
                "mesh30k_duties_submitted_total",
                "Transactions submitted by duties.",
                "kind",
            )?,
            done_at: gauges(
                registry,
                "mesh30k_duties_last_done_seconds",
                "Unix time at which a duty last completed; absent if no completion is known.",
                "kind",
            )?,
        })
    }

    /// Counts a transaction submitted by a duty. `duty` must be a constant.
    pub fn count(&self, duty: &'static str) {
        self.submitted.with_label_values(&[duty]).inc();
    }

    /// Records when a duty last completed. `duty` must be a constant.
    pub fn set_done(&self, duty: &'static str, at_ms: u64) {
        self.done_at
            .with_label_values(&[duty])
            .set(i64::try_from(at_ms / 1_000).unwrap_or(i64::MAX));
    }
}
