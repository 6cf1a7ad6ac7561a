//! Self-check of the cluster lead's clock.
//!
//! If many agents' time services disagree with the cluster lead, it assumes that its own clock is wrong and
//! compensates. Each time service also refines the clock estimate of its own agent.

use mesh30k_ledger::types::AgentId;
use mesh30k_types::time::{MeshTimeUs, round_us};

use super::{LeadCounters, LeadMachine};
use crate::clock::{HostClock, check_parent_clock};

/// Interval between checks against the agents' time services.
const CHECK_PERIOD_US: i64 = 2_000_000;

impl LeadMachine {
    /// Records the clock offset reported by an agent's time service.
    pub(super) fn on_host_clock(&mut self, now: MeshTimeUs, agent: AgentId, says: Option<HostClock>) {
        if let Some(member) = self.members.get_mut(&agent)
            && let Some(says) = says
        {
            member.clock.record_host(now, says);
        }
        self.probe_suspected_step(now, agent);
    }

    /// Compares this cluster lead's measurements with the reports of its agents' time services.
    pub(super) fn check_own_time(&mut self, now: MeshTimeUs) {
        if now < self.next_anchor_check {
            return;
        }
        self.next_anchor_check = now.plus_us(CHECK_PERIOD_US);
        let samples: Vec<_> = self.members.values().filter_map(|m| m.clock.parent_clock_sample(now)).collect();
        let verdict = check_parent_clock(&samples);
        if verdict.alarm && !self.own_clock_check.alarm {
            LeadCounters::bump(&mut self.counters.anchor_alarms);
        }
        self.own_clock_check = verdict;
        for member in self.members.values_mut() {
            member.clock.set_parent_error(verdict.error_us);
        }
    }

    /// Shifts all measurements after this node's mesh time was corrected by `by_us`.
    ///
    /// Without the shift, earlier clock exchanges would contradict new ones. On a high-latency path, the estimate would
    /// then stay wrong for minutes.
    pub fn correct_time(&mut self, by_us: i64) {
        if self.own_clock_check.alarm {
            self.own_clock_check.error_us += by_us as f64;
        }
        let error_us = self.own_clock_check.error_us;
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
