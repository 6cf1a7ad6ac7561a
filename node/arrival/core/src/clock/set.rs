//! Combined estimate of one remote clock (the child) across all time sources.

use std::collections::BTreeMap;

use mesh30k_ledger::types::NodeId;
use mesh30k_types::time::MeshTimeUs;

use super::exchange::{Exchange, SampleError};
use super::host::HostClock;
use super::link::{ClockEstimate, ClockLink, RHO_UNFITTED_PPM};
use super::parent_check::ParentClockSample;
use super::vote::{OffsetVote, vote, weighted_mean};

/// Maximum number of time sources per child. Three are normally used, or five if cluster leads are
/// untrusted. At the limit, a new source replaces the one with the fewest exchanges.
pub const MAX_TIME_SOURCES: usize = 5;

/// Age at which a host's report expires.
const MAX_HOST_AGE_US: i64 = 60_000_000;
/// Typical error of a time service, as a fraction of its error bound. The value assumes typical
/// asymmetry on the service's network path.
const SIGMA_OF_BOUND: f64 = 0.1;
/// A host's mesh time is weighted like a time source with this round trip, which is typical of a
/// wide-area path. The value is fixed, so a host cannot claim more weight.
const MESH_TIME_DELAY_US: f64 = 100_000.0;

/// Holds one [`ClockLink`] per time source and combines their estimates by vote.
#[derive(Clone, Debug, Default)]
pub struct ClockSet {
    links: BTreeMap<NodeId, ClockLink>,
    host: Option<(MeshTimeUs, HostClock)>,
    /// The receive time of the latest mesh time report, and the child's clock minus its host's mesh
    /// time.
    mesh_time: Option<(MeshTimeUs, i64)>,
    parent_error_us: f64,
}

impl ClockSet {
    /// Creates an empty set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records an exchange for the time source `anchor`. The parent's clock must have been
    /// synchronised to `anchor` during the exchange.
    pub fn record(&mut self, anchor: NodeId, exchange: Exchange) -> Result<(), SampleError> {
        if !self.links.contains_key(&anchor) && self.links.len() >= MAX_TIME_SOURCES {
            let weakest = self
                .links
                .iter()
                .min_by_key(|(_, link)| link.len())
                .map(|(id, _)| *id);
            if let Some(id) = weakest {
                self.links.remove(&id);
            }
        }
        self.links.entry(anchor).or_default().record(exchange)
    }

    /// Records a report from the child's own time service, received at `now`. A report that is too
    /// imprecise is discarded and clears the previous one.
    pub fn record_host(&mut self, now: MeshTimeUs, report: HostClock) {
        let Some(report) = report.checked() else {
            self.host = None;
            return;
        };
        self.host = Some((now, report));
        let own_us = report.offset_us as f64 - self.parent_error_us;
        for link in self.links.values_mut() {
            link.on_time_service_report(now, own_us, f64::from(report.bound_us));
        }
    }

    /// Records a report, received at `now`, that the child's clock is `offset_us` ahead of its
    /// host's mesh time.
    pub fn record_mesh_time(&mut self, now: MeshTimeUs, offset_us: i64) {
        self.mesh_time = Some((now, offset_us));
    }

    /// Shifts all stored measurements after the parent's clock was corrected by `by_us`.
    pub fn correct(&mut self, by_us: i64) {
        for link in self.links.values_mut() {
            link.correct(by_us);
        }
        if let Some((received_at, _)) = &mut self.host {
            *received_at = received_at.plus_us(by_us);
        }
        self.mesh_time = self
            .mesh_time
            .map(|(received_at, offset_us)| (received_at.plus_us(by_us), offset_us));
    }

    /// Returns `true` if a recent exchange contradicts the estimate. The caller should measure
    /// again soon.
    pub fn is_in_doubt(&self) -> bool {
        self.links.values().any(|link| link.suspect().is_some())
    }

    /// Sets the parent's own clock error, as estimated from its children (see
    /// [`super::check_parent_clock`]).
    pub fn set_parent_error(&mut self, error_us: f64) {
        self.parent_error_us = if error_us.is_finite() { error_us } else { 0.0 };
    }

    /// Returns this child's measurement of its parent's clock error.
    pub fn parent_clock_sample(&self, now: MeshTimeUs) -> Option<ParentClockSample> {
        let agreed = self.voted_estimate(now)?;
        let (offset_us, bound_us) = self.host_offset(&agreed, now)?;
        Some(ParentClockSample {
            error_us: offset_us - agreed.offset_us,
            sigma_us: agreed.sigma_us,
            bound_us,
        })
    }

    /// Returns the parent's clock minus the mesh time of the child's host, or `None` without a
    /// recent report.
    pub fn parent_error_by_mesh_time_us(&self, now: MeshTimeUs) -> Option<f64> {
        let agreed = self.voted_estimate(now)?;
        Some(self.mesh_time_offset_us(&agreed, now)? - agreed.offset_us)
    }

    /// Returns the combined estimate at `now`, relative to the parent's time.
    ///
    /// The method averages two offsets: one from the time sources and one from the child's own time
    /// service. If their error intervals do not overlap, it ignores the time service, which may be
    /// stuck. Without a time service, it uses the mesh time of the child's host.
    pub fn estimate(&self, now: MeshTimeUs) -> Option<ClockEstimate> {
        let agreed = self.voted_estimate(now)?;
        let Some((offset_us, bound_us)) = self.host_offset(&agreed, now) else {
            return Some(self.refined_by_mesh_time(&agreed, now).unwrap_or(agreed));
        };

        let time_service = OffsetVote {
            offset_us: offset_us - self.parent_error_us,
            bound_us,
            // Root distance is half the round trip plus dispersion.
            delay_min_us: 2.0 * bound_us,
        };
        let anchors = vote_of(&agreed);
        if (time_service.offset_us - anchors.offset_us).abs()
            > time_service.bound_us + anchors.bound_us
        {
            return Some(agreed);
        }

        let offset_us = weighted_mean([&anchors, &time_service].into_iter())?;
        let shift = |v: &OffsetVote| (v.offset_us - offset_us).abs();
        Some(ClockEstimate {
            offset_us,
            bound_us: (anchors.bound_us + shift(&anchors))
                .min(time_service.bound_us + shift(&time_service)),
            sigma_us: agreed.sigma_us.min(SIGMA_OF_BOUND * bound_us),
            ..agreed
        })
    }

    /// Averages the measured offset with the offset from the host's mesh time, which is more
    /// accurate on a long path.
    ///
    /// Returns `None` if the report is missing or lies outside the measured error bound. A false
    /// report therefore cannot move the estimate outside that bound.
    fn refined_by_mesh_time(
        &self,
        agreed: &ClockEstimate,
        now: MeshTimeUs,
    ) -> Option<ClockEstimate> {
        let reported_us = self.mesh_time_offset_us(agreed, now)? - self.parent_error_us;
        if (reported_us - agreed.offset_us).abs() > agreed.bound_us {
            return None;
        }

        let measured = vote_of(agreed);
        let reported = OffsetVote {
            offset_us: reported_us,
            delay_min_us: MESH_TIME_DELAY_US,
            ..measured
        };
        let offset_us = weighted_mean([&measured, &reported].into_iter())?;

        Some(ClockEstimate {
            offset_us,
            bound_us: agreed.bound_us + (offset_us - agreed.offset_us).abs(),
            ..*agreed
        })
    }

    /// Returns the offset from the host's mesh time, extrapolated to `now`, or `None` if the report
    /// has expired.
    fn mesh_time_offset_us(&self, agreed: &ClockEstimate, now: MeshTimeUs) -> Option<f64> {
        let (received_at, offset_us) = self.mesh_time?;
        Some(offset_us as f64 + agreed.skew_ppm * report_age_s(received_at, now)?)
    }

    /// Returns the time service's offset and error bound, extrapolated to `now`, or `None` if its
    /// report has expired.
    fn host_offset(&self, agreed: &ClockEstimate, now: MeshTimeUs) -> Option<(f64, f64)> {
        let (received_at, report) = self.host?;
        let age_s = report_age_s(received_at, now)?;
        Some((
            report.offset_us as f64 + agreed.skew_ppm * age_s,
            f64::from(report.bound_us) + RHO_UNFITTED_PPM * age_s,
        ))
    }

    /// Combines the estimates of all time sources with Marzullo's algorithm. To obtain the error
    /// bound, it adds each agreeing source's bound to its distance from the mean offset, and takes
    /// the smallest sum.
    fn voted_estimate(&self, now: MeshTimeUs) -> Option<ClockEstimate> {
        if self.links.len() == 1 {
            return self.links.values().next()?.estimate(now);
        }

        let estimates: Vec<ClockEstimate> = self
            .links
            .values()
            .filter_map(|l| l.estimate(now))
            .collect();
        let votes: Vec<OffsetVote> = estimates.iter().map(vote_of).collect();
        let verdict = vote(&votes)?;

        let agreeing: Vec<&ClockEstimate> = verdict
            .agreeing
            .iter()
            .filter_map(|i| estimates.get(*i))
            .collect();
        let nearest = agreeing
            .iter()
            .min_by(|a, b| a.delay_min_us.total_cmp(&b.delay_min_us))?;

        let shift = |e: &&ClockEstimate| (e.offset_us - verdict.offset_us).abs();
        Some(ClockEstimate {
            offset_us: verdict.offset_us,
            bound_us: agreeing
                .iter()
                .map(|e| e.bound_us + shift(e))
                .fold(f64::MAX, f64::min),
            sigma_us: nearest.sigma_us.max(shift(nearest)),
            samples: agreeing.iter().map(|e| e.samples).max().unwrap_or(0),
            ..**nearest
        })
    }

    /// Returns the link for one time source.
    pub fn link(&self, anchor: NodeId) -> Option<&ClockLink> {
        self.links.get(&anchor)
    }
}

const fn vote_of(estimate: &ClockEstimate) -> OffsetVote {
    OffsetVote {
        offset_us: estimate.offset_us,
        bound_us: estimate.bound_us,
        delay_min_us: estimate.delay_min_us,
    }
}

/// Returns the age of a report that was received at `received_at`, or `None` if it has expired.
fn report_age_s(received_at: MeshTimeUs, now: MeshTimeUs) -> Option<f64> {
    let age_us = now.since_us(received_at);
    (0..=MAX_HOST_AGE_US)
        .contains(&age_us)
        .then_some(age_us as f64 / 1e6)
}
