//! Lead-time reports. Each cluster and sector periodically sends its required lead time up the
//! tree, so that the orchestrator can plan an event without querying them.
//!
//! A *hit* is an agent that releases its result on time. The cluster lead computes the lead time of
//! a single agent in `lead/lead_time.rs`.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::Scope;
use mesh30k_types::time::MeshTimeUs;

use super::hop_delays::Hop;
use super::spec::{CLASSES, ClassSet, Strategy};

/// Lead times at which a report samples the expected number of on-time agents, in milliseconds. The
/// short values, for machines, are about 20 % apart. The long values, for people, are further
/// apart.
pub const HIT_GRID_MS: [u32; 32] = [
    5, 10, 20, 35, 50, 70, 90, 115, 145, 180, 220, 270, 330, 400, 480, 570, 680, 820, 1_000, 1_300,
    1_700, 2_300, 3_200, 4_500, 6_500, 10_000, 15_000, 25_000, 45_000, 90_000, 200_000, 600_000,
];

/// The lead time required by one agent class in a subtree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ClassLeadTime {
    /// Number of agents, in any state.
    pub agents: u32,
    /// Lead time required by the hold strategy, in microseconds. With this lead time, each live
    /// agent is ARMED by the target time with the target probability.
    pub hold_us: i64,
    /// Lead time required by the throw strategy, in microseconds. This is the largest median
    /// latency of any live agent.
    pub throw_us: i64,
    /// Expected number of on-time agents for each lead time in [`HIT_GRID_MS`], multiplied by
    /// 1,000.
    pub hits_milli: [u32; HIT_GRID_MS.len()],
    /// Expected number of on-time agents with the throw strategy, multiplied by 1,000. Assumes
    /// sufficient lead time.
    pub throw_hits_milli: u32,
}

/// The lead-time report of one subtree.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct LeadTimeReport {
    pub from: Scope,
    /// Send time, in mesh time. The receiver derives the hop delay from it.
    pub sent_at: MeshTimeUs,
    pub classes: [ClassLeadTime; 6],
    /// Number of live non-human agents whose latency has been measured. Human agents are excluded
    /// because measuring them takes hours.
    pub warm: u32,
    /// Number of non-human agents that are considered down. Warm-up does not wait for them.
    pub down: u32,
    /// Number of agents whose calibration is locked because of a suspected timing attack.
    pub locked: u32,
}

impl ClassLeadTime {
    /// Returns the expected number of on-time agents for `lead_us`, interpolating linearly between
    /// the values in [`HIT_GRID_MS`].
    pub fn hits(&self, lead_us: i64) -> f64 {
        let lead_ms = lead_us as f64 / 1_000.0;
        let point = |at: usize| {
            Some((
                f64::from(*HIT_GRID_MS.get(at)?),
                f64::from(*self.hits_milli.get(at)?),
            ))
        };

        let next = HIT_GRID_MS.partition_point(|at_ms| f64::from(*at_ms) <= lead_ms);
        let below = next.checked_sub(1).and_then(point).unwrap_or((0.0, 0.0));
        let Some(above) = point(next) else {
            return below.1 / 1_000.0;
        };

        let share = ((lead_ms - below.0) / (above.0 - below.0)).clamp(0.0, 1.0);
        (below.1 + (above.1 - below.1) * share) / 1_000.0
    }

    /// Merges in a subtree's data for this class, adding the `hop` delay to its lead times.
    fn merge_shifted(&mut self, child: &Self, hop: Hop) {
        self.agents = self.agents.saturating_add(child.agents);
        if child.agents > 0 {
            self.hold_us = self.hold_us.max(child.hold_us.saturating_add(hop.long_us));
            self.throw_us = self
                .throw_us
                .max(child.throw_us.saturating_add(hop.long_us));
        }

        for (own, at_ms) in self.hits_milli.iter_mut().zip(HIT_GRID_MS) {
            let lead_us = i64::from(at_ms)
                .saturating_mul(1_000)
                .saturating_sub(hop.usual_us);
            let hits = if lead_us > 0 {
                child.hits(lead_us)
            } else {
                0.0
            };
            *own = own.saturating_add((hits * 1_000.0).round() as u32);
        }

        self.throw_hits_milli = self.throw_hits_milli.saturating_add(child.throw_hits_milli);
    }
}

impl LeadTimeReport {
    /// Creates an empty report.
    pub fn empty(from: Scope, sent_at: MeshTimeUs) -> Self {
        Self {
            from,
            sent_at,
            classes: [ClassLeadTime::default(); 6],
            warm: 0,
            down: 0,
            locked: 0,
        }
    }

    /// Returns the entries of the selected classes.
    pub fn selected(&self, classes: ClassSet) -> impl Iterator<Item = &ClassLeadTime> {
        CLASSES
            .iter()
            .zip(&self.classes)
            .filter(move |(class, _)| classes.contains(**class))
            .map(|(_, needs)| needs)
    }

    /// Returns the longest lead time that any selected class needs.
    pub fn needed_us(&self, classes: ClassSet, strategy: Strategy) -> i64 {
        let of = |s: &ClassLeadTime| match strategy {
            Strategy::Hold | Strategy::AtOnce => s.hold_us,
            Strategy::Throw => s.throw_us,
        };
        self.selected(classes)
            .filter(|s| s.agents > 0)
            .map(of)
            .max()
            .unwrap_or(0)
    }

    /// Returns the number of agents in the selected classes.
    pub fn agents(&self, classes: ClassSet) -> u32 {
        self.selected(classes)
            .map(|s| s.agents)
            .fold(0, u32::saturating_add)
    }

    /// Returns the number of live non-human agents. Warm-up waits until they have been measured.
    pub fn machines_up(&self) -> u32 {
        self.agents(ClassSet::MACHINES).saturating_sub(self.down)
    }

    /// Merges in a subtree's report, adding the `hop` delay to its lead times.
    pub(super) fn merge_shifted(&mut self, child: &Self, hop: Hop) {
        for (own, theirs) in self.classes.iter_mut().zip(&child.classes) {
            own.merge_shifted(theirs, hop);
        }
        self.warm = self.warm.saturating_add(child.warm);
        self.down = self.down.saturating_add(child.down);
        self.locked = self.locked.saturating_add(child.locked);
    }
}
