//! Calibration lock: the defence against agents that inflate their reported processing times
//! together.
//!
//! Agents report their own processing times. False reports would raise the lead time of every agent
//! of their class, and so delay every event. The size of a shift does not distinguish such an
//! attack from a real slowdown, but the cluster lead's own clock does. The cluster lead knows when
//! the work was due to start and when the answer arrived. A slow agent answers late. A *false
//! report* claims more time than has passed.
//!
//! The cluster lead never learns from a false report. If many agents send them, it also locks the
//! calibration of these agents and raises an alert. It keeps learning from all other agents, so an
//! attacker cannot use the lock to hide a real slowdown.

use std::collections::BTreeMap;

use mesh30k_ledger::types::AgentId;
use mesh30k_types::time::{MeshTimeUs, round_us};

use super::LeadCounters;
use super::dispatch::SlotDispatch;
use super::model::Member;
use crate::clock::ClockSet;

/// A report may exceed the elapsed time by this much, plus the error bound of the agent's clock.
const TOLERANCE_US: i64 = 50_000;
/// Number of false reports that make an agent a suspect. A clock step during the work can explain
/// one.
const SUSPECT_REPORTS: u8 = 2;
/// An agent's false reports are forgotten this long after the last one.
const MEMORY_US: i64 = 300_000_000;
/// The lock needs at least this many suspects, and more than one in `SUSPECT_ONE_IN` of the
/// cluster's agents.
const MIN_SUSPECTS: usize = 3;
const SUSPECT_ONE_IN: usize = 5;

/// The recent false reports in one cluster.
#[derive(Debug, Default)]
pub(super) struct CalibrationLock {
    /// Maps each agent to its number of false reports and the time of the last one.
    reports: BTreeMap<AgentId, (u8, MeshTimeUs)>,
    /// Number of agents whose calibration is locked. Zero if there are too few suspects.
    locked: u32,
}

impl CalibrationLock {
    /// Returns whether the cluster lead must not learn from `agent`.
    pub(super) fn holds(&self, agent: AgentId) -> bool {
        self.locked > 0
            && self
                .reports
                .get(&agent)
                .is_some_and(|(count, _)| *count >= SUSPECT_REPORTS)
    }

    /// Returns the number of agents whose calibration is locked.
    pub(super) const fn locked(&self) -> u32 {
        self.locked
    }

    /// Returns the agents with recent false reports.
    pub(super) fn reporters(&self) -> impl Iterator<Item = AgentId> {
        self.reports.keys().copied()
    }

    /// Counts a false report against `agent`. Call [`Self::update`] afterwards.
    pub(super) fn record(&mut self, now: MeshTimeUs, agent: AgentId) {
        let (count, last) = self.reports.entry(agent).or_insert((0, now));
        *count = count.saturating_add(1);
        *last = now;
    }

    /// Forgets old reports, then locks or unlocks the calibration. Returns whether the number of
    /// locked agents changed.
    pub(super) fn update(
        &mut self,
        now: MeshTimeUs,
        members: &BTreeMap<AgentId, Member>,
        counters: &mut LeadCounters,
    ) -> bool {
        self.reports.retain(|agent, (_, last)| {
            members.contains_key(agent) && now.since_us(*last) < MEMORY_US
        });

        let suspects = self
            .reports
            .values()
            .filter(|(count, _)| *count >= SUSPECT_REPORTS)
            .count();
        let are_many =
            suspects >= MIN_SUSPECTS && suspects.saturating_mul(SUSPECT_ONE_IN) > members.len();
        let locked = if are_many {
            u32::try_from(suspects).unwrap_or(u32::MAX)
        } else {
            0
        };

        if locked == self.locked {
            return false;
        }
        if self.locked == 0 {
            LeadCounters::bump(&mut counters.calibration_locks);
        }
        self.locked = locked;
        true
    }
}

/// Returns whether the processing time in an ARMED answer exceeds the time that has passed. Returns
/// `false` if the answer cannot be checked.
pub(super) fn is_false_report(
    now: MeshTimeUs,
    dispatch: &SlotDispatch,
    clock: &ClockSet,
    work_us: i64,
) -> bool {
    // Do not check a report within the prediction, because it cannot count as a miss. This also
    // avoids accusing an agent that started early because it distrusts this cluster lead's clock.
    if dispatch.primary.armed.is_some() || work_us as f64 <= dispatch.start_us {
        return false;
    }

    let (Some(clock), Some(sent_at)) = (clock.estimate(now), dispatch.primary.sent_at) else {
        return false;
    };

    let earliest_start = dispatch.primary.start.max(clock.to_local(sent_at));
    let elapsed_us = clock.to_local(now).since_us(earliest_start);
    work_us
        > elapsed_us
            .saturating_add(round_us(clock.bound_us))
            .saturating_add(TOLERANCE_US)
}
