//! Self-check of the cluster lead's clock.
//!
//! The cluster lead compares its clock with its hosts' reports, and compensates for the difference. Each report also
//! refines the clock estimate of its own agent.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_types::time::{MeshTimeUs, round_us};

use super::{LeadCounters, LeadMachine};
use crate::clock::{ClockReport, ParentClockCheck, check_parent_clock, median_parent_error_us};

/// Interval between checks against the hosts' reports.
const CHECK_PERIOD_US: i64 = 2_000_000;

impl LeadMachine {
    /// Records the clock offset reported by an agent's host.
    pub(super) fn on_host_clock(&mut self, now: MeshTimeUs, agent: AgentId, says: Option<ClockReport>) {
        if let Some(member) = self.members.get_mut(&agent)
            && let Some(says) = says
        {
            match says {
                ClockReport::TimeService(says) => member.clock.record_host(now, says),
                ClockReport::MeshTime { offset_us } => member.clock.record_mesh_time(now, offset_us),
            }
        }
        self.probe_suspected_step(now, agent);
    }

    /// Compares this cluster lead's measurements with the reports of its agents' hosts.
    pub(super) fn check_own_time(&mut self, now: MeshTimeUs) {
        if now < self.next_anchor_check {
            return;
        }
        self.next_anchor_check = now.plus_us(CHECK_PERIOD_US);
        let verdict = self.estimate_own_error(now);
        if verdict.alarm && !self.own_clock_check.alarm {
            LeadCounters::bump(&mut self.counters.anchor_alarms);
        }
        self.own_clock_check = verdict;
        for member in self.members.values_mut() {
            member.clock.set_parent_error(verdict.error_us);
        }
    }

    /// Estimates this cluster lead's clock error. Time services count only if most hosts report one. Otherwise a few
    /// hosts that claim to have one would control the result.
    fn estimate_own_error(&self, now: MeshTimeUs) -> ParentClockCheck {
        let mut samples = Vec::new();
        let mut with_service = BTreeSet::new();
        let mut errors_us: BTreeMap<NodeId, Option<f64>> = BTreeMap::new();
        for member in self.members.values() {
            let error_us = errors_us.entry(member.link.host).or_default();
            if let Some(sample) = member.clock.parent_clock_sample(now) {
                samples.push(sample);
                with_service.insert(member.link.host);
            } else if error_us.is_none() {
                *error_us = member.clock.parent_error_by_mesh_time_us(now);
            }
        }
        let check = check_parent_clock(&samples);
        if check.alarm && with_service.len() > errors_us.len() / 2 {
            return check;
        }
        ParentClockCheck { alarm: false, error_us: median_parent_error_us(errors_us.into_values()) }
    }

    /// Shifts all measurements after this node's mesh time was corrected by `by_us`.
    ///
    /// Without the shift, earlier clock exchanges would contradict new ones. On a high-latency path, the estimate would
    /// then stay wrong for minutes.
    pub fn correct_time(&mut self, by_us: i64) {
        let ParentClockCheck { alarm, error_us: before_us } = self.own_clock_check;
        let shifted_us = before_us + by_us as f64;
        // Without an alarm, a step can only reduce the error. Otherwise the cluster lead would undo the step, even if no
        // host has reported.
        let error_us = if alarm { shifted_us } else { shifted_us.max(before_us.min(0.0)).min(before_us.max(0.0)) };
        self.own_clock_check.error_us = error_us;
        for member in self.members.values_mut() {
            member.clock.correct(by_us);
            member.clock.set_parent_error(error_us);
        }
        self.outstanding.correct(by_us);
    }

    /// Converts the target time to this cluster lead's own clock.
    pub(super) fn own_target(&self, target: MeshTimeUs) -> MeshTimeUs {
        target.plus_us(round_us(self.own_clock_check.error_us))
    }
}
