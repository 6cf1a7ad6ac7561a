//! A snapshot of all agents' timing estimates and the available standbys. It is the input for event scheduling and for
//! lead-time reports.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{AgentClass, AgentId, NodeId};
use mesh30k_types::time::MeshTimeUs;

use super::super::hedge::{HedgeInputs, HedgePlan, hedge_plan};
use super::super::message::ARMED_ROUND_US;
use super::super::spec::class_index;
use super::lead_time::AgentTimings;
use super::{LeadMachine, Member};
use crate::delay::{ClassTail, TailReading};

#[derive(Clone, Copy, Debug)]
struct Standby {
    agent: AgentId,
    host: NodeId,
    standby_us: f64,
    way_us: f64,
}

/// Tail distributions per class. `delays` covers the total latency, and `works` covers only the processing time.
#[derive(Debug)]
pub(super) struct TailReadings {
    pub(super) delays: [TailReading; 6],
    pub(super) works: [TailReading; 6],
}

/// Timing estimates of all agents at one instant.
#[derive(Debug)]
pub(super) struct ClusterSnapshot {
    pub(super) tails: TailReadings,
    pub(super) readings: BTreeMap<AgentId, AgentTimings>,
    /// Available standbys by class, fastest first.
    standbys: [Vec<Standby>; 6],
}

impl ClusterSnapshot {
    /// Returns the hedge schedule for `agent`, or `None` if no standby is available. For an event with side effects
    /// (`effects`), the schedule includes time to hand release permission over to the standby.
    pub(super) fn hedge(&self, agent: AgentId, host: NodeId, class: AgentClass, effects: bool) -> Option<HedgePlan> {
        let reading = self.readings.get(&agent)?;
        let others = || self.standbys.get(class_index(class)).into_iter().flatten().filter(|s| s.agent != agent);
        // Prefer a different failure domain.
        let standby = others().find(|s| s.host != host).or_else(|| others().next())?;
        let way_us = reading.summary.way_us;
        let round_us = ARMED_ROUND_US as f64;
        let handover_us = if effects { 2.0 * (standby.way_us + way_us) + round_us } else { 0.0 };
        Some(hedge_plan(&HedgeInputs {
            start_us: reading.start_us,
            work_us: reading.work_us,
            up_us: way_us + round_us,
            standby_us: standby.standby_us,
            standby_delay_us: standby.way_us,
            handover_us,
        }))
    }
}

impl LeadMachine {
    /// Takes a snapshot of all agents. Standby candidates must satisfy `may_stand_by` and be measured, not frozen, not
    /// down and not attached.
    pub(super) fn survey(
        &self,
        now: MeshTimeUs,
        kappa: f64,
        hedged: bool,
        may_stand_by: impl Fn(&Member) -> bool,
    ) -> ClusterSnapshot {
        let tails = self.tail_readings();
        let mut survey = ClusterSnapshot { tails, readings: BTreeMap::new(), standbys: Default::default() };
        for (id, member) in &self.members {
            let reading = self.reading(member, now, kappa, hedged, &survey.tails);
            let able =
                reading.clock.is_some() && reading.summary.warm && !member.is_down() && !member.link.is_attached();
            if hedged && able && !self.frozen.contains(id) && may_stand_by(member) {
                let standby_us = reading.standby_us;
                let way_us = reading.summary.way_us;
                let standby = Standby { agent: *id, host: member.link.host, standby_us, way_us };
                if let Some(list) = survey.standbys.get_mut(class_index(member.link.class)) {
                    list.push(standby);
                }
            }
            survey.readings.insert(*id, reading);
        }
        for list in &mut survey.standbys {
            list.sort_by(|a, b| a.standby_us.total_cmp(&b.standby_us).then(a.agent.cmp(&b.agent)));
        }
        survey
    }

    pub(super) fn tail_readings(&self) -> TailReadings {
        TailReadings {
            delays: self.tails.each_ref().map(ClassTail::reading),
            works: self.work_tails.each_ref().map(ClassTail::reading),
        }
    }

    /// Returns a high quantile of an agent's latency as a standby. Faster agents are preferred.
    pub(super) fn standby_us(&self, member: &Member, now: MeshTimeUs, kappa: f64, tails: &TailReadings) -> f64 {
        self.reading(member, now, kappa, true, tails).standby_us
    }
}
