//! Self-check of the cluster lead's clock.
//!
//! The cluster lead compares its clock with its hosts' reports, and compensates for the difference.
//! Each report also refines the clock estimate of its own agent.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::NodeId;
use mesh30k_types::time::{MeshTimeUs, round_us};
use tracing::debug;

use super::LeadCounters;
use super::model::ClusterModel;
use crate::clock::{ParentClockCheck, check_parent_clock, median_parent_error_us};

/// Interval between checks against the hosts' reports.
const CHECK_PERIOD_US: i64 = 2_000_000;

/// The cluster lead's own clock error. Every change is also applied to the agents' clock estimates.
#[derive(Debug)]
pub(super) struct OwnClock {
    pub(super) verdict: ParentClockCheck,
    next_check: MeshTimeUs,
}

impl OwnClock {
    pub(super) fn new() -> Self {
        Self {
            verdict: ParentClockCheck::default(),
            next_check: MeshTimeUs(i64::MIN),
        }
    }

    /// Compares this cluster lead's measurements with the reports of its agents' hosts.
    pub(super) fn check(
        &mut self,
        now: MeshTimeUs,
        model: &mut ClusterModel,
        counters: &mut LeadCounters,
    ) {
        if now < self.next_check {
            return;
        }
        self.next_check = now.plus_us(CHECK_PERIOD_US);
        let verdict = estimate_own_error(now, model);
        if verdict.alarm && !self.verdict.alarm {
            debug!(
                cluster = %model.cluster,
                error_us = verdict.error_us,
                "time services disagree with the cluster lead's clock"
            );
            LeadCounters::bump(&mut counters.anchor_alarms);
        }
        self.verdict = verdict;
        for path in model.paths.values_mut() {
            path.clock.set_parent_error(verdict.error_us);
        }
    }

    /// Shifts the error and the agents' clocks after this node's mesh time was corrected by
    /// `by_us`.
    pub(super) fn correct(&mut self, by_us: i64, model: &mut ClusterModel) {
        let ParentClockCheck {
            alarm,
            error_us: before_us,
        } = self.verdict;
        let shifted_us = before_us + by_us as f64;
        // Without an alarm, let the correction only shrink the error towards zero. Otherwise the
        // cluster lead would compensate for the correction and so undo it, even if no host has
        // reported.
        let error_us = if alarm {
            shifted_us
        } else {
            shifted_us.max(before_us.min(0.0)).min(before_us.max(0.0))
        };
        self.verdict.error_us = error_us;
        for path in model.paths.values_mut() {
            path.clock.correct(by_us);
            path.clock.set_parent_error(error_us);
        }
    }

    /// Converts the target time to this cluster lead's own clock.
    pub(super) fn own_target(&self, target: MeshTimeUs) -> MeshTimeUs {
        target.plus_us(round_us(self.verdict.error_us))
    }
}

/// Estimates this cluster lead's clock error. Time services count only if most hosts report one.
/// Otherwise a few hosts that claim to have one would control the result.
fn estimate_own_error(now: MeshTimeUs, model: &ClusterModel) -> ParentClockCheck {
    let mut samples = Vec::new();
    let mut with_service = BTreeSet::new();
    let mut errors_us: BTreeMap<NodeId, Option<f64>> = BTreeMap::new();
    for path in model.paths.values() {
        let error_us = errors_us.entry(path.probed.host).or_default();
        if let Some(sample) = path.clock.parent_clock_sample(now) {
            samples.push(sample);
            with_service.insert(path.probed.host);
        } else if error_us.is_none() {
            *error_us = path.clock.parent_error_by_mesh_time_us(now);
        }
    }

    let check = check_parent_clock(&samples);
    if check.alarm && with_service.len() > errors_us.len() / 2 {
        return check;
    }

    ParentClockCheck {
        alarm: false,
        error_us: median_parent_error_us(errors_us.into_values()),
    }
}
