//! Metrics of the carbon intensity feeds and the disaster feed.

use prometheus::{IntCounterVec, IntGauge, IntGaugeVec, Registry};

use super::metrics::{MetricError, counters, gauge, gauges};

/// The health of this node's feeds. The label `feed` is a configured zone, or `disasters`.
#[derive(Debug, Clone)]
pub struct FeedMetrics {
    /// 1 if the feed has fresh data, otherwise 0.
    pub fresh: IntGaugeVec,
    /// Number of failed polls.
    pub failures: IntCounterVec,
    /// Number of current disaster alerts whose country is unknown.
    pub unknown_places: IntGauge,
}

impl FeedMetrics {
    pub(super) fn new(r: &Registry) -> Result<Self, MetricError> {
        Ok(Self {
            fresh: gauges(
                r,
                "mesh30k_feed_fresh",
                "1 if the feed had fresh data after its last poll.",
                "feed",
            )?,
            failures: counters(
                r,
                "mesh30k_feed_failures_total",
                "Failed polls of a feed.",
                "feed",
            )?,
            unknown_places: gauge(
                r,
                "mesh30k_feed_unknown_places",
                "Disaster alerts whose country is unknown.",
            )?,
        })
    }
}
