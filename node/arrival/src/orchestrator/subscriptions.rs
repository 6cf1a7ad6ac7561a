//! Subscriptions to the sectors' lead-time reports.
//!
//! A node subscribes to the sectors where it votes or hosts agents. An ordinary node does so only
//! until it is ready, so that it receives no reports while it is idle.
//!
//! A node subscribes to all sectors only while it plans or starts events. Permanent subscriptions
//! to all sectors would not scale: 100 nodes would send 10,000 needless reports a second, and each
//! would stay connected to all others.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{NodeId, SectorId};

use super::super::context::Context;
use super::super::view::Now;
use super::super::wire::Message;

/// Renewal interval of a subscription. The next constant is the shorter retry interval, used until
/// the first report arrives.
const WATCH_AGAIN_US: i64 = 10_000_000;
const WATCH_FIRST_US: i64 = 500_000;
/// A node stays subscribed to all sectors for this long after a plan or start request.
const WATCH_ALL_US: i64 = 60_000_000;
/// Maximum age of a report for planning. Reports arrive every second while their contents change,
/// and otherwise every 15 seconds.
const FRESH_US: i64 = 18_000_000;

/// Subscription state per sector. Times are wall-clock microseconds.
#[derive(Default)]
pub(super) struct Subscriptions {
    /// Maps each subscribed sector to its coordinator and the next renewal time.
    asked: BTreeMap<SectorId, (NodeId, i64)>,
    /// Maps each sector to the time of its last report.
    reported_at: BTreeMap<SectorId, i64>,
    /// Sectors that timed out and have not reported since.
    missed: BTreeSet<SectorId>,
    /// Time at which the subscription to all sectors ends.
    all_until_us: i64,
    /// Maps each subscribed sector to its number of non-human agents in the roster.
    machines: BTreeMap<SectorId, u32>,
}

impl Subscriptions {
    /// Starts or extends the temporary subscription to all sectors.
    pub(super) fn watch_all(&mut self, now: &Now) {
        self.all_until_us = now.wall_us.saturating_add(WATCH_ALL_US);
    }

    /// Subscribes to new coordinators immediately and renews existing subscriptions when due.
    /// Returns the subscribed sectors.
    pub(super) fn refresh(&mut self, context: &mut Context, now: &Now) -> BTreeSet<SectorId> {
        let topology = &context.topology;
        let is_on_demand = context.is_ordinary() || topology.roster().kind.is_membership_closed();
        let sectors: BTreeSet<SectorId> = if now.wall_us < self.all_until_us {
            topology.roster().sectors.keys().copied().collect()
        } else if is_on_demand && context.shared.warm().was_formed {
            BTreeSet::new()
        } else {
            topology.kept().clone()
        };

        self.asked.retain(|sector, _| sectors.contains(sector));
        self.reported_at
            .retain(|sector, _| sectors.contains(sector));
        self.missed.retain(|sector| sectors.contains(sector));
        self.machines.retain(|sector, _| sectors.contains(sector));

        for sector in sectors.iter().copied() {
            self.machines
                .entry(sector)
                .or_insert_with(|| topology.machines_of(sector));
            let Some(coordinator) = context.view.coordinator(sector) else {
                continue;
            };

            // Subscribe again if the coordinator has changed or the renewal is due.
            let asked = self.asked.get(&sector);
            if asked.is_none_or(|(node, at)| *node != coordinator || *at <= now.wall_us) {
                let wants_report = !self.reported_at.contains_key(&sector);
                let again_us = if wants_report {
                    WATCH_FIRST_US
                } else {
                    WATCH_AGAIN_US
                };
                self.asked
                    .insert(sector, (coordinator, now.wall_us.saturating_add(again_us)));
                context.transport.send(
                    coordinator,
                    Message::Watch {
                        sector,
                        wants_report,
                    },
                );
            }
        }
        sectors
    }

    /// Records a sector's report. Returns `false` if the report should be ignored.
    ///
    /// An empty report is ignored while an earlier one is still fresh, because a new coordinator's
    /// first report is always empty.
    pub(super) fn on_report(&mut self, sector: SectorId, agents: u32, now_us: i64) -> bool {
        if agents == 0 && self.is_fresh(sector, now_us) {
            return false;
        }
        self.reported_at.insert(sector, now_us);
        self.missed.remove(&sector);
        true
    }

    /// Handles a roster change.
    pub(super) fn on_roster_changed(&mut self) {
        self.machines.clear();
    }

    /// Marks all sectors without a fresh report as timed out. Requests do not wait for these
    /// sectors until they report again.
    ///
    /// Otherwise a start request would repeat the wait of its plan request, and the event would
    /// always miss its target time.
    pub(super) fn give_up(&mut self, now_us: i64) {
        self.missed = self
            .machines
            .keys()
            .copied()
            .filter(|sector| !self.is_fresh(*sector, now_us))
            .collect();
    }

    pub(super) fn awaits(&self, sector: SectorId, now_us: i64) -> bool {
        !self.is_fresh(sector, now_us) && !self.missed.contains(&sector)
    }

    fn is_fresh(&self, sector: SectorId, now_us: i64) -> bool {
        self.reported_at
            .get(&sector)
            .is_some_and(|at| now_us.saturating_sub(*at) <= FRESH_US)
    }

    /// Returns the number of non-human agents in the subscribed sectors.
    pub(super) fn machines(&self) -> u32 {
        self.machines.values().sum()
    }

    /// Returns the number of subscribed sectors.
    pub(super) fn watched(&self) -> u32 {
        u32::try_from(self.machines.len()).unwrap_or(u32::MAX)
    }

    /// Returns the number of subscribed sectors that have reported.
    pub(super) fn reporting(&self) -> u32 {
        u32::try_from(self.reported_at.len()).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_sector_is_awaited_once_per_outage() {
        let sector = SectorId(1);
        let mut subscriptions = Subscriptions {
            machines: [(sector, 9)].into(),
            ..Subscriptions::default()
        };
        assert!(subscriptions.awaits(sector, 0));
        subscriptions.give_up(0);
        assert!(!subscriptions.awaits(sector, 0));
        subscriptions.on_report(sector, 9, 0);
        assert_eq!(
            [FRESH_US, FRESH_US + 1].map(|now_us| subscriptions.awaits(sector, now_us)),
            [false, true]
        );
    }

    #[test]
    fn empty_report_does_not_replace_fresh_one() {
        let mut subscriptions = Subscriptions::default();
        let reports = [(0, 0), (9, 1), (0, 2), (0, FRESH_US + 2)];
        assert_eq!(
            reports.map(|(agents, at_us)| subscriptions.on_report(SectorId(1), agents, at_us)),
            [true, true, false, true]
        );
    }
}
