//! What lead time a subtree needs, reported upward so that its parent can plan without asking. That of a single agent is decided by
//! its lead, in `lead/lead_time.rs`.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::Scope;

use super::hop_delays::Hop;
use super::spec::{CLASSES, ClassSet, Strategy};
use crate::time::MeshTimeUs;

/// Leads at which the hit curve is given, milliseconds: a fifth apart where machines arrive, wider for people.
pub const HIT_GRID_MS: [u32; 32] = [
    5, 10, 20, 35, 50, 70, 90, 115, 145, 180, 220, 270, 330, 400, 480, 570, 680, 820, 1_000, 1_300, 1_700, 2_300,
    3_200, 4_500, 6_500, 10_000, 15_000, 25_000, 45_000, 90_000, 200_000, 600_000,
];

/// What lead time the agents of one class below a parent need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ClassLeadTime {
    /// Agents, whatever their state.
    pub agents: u32,
    /// Lead with which all of them that are up reach the wanted probability, microseconds.
    pub hold_us: i64,
    /// Lead with which all of them that are up can be thrown to: their largest median, microseconds.
    pub throw_us: i64,
    /// Expected hits in thousandths of an agent, by lead, at [`HIT_GRID_MS`].
    pub hits_milli: [u32; HIT_GRID_MS.len()],
    /// Expected hits of a throw in thousandths, given enough lead.
    pub throw_hits_milli: u32,
}

/// The report of one subtree.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct LeadTimeReport {
    pub from: Scope,
    /// When it was sent, mesh time: the parent learns from it how long the way takes.
    pub sent_at: MeshTimeUs,
    pub classes: [ClassLeadTime; 6],
    /// Machine agents (humans take hours to measure) that are up, with enough samples of their own.
    pub warm: u32,
    /// Machine agents taken to be down: nobody waits for them to be measured.
    pub down: u32,
}

impl ClassLeadTime {
    /// Expected hits (agents) with `lead_us`, linear between the grid's points.
    #[must_use]
    pub fn hits(&self, lead_us: i64) -> f64 {
        let lead_ms = lead_us as f64 / 1_000.0;
        let point = |at: usize| Some((f64::from(*HIT_GRID_MS.get(at)?), f64::from(*self.hits_milli.get(at)?)));
        let next = HIT_GRID_MS.partition_point(|at_ms| f64::from(*at_ms) <= lead_ms);
        let below = next.checked_sub(1).and_then(point).unwrap_or((0.0, 0.0));
        let Some(above) = point(next) else { return below.1 / 1_000.0 };
        let share = ((lead_ms - below.0) / (above.0 - below.0)).clamp(0.0, 1.0);
        (below.1 + (above.1 - below.1) * share) / 1_000.0
    }

    /// Adds a child's class, which is a `hop` away.
    fn merge_shifted(&mut self, child: &Self, hop: Hop) {
        self.agents = self.agents.saturating_add(child.agents);
        if child.agents > 0 {
            self.hold_us = self.hold_us.max(child.hold_us.saturating_add(hop.long_us));
            self.throw_us = self.throw_us.max(child.throw_us.saturating_add(hop.long_us));
        }
        for (own, at_ms) in self.hits_milli.iter_mut().zip(HIT_GRID_MS) {
            let lead_us = i64::from(at_ms).saturating_mul(1_000).saturating_sub(hop.usual_us);
            let hits = if lead_us > 0 { child.hits(lead_us) } else { 0.0 };
            *own = own.saturating_add((hits * 1_000.0).round() as u32);
        }
        self.throw_hits_milli = self.throw_hits_milli.saturating_add(child.throw_hits_milli);
    }
}

impl LeadTimeReport {
    /// An empty report.
    #[must_use]
    pub fn empty(from: Scope, sent_at: MeshTimeUs) -> Self {
        Self { from, sent_at, classes: [ClassLeadTime::default(); 6], warm: 0, down: 0 }
    }

    /// The selected classes.
    pub fn selected(&self, classes: ClassSet) -> impl Iterator<Item = &ClassLeadTime> {
        CLASSES.iter().zip(&self.classes).filter(move |(class, _)| classes.contains(**class)).map(|(_, needs)| needs)
    }

    /// The longest lead time that a selected class needs.
    #[must_use]
    pub fn needed_us(&self, classes: ClassSet, strategy: Strategy) -> i64 {
        let of = |s: &ClassLeadTime| match strategy {
            Strategy::Hold | Strategy::AtOnce => s.hold_us,
            Strategy::Throw => s.throw_us,
        };
        self.selected(classes).filter(|s| s.agents > 0).map(of).max().unwrap_or(0)
    }

    /// Agents of the selected classes.
    #[must_use]
    pub fn agents(&self, classes: ClassSet) -> u32 {
        self.selected(classes).map(|s| s.agents).fold(0, u32::saturating_add)
    }

    /// Machine agents that are up: those whose measuring is waited for.
    #[must_use]
    pub fn machines_up(&self) -> u32 {
        self.agents(ClassSet::MACHINES).saturating_sub(self.down)
    }

    /// Adds a child's report, which is a `hop` away.
    pub(super) fn merge_shifted(&mut self, child: &Self, hop: Hop) {
        for (own, theirs) in self.classes.iter_mut().zip(&child.classes) {
            own.merge_shifted(theirs, hop);
        }
        self.warm = self.warm.saturating_add(child.warm);
        self.down = self.down.saturating_add(child.down);
    }
}
