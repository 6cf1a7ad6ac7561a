//! Auditor model of grid intensities, footprints and credits.

use super::{Auditor, MILLION, div_up};
use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::operation::ReportIntensity;
use mesh30k_ledger::types::{AccountId, Region, Zone};
use std::collections::BTreeMap;

const HOUR_MS: u64 = 3_600_000;

/// The oracles' data on one zone. Both maps hold (time in ms, mg/kWh).
#[derive(Default)]
pub struct Grid {
    reports: BTreeMap<AccountId, (u64, i128)>,
    /// Maps each hour to its last median.
    medians: BTreeMap<u64, (u64, i128)>,
}

impl Auditor {
    fn annual_average(&self, country: Option<Region>) -> i128 {
        let listed = country.and_then(|country| self.regions.intensities_mg_per_kwh.get(&country));
        (*listed.unwrap_or(&self.regions.default_intensity_mg_per_kwh)).into()
    }

    /// The median of three fresh reports applies, within a factor of two of the last hour's or else
    /// of the table.
    pub(super) fn on_reported(&mut self, oracle: AccountId, op: &ReportIntensity) {
        let now = self.now.0;
        let hour = self.now.0 / HOUR_MS;
        let table = self.annual_average(Some(op.zone.country()));
        let jailed: Vec<_> = self
            .jailed
            .keys()
            .copied()
            .filter(|id| self.is_jailed(id))
            .collect();
        let grid = self.grids.entry(op.zone).or_default();
        grid.reports.retain(|id, _| !jailed.contains(id));
        grid.reports.insert(oracle, (now, op.mg_per_kwh.into()));
        let mut fresh: Vec<_> = grid
            .reports
            .values()
            .filter(|it| now - it.0 <= 3 * HOUR_MS)
            .map(|it| it.1)
            .collect();
        fresh.sort_unstable();
        let [_, median, _] = fresh[..] else { return };
        let before = grid
            .medians
            .range(hour - 24..hour)
            .next_back()
            .map_or(table, |(_, it)| it.1);
        let limited = median.clamp(before / 2, (2 * before).max(10_000));
        grid.medians.insert(hour, (now, limited));
        if limited != median {
            self.reach("median limited");
        }
    }

    fn live_intensity(&self, zone: Zone) -> Option<i128> {
        let (at, mg_per_kwh) = self.grids.get(&zone)?.medians.values().next_back()?;
        (self.now.0 - at <= 3 * HOUR_MS).then_some(*mg_per_kwh)
    }

    /// Returns a part's emissions, and the saving that can earn credits, in micrograms. The energy
    /// is 3 J per 10^9 fuel and 0.3 J per token. The host's own readings do not count.
    pub(super) fn footprint(
        &mut self,
        report: &TaskReport,
        worker: AccountId,
        requester: AccountId,
    ) -> (i128, i128) {
        let host = self.hosts[&worker];
        let energy_mj =
            div_up(3 * i128::from(report.fuel), MILLION) + 300 * i128::from(report.tokens);
        let zone = host.zone.unwrap_or(host.country.into());
        let live = self
            .live_intensity(zone)
            .or(self.live_intensity(zone.country().into()));
        self.reach(if live.is_some() {
            "live intensity"
        } else {
            "intensity from the table"
        });
        let intensity = live.unwrap_or(self.annual_average(Some(zone.country())));
        let grid_ppm = MILLION - i128::from(host.renewable_ppm);
        let carbon_ug = div_up(energy_mj * intensity * grid_ppm, 3_600_000 * MILLION);
        if host.zone.is_none() && self.books[&worker].region != Some(host.country) {
            self.reach("location not attested");
            return (carbon_ug, 0);
        }
        let baseline_ug = div_up(
            energy_mj * self.annual_average(self.books[&requester].region),
            3_600_000,
        );
        (carbon_ug, (baseline_ug - carbon_ug).max(0))
    }

    pub(super) fn take_credits(&mut self, from: AccountId, amount_ug: i128) {
        let book = self.books.entry(from).or_default();
        book.credits -= amount_ug;
        assert!(
            book.credits >= 0,
            "audit: {from} used credits that it does not have"
        );
    }

    pub(super) fn move_credits(&mut self, from: AccountId, to: AccountId, amount_ug: i128) {
        self.take_credits(from, amount_ug);
        self.books.entry(to).or_default().credits += amount_ug;
    }
}
