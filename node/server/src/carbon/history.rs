//! Running totals of the work that the ledger has recorded: by hour for the last week, and since
//! the genesis. Sans-IO.
//!
//! The totals are built from the same pages as `GET /v1/carbon/report`, so they agree with
//! `market carbon report`.

use std::collections::BTreeMap;

use mesh30k_api::carbon::{CarbonHour, Period};
use mesh30k_ledger::query::{Use, UseRow};
use mesh30k_ledger::types::{AccountId, NodeId, Purpose, Region, TimeMs, Zone};

const HOUR_MS: u64 = 3_600_000;
/// Maximum number of keys in each grouping of one hour.
const HOUR_KEYS_MAX: usize = 256;
/// Maximum number of keys in each grouping of a period.
const PERIOD_KEYS_MAX: usize = 4_096;

/// The totals of some work, and its groupings.
#[derive(Clone, Default)]
pub(super) struct Breakdown {
    pub(super) total: Use,
    /// By the requester's country.
    pub(super) countries: BTreeMap<Option<Region>, Use>,
    pub(super) purposes: BTreeMap<Purpose, Use>,
    pub(super) grids: BTreeMap<Zone, Use>,
    pub(super) requesters: BTreeMap<AccountId, Use>,
    pub(super) hosts: BTreeMap<NodeId, Use>,
    /// True if a grouping was full, so that it lacks some of the work in `total`.
    pub(super) is_truncated: bool,
}

impl Breakdown {
    fn add_row(&mut self, UseRow { key, figures }: &UseRow, keys_max: usize) {
        self.total.add(figures);
        let added = [
            add(&mut self.countries, key.requester_region, figures, keys_max),
            add(&mut self.purposes, key.purpose, figures, keys_max),
            add(&mut self.grids, key.zone, figures, keys_max),
            add(&mut self.requesters, key.requester, figures, keys_max),
            add(&mut self.hosts, key.host, figures, keys_max),
        ];
        self.is_truncated |= added.contains(&false);
    }

    fn merge(&mut self, other: &Self) {
        self.total.add(&other.total);
        let added = [
            add_all(&mut self.countries, &other.countries),
            add_all(&mut self.purposes, &other.purposes),
            add_all(&mut self.grids, &other.grids),
            add_all(&mut self.requesters, &other.requesters),
            add_all(&mut self.hosts, &other.hosts),
        ];
        self.is_truncated |= other.is_truncated || added.contains(&false);
    }
}

/// Adds `figures` to the sum of `key`. Returns false if there is no room for a new key.
fn add<K: Ord>(sums: &mut BTreeMap<K, Use>, key: K, figures: &Use, keys_max: usize) -> bool {
    let has_room = sums.len() < keys_max || sums.contains_key(&key);
    if has_room {
        sums.entry(key).or_default().add(figures);
    }
    has_room
}

fn add_all<K: Ord + Copy>(sums: &mut BTreeMap<K, Use>, more: &BTreeMap<K, Use>) -> bool {
    let mut has_room = true;
    for (key, figures) in more {
        has_room &= add(sums, *key, figures, PERIOD_KEYS_MAX);
    }
    has_room
}

/// Returns the start of the first hour of `period`, or `None` if it starts at the genesis.
pub(super) fn start_of(period: Period, now: TimeMs) -> Option<TimeMs> {
    let hours = match period {
        Period::Day => 24,
        Period::Week => 7 * 24,
        Period::All => return None,
    };
    Some(TimeMs((now.0 / HOUR_MS).saturating_sub(hours) * HOUR_MS))
}

/// The totals of all rows that were added.
#[derive(Default)]
pub(super) struct History {
    hours: BTreeMap<TimeMs, Breakdown>,
    all: Breakdown,
}

impl History {
    /// Adds the rows of a page, and forgets the hours that no period needs at block time `now`.
    pub(super) fn add(&mut self, rows: impl Iterator<Item = UseRow>, now: TimeMs) {
        let horizon = start_of(Period::Week, now).unwrap_or_default();
        self.hours = self.hours.split_off(&horizon);
        for row in rows {
            self.all.add_row(&row, PERIOD_KEYS_MAX);
            if row.key.hour >= horizon {
                self.hours
                    .entry(row.key.hour)
                    .or_default()
                    .add_row(&row, HOUR_KEYS_MAX);
            }
        }
    }

    /// Returns the totals from the hour `since`, or from the genesis.
    pub(super) fn breakdown(&self, since: Option<TimeMs>) -> Breakdown {
        let Some(since) = since else {
            return self.all.clone();
        };
        let mut sums = Breakdown::default();
        for (_, hour) in self.hours.range(since..) {
            sums.merge(hour);
        }
        sums
    }

    /// Returns the hours with work from `since`, oldest first.
    pub(super) fn hours(&self, since: TimeMs) -> Vec<CarbonHour> {
        self.hours
            .range(since..)
            .map(|(hour, sums)| CarbonHour {
                hour: *hour,
                total: sums.total,
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::features::carbon::IntensitySource;
    use mesh30k_ledger::features::escrow::EnergyMethod;
    use mesh30k_ledger::query::UseKey;
    use mesh30k_ledger::types::{AgentClass, AgentId, SectorId};

    use super::*;

    const NOW: TimeMs = TimeMs(1_000 * HOUR_MS + 5);

    fn part(hours_ago: u64, host: u64) -> UseRow {
        let key = UseKey {
            hour: TimeMs((1_000 - hours_ago) * HOUR_MS),
            requester: AccountId([1; 20]),
            requester_region: None,
            agent: AgentId(1),
            class: AgentClass::C,
            sector: SectorId(0),
            host: NodeId(host),
            zone: Region::UNKNOWN.into(),
            source: IntensitySource::Fallback,
            purpose: Purpose::default(),
            method: EnergyMethod::Tdp,
            task: None,
        };
        UseRow {
            key,
            figures: Use {
                parts: 1,
                ..Use::default()
            },
        }
    }

    #[test]
    fn period_includes_its_first_hour_and_nothing_older() {
        let mut history = History::default();
        history.add(
            [0, 24, 25, 168, 169]
                .into_iter()
                .map(|hours_ago| part(hours_ago, 1)),
            NOW,
        );
        let parts = |period| history.breakdown(start_of(period, NOW)).hosts[&NodeId(1)].parts;
        assert_eq!(
            [Period::Day, Period::Week, Period::All].map(parts),
            [2, 4, 5]
        );
        history.add(std::iter::empty(), NOW.plus_ms(HOUR_MS));
        assert_eq!(history.hours(TimeMs(0)).len(), 3);
    }

    #[test]
    fn full_grouping_is_flagged_and_keeps_the_total() {
        let mut history = History::default();
        history.add((0..300).map(|host| part(0, host)), NOW);
        let day = history.breakdown(start_of(Period::Day, NOW));
        assert_eq!(
            (day.total.parts, day.hosts.len(), day.is_truncated),
            (300, HOUR_KEYS_MAX, true)
        );
        assert!(!history.breakdown(None).is_truncated);
    }
}
