//! Metrics of the blob store and of blob transfers.

use prometheus::{IntCounter, IntCounterVec, IntGauge, Registry};

use super::metrics::{MetricError, counter, counters, gauge};

/// Metrics of the blob store and of blob transfers.
#[derive(Debug, Clone)]
pub struct BlobMetrics {
    /// Content sent to other nodes, in bytes.
    pub sent_bytes: IntCounter,
    /// Verified content received from other nodes, in bytes.
    pub received_bytes: IntCounter,
    /// The used part of the quota, in bytes.
    pub stored_bytes: IntGauge,
    /// Number of requested replicas of this node's blobs that no other node has confirmed.
    pub missing_replicas: IntGauge,
    drops: IntCounterVec,
}

impl BlobMetrics {
    pub(super) fn new(r: &Registry) -> Result<Self, MetricError> {
        Ok(Self {
            sent_bytes: counter(
                r,
                "mesh30k_blob_sent_bytes_total",
                "Blob content sent to other nodes.",
            )?,
            received_bytes: counter(
                r,
                "mesh30k_blob_received_bytes_total",
                "Verified blob content received.",
            )?,
            stored_bytes: gauge(
                r,
                "mesh30k_blob_stored_bytes",
                "Used part of the blob quota.",
            )?,
            missing_replicas: gauge(
                r,
                "mesh30k_blob_replicas_missing",
                "Requested replicas that do not exist.",
            )?,
            drops: counters(
                r,
                "mesh30k_blob_dropped_total",
                "Blobs, requests and holders dropped.",
                "reason",
            )?,
        })
    }

    /// Counts a dropped blob, request or holder. `reason` must be a constant, to bound label
    /// cardinality.
    pub fn count_drop(&self, reason: &'static str) {
        self.drops.with_label_values(&[reason]).inc();
    }
}
