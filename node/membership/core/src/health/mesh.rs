//! Mesh-wide health. Each node independently computes the operating mode and the global circuit
//! breaker.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{Scope, SectorId};
use mesh30k_types::time::TimeUs;

use super::breaker::{Breaker, HealthSignals};
use super::damper::Damper;
use super::mode::ModeSwitch;
use super::{
    BreakerCause, BreakerOverrides, BreakerState, HealthRules, HealthView, HostWeights,
    SectorHealth,
};
use crate::lead::{ALIVE_EVERY_US, summary_period_us};

/// Number of half summary intervals without a summary after which a sector counts as silent.
const SILENT_AFTER_HALVES: i64 = 5;
/// A sector also counts as silent after three missed announcements. In a large mesh, this timeout
/// is shorter than the one for summaries.
const UNANNOUNCED_US: i64 = 3 * ALIVE_EVERY_US;
/// Start-up grace period. It applies to a new sector's first report and to host discovery on a
/// starting node.
const FORMING_US: i64 = 30_000_000;
/// Maximum expected gap between polls. A longer gap means that this node was suspended or its clock
/// was stepped.
const STALL_US: i64 = 5_000_000;
/// Growth threshold (5 %). The mesh counts as formed once its agent count has grown by no more than
/// this for 10 s. Faster growth is exponential, so it must eventually stop.
const GROWTH_ONE_IN: u32 = 20;
const GROWN_AFTER_US: i64 = 10_000_000;

/// The agent count at its last significant increase, and the time of that increase.
#[derive(Clone, Debug, Default)]
struct Growth {
    agents: u32,
    at: TimeUs,
}

impl Growth {
    fn update_and_check_stable(&mut self, now: TimeUs, agents: u32) -> bool {
        if agents.saturating_sub(self.agents) > self.agents / GROWTH_ONE_IN || now < self.at {
            *self = Self { agents, at: now };
        }
        now.since_us(self.at) >= GROWN_AFTER_US
    }
}

#[derive(Clone, Debug)]
struct LastReport {
    /// Time of the last report, or the time at which the sector was discovered.
    at: TimeUs,
    health: Option<SectorHealth>,
}

/// Combines the health reports of all coordinators.
#[derive(Clone, Debug, Default)]
pub struct MeshMonitor {
    sectors: BTreeMap<SectorId, LastReport>,
    /// The time of the last announcement of each coordinator that sends any.
    announced: BTreeMap<SectorId, TimeUs>,
    growth: Growth,
    mode: ModeSwitch,
    breaker: Breaker,
    /// Maps each sector to the time at which its breaker opened. Flap damping applies, because a
    /// dishonest coordinator could report a new opening time repeatedly.
    openings: BTreeMap<SectorId, Damper>,
    awake_since: TimeUs,
    polled: TimeUs,
}

impl MeshMonitor {
    /// Records the newest report from a sector's coordinator. Call [`SectorHealth::confine`] on it
    /// first.
    pub fn on_health(&mut self, now: TimeUs, sector: SectorId, health: SectorHealth) {
        self.sectors.insert(
            sector,
            LastReport {
                at: now,
                health: Some(health),
            },
        );
    }

    /// Records that a sector's coordinator has announced itself.
    pub fn on_announcement(&mut self, now: TimeUs, sector: SectorId) {
        self.announced.insert(sector, now);
    }

    /// Returns the last report from a sector.
    pub fn last(&self, sector: SectorId) -> Option<&SectorHealth> {
        self.sectors.get(&sector)?.health.as_ref()
    }

    /// Recomputes the health view. Call this about once per second.
    pub fn poll(
        &mut self,
        now: TimeUs,
        rules: &HealthRules,
        orders: &BreakerOverrides,
    ) -> HealthView {
        if !(-STALL_US..STALL_US).contains(&now.since_us(std::mem::replace(&mut self.polled, now)))
        {
            // This node was suspended or its clock jumped, so restart every sector's silence timer.
            for report in self.sectors.values_mut() {
                report.at = now;
            }
            self.awake_since = now;
        }

        let manual_overrides = orders.open(now);
        let has_second_operator = rules.has_second_operator;
        let mut view = HealthView {
            manual_overrides,
            has_second_operator,
            ..HealthView::default()
        };

        let silent_us = (summary_period_us(rules.census.sectors().len()) / 2)
            .saturating_mul(SILENT_AFTER_HALVES);
        let is_young = now.since_us(self.awake_since) < FORMING_US;
        let mut is_known = true;
        for sector in rules.census.sectors() {
            let report = self.sectors.entry(sector).or_insert(LastReport {
                at: now,
                health: None,
            });
            let age_us = now.since_us(report.at);
            let announced = self.announced.get(&sector);
            let is_unannounced =
                announced.is_some_and(|at| now.since_us(*at).min(age_us) > UNANNOUNCED_US);

            match &report.health {
                Some(health) => {
                    is_known &= !is_young || health.unseen.is_empty();
                    add_report(
                        &mut view,
                        &rules.census,
                        sector,
                        health,
                        age_us > silent_us || is_unannounced,
                    );
                }
                None if age_us <= silent_us.saturating_add(FORMING_US) => is_known = false,
                None => add_report(
                    &mut view,
                    &rules.census,
                    sector,
                    &SectorHealth::default(),
                    true,
                ),
            }
        }

        // Set no mode until the whole mesh is known. After that, always update it.
        let has_grown = self.growth.update_and_check_stable(now, view.active);
        if is_known && has_grown || self.mode.is_set() {
            view.mode = self.mode.poll(now, view.active, view.counted, is_young);
        }

        self.poll_breaker(now, &mut view, rules, orders);
        view
    }

    fn poll_breaker(
        &mut self,
        now: TimeUs,
        view: &mut HealthView,
        rules: &HealthRules,
        orders: &BreakerOverrides,
    ) {
        let mut failures: Vec<TimeUs> = Vec::new();
        for sector in rules.census.sectors() {
            let scope = Scope::Sector(sector);
            let status = view.breakers.get(&scope);
            let Some(status) = status.filter(|status| status.state() == BreakerState::Open) else {
                continue;
            };
            let opening = self.openings.entry(sector).or_default();
            opening.on_failure(now, status.since);

            // Ignore a sector with fewer than two hosts of non-zero weight, because its failure
            // says little about the mesh. Also ignore silent sectors, which affect the operating
            // mode instead.
            let counts = rules.census.hosts(sector).count() > 1 && !view.silent.contains(&sector);
            if counts && !view.manual_overrides.contains_key(&scope) {
                failures.extend(opening.began);
            }
        }

        let open = failures.len();
        let limit = rules.thresholds.open_sectors(rules.census.sectors().len());
        let reset = orders.closed_at(Scope::Global);
        // Allow the global breaker to go half-open once sector breakers stop opening. Otherwise
        // permanently failed sectors would block healthy ones forever.
        self.breaker.poll(
            now,
            HealthSignals {
                failures,
                answers: true,
                has_unrecovered_failure: open > 0,
                reset,
            },
            |fresh| {
                let is_spreading = fresh.iter().any(|at| Some(*at) > reset);
                (open > limit && is_spreading).then_some(BreakerCause::OpenSectors(open as u64))
            },
        );

        view.breakers.extend(
            self.breaker
                .status(now)
                .map(|status| (Scope::Global, status)),
        );
    }
}

/// Adds one sector's report to `view`. The coordinator reports which hosts are absent, but their
/// weights come from this node's own ledger.
fn add_report(
    view: &mut HealthView,
    census: &HostWeights,
    sector: SectorId,
    health: &SectorHealth,
    is_silent: bool,
) {
    view.breakers.extend(&health.breakers);
    view.down.extend(&health.down);
    if !health.slow.is_empty() {
        view.slow.insert(sector, health.slow.clone());
    }
    if is_silent {
        view.silent.insert(sector);
    }

    // A manually isolated sector does not count towards the mode, unless all sectors are isolated.
    let is_out = |sector| view.manual_overrides.contains_key(&Scope::Sector(sector));
    if is_out(sector) && !census.sectors().all(is_out) {
        return;
    }

    for (host, agents) in census
        .hosts(sector)
        .filter(|(host, _)| !health.unseen.contains(host))
    {
        view.counted = view.counted.saturating_add(agents);
        if !is_silent && !health.absent.contains(&host) {
            view.active = view.active.saturating_add(agents);
        }
    }
}
