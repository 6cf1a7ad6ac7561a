//! Lead-time reports to the sector coordinator. A report gives the cluster's required lead time, and the expected
//! number of on-time agents for shorter lead times.

use mesh30k_types::time::{MeshTimeUs, round_us};

use super::super::lead_time_report::{HIT_GRID_MS, LeadTimeReport};
use super::super::spec::{ClassSet, class_index};
use super::lead_time::TICK_US;
use super::probing::{IDLE_PERIOD_US, on_grid};
use super::survey::TailReadings;
use super::{AgentView, LeadMachine, Member};
use crate::delay::within_probability;

/// Report interval for a busy cluster. A cluster is busy during events and initial measurements, and for `BUSY_US`
/// afterwards.
const REPORT_PERIOD_US: i64 = 1_000_000;
const BUSY_US: i64 = 10_000_000;
/// Report interval for a cluster that is no longer busy but not yet idle. It matches the probe interval, because only
/// probes change the report in that state.
const REPORT_CALM_PERIOD_US: i64 = 5_000_000;
/// A cluster becomes idle this long after its last event or initial measurement.
const IDLE_AFTER_US: i64 = 60_000_000;
/// Maximum age of a cached report. Routine probe answers do not invalidate the cache.
const REPORT_KEPT_US: i64 = 5_000_000;
/// Distance from the median to the 90th percentile of the standard normal distribution.
const NORMAL_Q90: f64 = 1.281_551_6;
/// Probability that a standby is on time. Its deadline allows for its 99th-percentile latency.
const STANDBY_SAVES: f64 = 0.99;

impl LeadMachine {
    /// Returns the time of the next report. Reports and probes are aligned across a sector, so a node can wake once and
    /// send one message for all its clusters.
    pub(super) fn next_report_after(&mut self, now: MeshTimeUs) -> MeshTimeUs {
        let period_us = self.report_period_us(now);
        on_grid(now.plus_us(1), period_us, self.cluster.sector)
    }

    fn report_period_us(&mut self, now: MeshTimeUs) -> i64 {
        // A change in an agent's network path triggers a probe burst but does not count as activity. With 30 agents,
        // some path is always changing, so the cluster would never become idle.
        let measures = |m: &Member| m.is_unmeasured() && !m.is_down();
        if !self.runs.is_empty() || self.members.values().any(measures) {
            self.busy_at = now;
        }
        match now.since_us(self.busy_at) {
            ..BUSY_US => REPORT_PERIOD_US,
            BUSY_US..IDLE_AFTER_US => REPORT_CALM_PERIOD_US,
            IDLE_AFTER_US.. => IDLE_PERIOD_US,
        }
    }

    /// Returns whether the cluster has had no events or initial measurements for a minute.
    #[must_use]
    pub fn is_idle(&self, now: MeshTimeUs) -> bool {
        now.since_us(self.busy_at) >= IDLE_AFTER_US
    }

    /// Marks the cluster as busy when an event arrives.
    pub(super) fn mark_busy(&mut self, now: MeshTimeUs) {
        if self.is_idle(now) {
            self.wake_probes(now);
        }
        self.busy_at = now;
        self.next_report = self.next_report.min(self.next_report_after(now));
    }

    /// Returns the cached report. Recomputes it first if it was invalidated or has expired.
    pub(super) fn report_again(&mut self, now: MeshTimeUs) -> LeadTimeReport {
        let kept = self.last_report.take().filter(|(at, _)| (0..REPORT_KEPT_US).contains(&now.since_us(*at)));
        let (at, report) = kept.unwrap_or_else(|| (now, self.lead_time_report(now)));
        self.last_report = Some((at, report.clone()));
        LeadTimeReport { sent_at: now, ..report }
    }

    /// Computes the cluster's lead-time report.
    #[must_use]
    pub fn lead_time_report(&self, now: MeshTimeUs) -> LeadTimeReport {
        let mut report = LeadTimeReport::empty(self.scope(), now);
        report.locked = self.lock.locked;
        let survey = self.survey(now, 1.0, self.params.hedge, |_| true);
        for (id, member) in &self.members {
            let index = class_index(member.link.class);
            let (Some(needs), Some(tail)) = (report.classes.get_mut(index), survey.tails.delays.get(index)) else {
                continue;
            };
            let Some(reading) = survey.readings.get(id) else { continue };
            let summary = reading.summary;
            let down = member.is_down();
            needs.agents = needs.agents.saturating_add(1);
            let is_machine = ClassSet::MACHINES.contains(member.link.class);
            report.warm = report.warm.saturating_add(u32::from(is_machine && !down && summary.warm));
            report.down = report.down.saturating_add(u32::from(is_machine && down));
            let Some(clock) = reading.clock.filter(|_| !down && !self.frozen.contains(id)) else { continue };
            let hedge =
                survey.hedge(*id, member.link.host, member.link.class, false).filter(|_| !member.link.is_attached());
            let lead_us = reading.lead_us(hedge.map_or(reading.start_us, |h| h.start_us));
            needs.hold_us = needs.hold_us.max(round_us(lead_us).saturating_add(TICK_US));
            let throw_us = round_us(summary.median_us).saturating_add(TICK_US);
            needs.throw_us = needs.throw_us.max(throw_us);
            let omega = self.params.omega_us as f64;
            let in_window = within_probability(clock.sigma_us, omega);
            let mut alone = 0.0;
            for (slot, at_ms) in needs.hits_milli.iter_mut().zip(HIT_GRID_MS) {
                let given_us = f64::from(at_ms) * 1_000.0 - TICK_US as f64;
                if alone < 1.0 {
                    alone = member.delay.armed_probability(&summary, tail, given_us);
                }
                let saved = if hedge.is_some() && given_us >= lead_us { STANDBY_SAVES } else { 0.0 };
                let hit = in_window * (alone + (1.0 - alone) * saved);
                *slot = slot.saturating_add((hit * 1_000.0).round() as u32);
            }
            let deviation = (summary.spread_us / NORMAL_Q90).hypot(clock.sigma_us);
            let thrown = within_probability(deviation, omega);
            needs.throw_hits_milli = needs.throw_hits_milli.saturating_add((thrown * 1_000.0) as u32);
        }
        report
    }

    pub(super) fn view(&self, member: &Member, now: MeshTimeUs, tails: &TailReadings) -> AgentView {
        let reading = self.reading(member, now, 1.0, self.params.hedge, tails);
        AgentView {
            agent: member.link.agent,
            clock: reading.clock,
            median_us: reading.summary.median_us,
            spread_us: reading.summary.spread_us,
            warm: reading.summary.warm,
            down: member.is_down(),
            faults: member.faults,
        }
    }
}
