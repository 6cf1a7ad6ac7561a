//! Whose reports this node gets: always those of the sectors it keeps, and those of all sectors while it is asked to plan
//! or start events. Were every node to watch every sector, a hundred nodes would send ten thousand reports a second and keep
//! connections to everybody, for nothing.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{NodeId, SectorId};

use super::super::context::Context;
use super::super::view::Now;
use super::super::wire::Message;

/// A node asks a coordinator again this often, and this often while nothing came yet.
const WATCH_AGAIN_US: i64 = 10_000_000;
const WATCH_FIRST_US: i64 = 500_000;
/// A node that was asked to plan or to start something watches every sector for so long.
const WATCH_ALL_US: i64 = 60_000_000;
/// A report younger than this need not be waited for: they come each second while there is something new, else each fifteen.
const FRESH_US: i64 = 18_000_000;

/// Whom this node watches, and who reported. Times are the machine's clock.
#[derive(Default)]
pub(super) struct Watching {
    /// Coordinators asked, and when to ask again.
    asked: BTreeMap<SectorId, (NodeId, i64)>,
    /// When each sector reported last.
    heard: BTreeMap<SectorId, i64>,
    /// Sectors that were waited for in vain, and have not reported since.
    missed: BTreeSet<SectorId>,
    /// Until when every sector is watched.
    all_until_us: i64,
    /// Machine agents of each watched sector, by the roster.
    machines: BTreeMap<SectorId, u32>,
}

impl Watching {
    /// From now on every sector is watched for a while.
    pub(super) fn watch_all(&mut self, now: &Now) {
        self.all_until_us = now.wall_us.saturating_add(WATCH_ALL_US);
    }

    /// Asks coordinators for their reports: new ones at once, known ones again and again. Returns the sectors watched now.
    pub(super) fn refresh(&mut self, context: &mut Context, now: &Now) -> BTreeSet<SectorId> {
        let topology = &context.topology;
        let sectors: BTreeSet<SectorId> = if now.wall_us < self.all_until_us {
            topology.roster().sectors.keys().copied().collect()
        } else {
            topology.kept().clone()
        };
        self.asked.retain(|sector, _| sectors.contains(sector));
        self.heard.retain(|sector, _| sectors.contains(sector));
        self.missed.retain(|sector| sectors.contains(sector));
        self.machines.retain(|sector, _| sectors.contains(sector));
        for sector in sectors.iter().copied() {
            self.machines.entry(sector).or_insert_with(|| topology.machines_of(sector));
            let Some(coordinator) = context.view.coordinator(sector) else { continue };
            let asked = self.asked.get(&sector);
            if asked.is_none_or(|(node, at)| *node != coordinator || *at <= now.wall_us) {
                let is_news = !self.heard.contains_key(&sector);
                let again_us = if is_news { WATCH_FIRST_US } else { WATCH_AGAIN_US };
                self.asked.insert(sector, (coordinator, now.wall_us.saturating_add(again_us)));
                context.transport.send(coordinator, Message::Watch { sector, is_news });
            }
        }
        sectors
    }

    /// A sector's report came; whether to go by it. A new coordinator's first is of nobody, and its predecessor's still good.
    pub(super) fn on_report(&mut self, sector: SectorId, agents: u32, now_us: i64) -> bool {
        if agents == 0 && self.is_fresh(sector, now_us) {
            return false;
        }
        self.heard.insert(sector, now_us);
        self.missed.remove(&sector);
        true
    }

    /// The roster changed.
    pub(super) fn on_moved(&mut self) {
        self.machines.clear();
    }

    /// A lost sector is waited for once: an event that waited again after its plan would always be too late for its T.
    pub(super) fn give_up(&mut self, now_us: i64) {
        self.missed = self.machines.keys().copied().filter(|sector| !self.is_fresh(*sector, now_us)).collect();
    }

    pub(super) fn awaits(&self, sector: SectorId, now_us: i64) -> bool {
        !self.is_fresh(sector, now_us) && !self.missed.contains(&sector)
    }

    fn is_fresh(&self, sector: SectorId, now_us: i64) -> bool {
        self.heard.get(&sector).is_some_and(|at| now_us.saturating_sub(*at) <= FRESH_US)
    }

    /// Machine agents in the sectors watched.
    pub(super) fn machines(&self) -> u32 {
        self.machines.values().sum()
    }

    /// Sectors that should report.
    pub(super) fn watched(&self) -> u32 {
        u32::try_from(self.machines.len()).unwrap_or(u32::MAX)
    }

    /// Sectors that do.
    pub(super) fn reporting(&self) -> u32 {
        u32::try_from(self.heard.len()).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_sector_is_waited_for_once_each_time_it_is_lost() {
        let sector = SectorId(1);
        let mut watching = Watching { machines: [(sector, 9)].into(), ..Watching::default() };
        assert!(watching.awaits(sector, 0));
        watching.give_up(0);
        assert!(!watching.awaits(sector, 0));
        watching.on_report(sector, 9, 0);
        assert_eq!([FRESH_US, FRESH_US + 1].map(|now_us| watching.awaits(sector, now_us)), [false, true]);
    }

    #[test]
    fn an_empty_report_replaces_no_fresh_one() {
        let mut watching = Watching::default();
        let reports = [(0, 0), (9, 1), (0, 2), (0, FRESH_US + 2)];
        assert_eq!(
            reports.map(|(agents, at_us)| watching.on_report(SectorId(1), agents, at_us)),
            [true, true, false, true]
        );
    }
}
