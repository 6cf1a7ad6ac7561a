//! Every node's own judgement of the whole: the mode and the mesh's breaker.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{Scope, SectorId};

use super::breaker::{Breaker, Symptoms};
use super::damper::Damper;
use super::mode::ModeSwitch;
use super::{BreakerCause, BreakerState, Census, HealthRules, HealthView, OrderBook, SectorHealth};
use crate::lead::summary_period_us;
use crate::time::TimeUs;

/// A sector is silent when it has missed two summaries, and half a period more.
const SILENT_AFTER_HALVES: i64 = 5;
/// A new sector has this much longer for its first word, and a node that starts this long to find everybody.
const FORMING_US: i64 = 30_000_000;
/// Looks further apart than this mean that this node slept, or that its clock was set.
const STALL_US: i64 = 5_000_000;
/// A mesh is forming until its agents have not grown by a twentieth for 10 s: nobody keeps that up for long.
const GROWTH_ONE_IN: u32 = 20;
const GROWN_AFTER_US: i64 = 10_000_000;

/// How many agents were there when their number last rose markedly.
#[derive(Clone, Debug, Default)]
struct Growth {
    agents: u32,
    at: TimeUs,
}

impl Growth {
    fn has_ended(&mut self, now: TimeUs, agents: u32) -> bool {
        if agents.saturating_sub(self.agents) > self.agents / GROWTH_ONE_IN || now < self.at {
            *self = Self { agents, at: now };
        }
        now.since_us(self.at) >= GROWN_AFTER_US
    }
}

#[derive(Clone, Debug)]
struct Heard {
    /// When the last word came, or the sector became known.
    at: TimeUs,
    health: Option<SectorHealth>,
}

/// Joins the words of all coordinators.
#[derive(Clone, Debug, Default)]
pub struct MeshMonitor {
    sectors: BTreeMap<SectorId, Heard>,
    growth: Growth,
    mode: ModeSwitch,
    breaker: Breaker,
    /// When the breakers of sectors opened. Damped here, for a coordinator can name any time, as often as it likes.
    openings: BTreeMap<SectorId, Damper>,
    awake_since: TimeUs,
    polled: TimeUs,
}

impl MeshMonitor {
    /// Takes in the newest word of a sector's coordinator, after [`SectorHealth::confine`].
    pub fn on_health(&mut self, now: TimeUs, sector: SectorId, health: SectorHealth) {
        self.sectors.insert(sector, Heard { at: now, health: Some(health) });
    }

    /// The last word of a sector.
    #[must_use]
    pub fn last(&self, sector: SectorId) -> Option<&SectorHealth> {
        self.sectors.get(&sector)?.health.as_ref()
    }

    /// Judges anew; to be called about once a second.
    pub fn poll(&mut self, now: TimeUs, rules: &HealthRules, orders: &OrderBook) -> HealthView {
        if !(-STALL_US..STALL_US).contains(&now.since_us(std::mem::replace(&mut self.polled, now))) {
            // Nobody is silent because this node did not listen.
            self.sectors.values_mut().for_each(|heard| heard.at = now);
            self.awake_since = now;
        }
        let (by_hand, has_second_operator) = (orders.open(now), rules.has_second_operator);
        let mut view = HealthView { by_hand, has_second_operator, ..HealthView::default() };
        let silent_us = (summary_period_us(rules.census.sectors().len()) / 2).saturating_mul(SILENT_AFTER_HALVES);
        let (is_young, mut is_known) = (now.since_us(self.awake_since) < FORMING_US, true);
        for sector in rules.census.sectors() {
            let heard = self.sectors.entry(sector).or_insert(Heard { at: now, health: None });
            let age_us = now.since_us(heard.at);
            match &heard.health {
                Some(health) => {
                    is_known &= !is_young || health.unseen.is_empty();
                    add(&mut view, &rules.census, sector, health, age_us > silent_us);
                }
                None if age_us <= silent_us.saturating_add(FORMING_US) => is_known = false,
                None => add(&mut view, &rules.census, sector, &SectorHealth::default(), true),
            }
        }
        let has_grown = self.growth.has_ended(now, view.active);
        if is_known && has_grown || self.mode.is_set() {
            view.mode = self.mode.poll(now, view.active, view.counted, is_young);
        }
        self.poll_breaker(now, &mut view, rules, orders);
        view
    }

    fn poll_breaker(&mut self, now: TimeUs, view: &mut HealthView, rules: &HealthRules, orders: &OrderBook) {
        let opened = |sector: SectorId| {
            let scope = Scope::Sector(sector);
            let status = view.breakers.get(&scope).filter(|status| status.state() == BreakerState::Open)?;
            // A sector of strangers or of one host says nothing of the mesh, and a lost one is the mode's matter.
            let counts = rules.census.hosts(sector).count() > 1 && !view.silent.contains(&sector);
            let opening = self.openings.entry(sector).or_default();
            opening.on_failure(now, status.since);
            opening.began.filter(|_| counts && !view.by_hand.contains_key(&scope))
        };
        let failures: Vec<TimeUs> = rules.census.sectors().filter_map(opened).collect();
        let (open, limit) = (failures.len(), rules.thresholds.open_sectors(rules.census.sectors().len()));
        let reset = orders.closed_at(Scope::Global);
        // Sectors that stay dead must not keep the living from work: it is tried again once no more of them open.
        self.breaker.poll(now, Symptoms { failures, answers: true, is_ailing: open > 0, reset }, |fresh| {
            let is_spreading = fresh.iter().any(|at| Some(*at) > reset);
            (open > limit && is_spreading).then_some(BreakerCause::OpenSectors(open as u64))
        });
        view.breakers.extend(self.breaker.status(now).map(|status| (Scope::Global, status)));
    }
}

/// A coordinator says who is missing; what they weigh is taken from this node's own ledger.
fn add(view: &mut HealthView, census: &Census, sector: SectorId, health: &SectorHealth, is_silent: bool) {
    view.breakers.extend(&health.breakers);
    view.down.extend(&health.down);
    view.slow.extend((!health.slow.is_empty()).then(|| (sector, health.slow.clone())));
    view.silent.extend(is_silent.then_some(sector));
    // A sector is taken out for the sake of the rest, if there is a rest.
    let is_out = |sector| view.by_hand.contains_key(&Scope::Sector(sector));
    if is_out(sector) && !census.sectors().all(is_out) {
        return;
    }
    for (host, agents) in census.hosts(sector).filter(|(host, _)| !health.unseen.contains(host)) {
        view.counted = view.counted.saturating_add(agents);
        if !is_silent && !health.absent.contains(&host) {
            view.active = view.active.saturating_add(agents);
        }
    }
}
