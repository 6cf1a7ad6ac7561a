//! Metrics of open votes, the node's seat and its version.
//!
//! Metrics need no token, so no label names an account, a member or a proposal.

use prometheus::{IntGauge, IntGaugeVec, Registry};

use super::metrics::{MetricError, gauge, gauges};

/// What this node's operator must act on. The values are set when the metrics are scraped.
#[derive(Debug, Clone)]
pub struct GovernanceMetrics {
    pub proposals_open: IntGauge,
    pub proposals_awaiting_vote: IntGauge,
    pub vote_deadline_s: IntGauge,
    pub global_freeze: IntGauge,
    pub seated: IntGauge,
    pub protocol_required: IntGauge,
    pub protocol_supported: IntGauge,
    build: IntGaugeVec,
}

impl GovernanceMetrics {
    pub(super) fn new(r: &Registry) -> Result<Self, MetricError> {
        Ok(Self {
            proposals_open: gauge(r, "mesh30k_gov_proposals_open", "Open proposals.")?,
            proposals_awaiting_vote: gauge(
                r,
                "mesh30k_gov_proposals_awaiting_vote",
                "Open proposals on which this node's account has power and has not voted.",
            )?,
            vote_deadline_s: gauge(
                r,
                "mesh30k_gov_vote_deadline_timestamp_seconds",
                "Earliest end of a vote that awaits this node's account, or 0.",
            )?,
            global_freeze: gauge(
                r,
                "mesh30k_freeze_global",
                "1 while the whole mesh is frozen.",
            )?,
            seated: gauge(
                r,
                "mesh30k_validator_seated",
                "1 while this node is in the validator set.",
            )?,
            protocol_required: gauge(
                r,
                "mesh30k_protocol_version_required",
                "Highest protocol version that is active or approved.",
            )?,
            protocol_supported: gauge(
                r,
                "mesh30k_protocol_version_supported",
                "Highest protocol version that this node supports.",
            )?,
            build: gauges(
                r,
                "mesh30k_build_info",
                "Always 1. The label is this node's release.",
                "version",
            )?,
        })
    }

    /// Publishes the node's release, such as `0.2.0`.
    pub fn set_release(&self, release: &str) {
        self.build.with_label_values(&[release]).set(1);
    }
}
