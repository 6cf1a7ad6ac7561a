//! Heartbeat reports of attached agents. An agent whose program has died is offline, but keeps its
//! name.

use mesh30k_agents_core::AllowList;
use mesh30k_ledger::types::Capabilities;
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::heartbeat::{AgentReport, MAX_DELAY_US, NodeFilter};
use mesh30k_runtime::clock::monotonic_us;
use mesh30k_runtime::roster::Roster;

use super::attachment::Attachment;
use super::handle::Attached;

/// Assumed time to prepare, until a subscriber has prepared for an event.
const PRIOR_PREPARE_US: u64 = 1_000_000;

impl Attached {
    /// Fills in the heartbeat reports of attached agents.
    ///
    /// An agent is reported offline if no program is attached to it or if its checkpoint is lost.
    pub fn describe(&self, roster: &Roster, reports: &mut [AgentReport]) {
        let now_us = monotonic_us();
        let is_attached = |id| {
            roster
                .agents
                .get(&id)
                .is_some_and(|it| it.capabilities.contains(Capabilities::ATTACHED))
        };

        for report in reports
            .iter_mut()
            .filter(|report| is_attached(report.agent))
        {
            let has_state = self.with(report.agent, |it| {
                it.describe(now_us, report);
                report.callers = callers(roster, &it.registration.declared.allow);
                it.registration.declared.takes_calls()
            });

            if has_state.is_none_or(|has_state| {
                has_state && self.checkpoints().content(report.agent).is_none()
            }) {
                report.state = AgentState::Offline;
            }
        }
    }
}

/// Returns the members of a private mesh that an allowlist names, unless it allows anyone.
fn callers(roster: &Roster, allow: &AllowList) -> Option<NodeFilter> {
    if allow.allows_anyone() || !roster.kind.is_membership_closed() {
        return None;
    }
    let records = roster.nodes.values().map(|node| &node.record);
    let allowed = records.filter(|record| allow.allows_delegates_of(&record.account));
    Some(allowed.map(|record| record.id).collect())
}

impl Attachment {
    /// Fills in the agent's heartbeat report with its measured performance and its declared name,
    /// price and energy source. The processing time of a subscriber without slots is its time to
    /// prepare.
    pub(super) fn describe(&self, now_us: u64, report: &mut AgentReport) {
        let declared = &self.registration.declared;
        let record = self.worker.record();
        let prepare_us = record
            .prepare_us()
            .unwrap_or((PRIOR_PREPARE_US, PRIOR_PREPARE_US));
        if declared.on_event {
            report.impedance.prepare_p95_us = u32::try_from(prepare_us.1).unwrap_or(u32::MAX);
        }

        let (p50_us, p95_us) = if declared.takes_calls() {
            self.work_us()
        } else {
            prepare_us
        };
        report.impedance.processing_p50_us = p50_us.min(MAX_DELAY_US);
        report.impedance.processing_p95_us = p95_us.min(MAX_DELAY_US);
        report.impedance.load.running =
            u32::try_from(self.worker.queue_depth()).unwrap_or(u32::MAX);

        report.reliability_ppm = record.reliability_ppm(now_us);
        report.drift_ppm = record.drift_ppm();
        report.name = Some(declared.name);
        report.price_uftns = declared.price_uftns.0;
        report.energy = declared.energy;

        if !self.worker.is_present(now_us) {
            report.state = AgentState::Offline;
        }
    }
}
