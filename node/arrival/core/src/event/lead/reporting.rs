//! Lead-time reports to the sector coordinator. A report gives the cluster's required lead time,
//! and the expected number of on-time agents for shorter lead times.

use mesh30k_ledger::types::SectorId;
use mesh30k_types::time::MeshTimeUs;

use super::super::lead_time_report::LeadTimeReport;
use super::model::ClusterModel;
use super::probing::{IDLE_PERIOD_US, on_grid};

/// Report interval for a busy cluster. A cluster is busy during events and initial measurements,
/// and for `BUSY_US` afterwards.
const REPORT_PERIOD_US: i64 = 1_000_000;
const BUSY_US: i64 = 10_000_000;
/// Report interval for a cluster that is no longer busy but not yet idle. It matches the probe
/// interval, because only probes change the report in that state.
const REPORT_CALM_PERIOD_US: i64 = 5_000_000;
/// A cluster becomes idle this long after its last event or initial measurement.
pub(super) const IDLE_AFTER_US: i64 = 60_000_000;
/// Maximum age of a cached report. Routine probe answers do not invalidate the cache.
const REPORT_KEPT_US: i64 = 5_000_000;

/// Decides when the next lead-time report is sent, and caches its content.
#[derive(Debug)]
pub(super) struct Reporter {
    next_report: MeshTimeUs,
    /// The last report and the time at which it was computed.
    cached: Option<(MeshTimeUs, LeadTimeReport)>,
}

impl Reporter {
    pub(super) const fn new() -> Self {
        Self {
            next_report: MeshTimeUs(i64::MIN),
            cached: None,
        }
    }

    pub(super) const fn due(&self) -> MeshTimeUs {
        self.next_report
    }

    /// Drops the cached report after a significant change.
    pub(super) fn invalidate(&mut self) {
        self.cached = None;
    }

    /// Reschedules the pending report at the interval of a busy cluster.
    pub(super) fn wake(&mut self, now: MeshTimeUs, sector: SectorId) {
        self.next_report = self
            .next_report
            .min(on_grid(now.plus_us(1), REPORT_PERIOD_US, sector));
    }

    /// Returns the report to send now, and schedules the next. The cluster was last busy at
    /// `busy_at`.
    pub(super) fn report(
        &mut self,
        now: MeshTimeUs,
        busy_at: MeshTimeUs,
        model: &ClusterModel,
    ) -> LeadTimeReport {
        let period_us = match now.since_us(busy_at) {
            ..BUSY_US => REPORT_PERIOD_US,
            BUSY_US..IDLE_AFTER_US => REPORT_CALM_PERIOD_US,
            IDLE_AFTER_US.. => IDLE_PERIOD_US,
        };

        // Reports and probes are aligned across a sector, so a node can wake once and send one
        // message for all its clusters.
        self.next_report = on_grid(now.plus_us(1), period_us, model.cluster.sector);

        let fresh = self
            .cached
            .take()
            .filter(|(at, _)| (0..REPORT_KEPT_US).contains(&now.since_us(*at)));
        let (at, report) = fresh.unwrap_or_else(|| (now, model.lead_time_report(now)));
        self.cached = Some((at, report.clone()));

        LeadTimeReport {
            sent_at: now,
            ..report
        }
    }
}
