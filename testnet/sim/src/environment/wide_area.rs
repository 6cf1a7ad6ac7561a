//! Recorded wide-area delays, from which every link of a simulated mesh is built.
//!
//! Each node is in one of 160 cities, and a link replays the pings between the cities of its ends.
//! The pings were measured between servers. A link to a personal device therefore adds the delay
//! that one recorded device had above its own minimum.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use mesh30k_emulator::{Replay, ReplaySource, generate_from_mean};
use mesh30k_ledger::types::Region;

use super::draw::{Draws, Label};
use crate::config::SimError;
use crate::trace::{field, rows};

const CITIES: (&str, &[u8]) = ("cities.csv.gz", include_bytes!("../../data/cities.csv.gz"));
const PINGS: (&str, &[u8]) = ("pings.csv.gz", include_bytes!("../../data/pings.csv.gz"));

/// Where a node is, and how it is connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Site {
    pub(crate) city: usize,
    /// The recorded device whose extra delays the node has, or `None` for a server.
    pub(crate) device: Option<usize>,
}

#[derive(Debug)]
pub(crate) struct City {
    pub(crate) name: String,
    pub(crate) country: Region,
    pub(crate) continent: String,
}

/// The round-trip times of one ping run, in microseconds.
#[derive(Clone, Copy, Debug)]
struct Ping {
    mean_us: u32,
    min_us: u32,
    max_us: u32,
}

impl Ping {
    const fn plus(self, next: Self) -> Self {
        Self {
            mean_us: self.mean_us + next.mean_us,
            min_us: self.min_us + next.min_us,
            max_us: self.max_us + next.max_us,
        }
    }
}

/// The embedded cities, the round trips between them, and the extra delays of personal devices.
#[derive(Debug)]
pub(crate) struct WideArea {
    cities: Vec<City>,
    /// One row per source city. Each entry caches the series that is generated from its ping.
    pings: Vec<(Ping, OnceLock<Arc<[u32]>>)>,
    /// For each recorded device, its round-trip times minus their minimum.
    devices: Vec<Vec<u32>>,
}

impl WideArea {
    /// Returns the embedded data, which is parsed only once.
    pub(crate) fn embedded() -> Result<&'static Self, SimError> {
        static WIDE_AREA: OnceLock<WideArea> = OnceLock::new();
        if let Some(wide_area) = WIDE_AREA.get() {
            return Ok(wide_area);
        }

        let cities = read_cities()?;
        let recorded = read_pings(&cities)?;
        let mut pings = Vec::new();
        for (from, city) in cities.iter().enumerate() {
            for to in 0..cities.len() {
                let ping = ping_between(&recorded, from, to).ok_or_else(|| SimError::Trace {
                    file: PINGS.0,
                    line: 0,
                    field: city.name.clone(),
                })?;
                pings.push((ping, OnceLock::new()));
            }
        }

        let mut devices = Vec::new();
        for series in Replay::embedded_series()? {
            if series.source == ReplaySource::Seattle {
                let min_us = series.rtt_us.iter().copied().min().unwrap_or(0);
                devices.push(series.rtt_us.iter().map(|us| us - min_us).collect());
            }
        }

        Ok(WIDE_AREA.get_or_init(|| Self {
            cities,
            pings,
            devices,
        }))
    }

    pub(crate) fn cities(&self) -> &[City] {
        &self.cities
    }

    pub(crate) fn city(&self, site: Site) -> &City {
        &self.cities[site.city]
    }

    /// Returns a server in a random city. All cities are equally likely.
    pub(crate) fn server(&self, draws: Draws) -> Site {
        Site {
            city: draws.below(Label::WideArea, 0, self.cities.len() as u32) as usize,
            device: None,
        }
    }

    /// Returns a server in a random city on the continent of `site`.
    pub(crate) fn server_on_continent_of(&self, site: Site, draws: Draws) -> Site {
        let continent = &self.city(site).continent;
        let cities: Vec<usize> = (0..self.cities.len())
            .filter(|city| self.cities[*city].continent == *continent)
            .collect();
        Site {
            city: cities[draws.below(Label::WideArea, 0, cities.len() as u32) as usize],
            device: None,
        }
    }

    /// Returns a random personal device in the city of `site`.
    pub(crate) fn device_at(&self, site: Site, draws: Draws) -> Site {
        let device = draws.below(Label::WideArea, 1, self.devices.len() as u32);
        Site {
            device: Some(device as usize),
            ..site
        }
    }

    /// Returns the shortest recorded round trip between two sites, in microseconds.
    pub(crate) fn min_rtt_us(&self, from: Site, to: Site) -> u32 {
        self.pings[self.index(from, to)].0.min_us
    }

    /// Returns the mean round trip between two sites, in microseconds.
    pub(crate) fn mean_rtt_us(&self, from: Site, to: Site) -> u64 {
        let series = self.rtts_us(from, to);
        series.iter().copied().map(u64::from).sum::<u64>() / series.len() as u64
    }

    /// Returns the series of round-trip times between two sites, in microseconds.
    ///
    /// The devices were recorded in pairs, so a link between two devices gets the extra delays of
    /// only one of them.
    pub(crate) fn rtts_us(&self, from: Site, to: Site) -> Arc<[u32]> {
        let index = self.index(from, to);
        let (ping, series) = &self.pings[index];
        let series = series.get_or_init(|| {
            generate_from_mean(index as u64, ping.mean_us, ping.min_us, ping.max_us).into()
        });

        let Some(device) = to.device.or(from.device) else {
            return series.clone();
        };
        let samples = self.devices[device].iter().zip(series.iter().cycle());
        samples
            .map(|(extra_us, rtt_us)| rtt_us + extra_us)
            .collect()
    }

    const fn index(&self, from: Site, to: Site) -> usize {
        from.city * self.cities.len() + to.city
    }
}

fn read_cities() -> Result<Vec<City>, SimError> {
    let mut cities = Vec::new();
    for (line, row) in rows(CITIES)? {
        cities.push(City {
            name: field(CITIES.0, line, &row, 0)?,
            country: field(CITIES.0, line, &row, 1)?,
            continent: field(CITIES.0, line, &row, 2)?,
        });
    }
    Ok(cities)
}

/// Returns the recorded pings, with one row per source city.
fn read_pings(cities: &[City]) -> Result<Vec<Vec<Option<Ping>>>, SimError> {
    let indices: BTreeMap<&String, usize> = cities.iter().map(|city| &city.name).zip(0..).collect();
    let mut pings = vec![vec![None; cities.len()]; cities.len()];

    for (line, row) in rows(PINGS)? {
        let mut ends = row.iter().map(|name| indices.get(name).copied());
        let (Some(Some(from)), Some(Some(to))) = (ends.next(), ends.next()) else {
            return Err(SimError::Trace {
                file: PINGS.0,
                line,
                field: row.join(","),
            });
        };
        pings[from][to] = Some(Ping {
            mean_us: micros(line, &row, 2)?,
            min_us: micros(line, &row, 3)?,
            max_us: micros(line, &row, 4)?,
        });
    }
    Ok(pings)
}

fn micros(line: usize, row: &[String], column: usize) -> Result<u32, SimError> {
    let ms: f64 = field(PINGS.0, line, row, column)?;
    Ok((ms * 1_000.0).round() as u32)
}

/// Returns the ping between two cities, in either direction. Ten pairs were not recorded, and no
/// city pinged itself. Those links take the shortest detour through another city.
fn ping_between(recorded: &[Vec<Option<Ping>>], from: usize, to: usize) -> Option<Ping> {
    if let Some(ping) = recorded[from][to].or(recorded[to][from]) {
        return Some(ping);
    }
    (0..recorded.len())
        .filter_map(|via| Some(recorded[from][via]?.plus(recorded[to][via]?)))
        .min_by_key(|ping| ping.mean_us)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server_in(name: &str) -> Site {
        let cities = WideArea::embedded().unwrap().cities();
        Site {
            city: cities.iter().position(|city| city.name == name).unwrap(),
            device: None,
        }
    }

    #[test]
    fn link_stays_within_the_recorded_ping() {
        // The source has 321.21 to 321.94 ms for this pair.
        let wide_area = WideArea::embedded().unwrap();
        let from = server_in("Alblasserdam");
        let to = server_in("Auckland");
        assert_eq!(wide_area.min_rtt_us(from, to), 321_210);
        let series = wide_area.rtts_us(from, to);
        assert!(series.iter().all(|us| (321_210..=321_940).contains(us)));
    }

    #[test]
    fn median_round_trip_matches_the_source() {
        let pings = &WideArea::embedded().unwrap().pings;
        let mut means_us: Vec<u32> = pings.iter().map(|(ping, _)| ping.mean_us).collect();
        means_us.sort_unstable();
        assert_eq!(means_us.len(), 160 * 160);
        assert!(means_us[0] > 0);
        assert!((146_000..149_000).contains(&means_us[means_us.len() / 2]));
    }

    #[test]
    fn device_only_adds_delay() {
        let wide_area = WideArea::embedded().unwrap();
        let from = server_in("Alblasserdam");
        let to = wide_area.device_at(server_in("Auckland"), Draws::new(1, 1));
        for series in [wide_area.rtts_us(from, to), wide_area.rtts_us(to, from)] {
            assert!(series.iter().all(|us| *us > 300_000));
            assert!(series.iter().max().unwrap() - series.iter().min().unwrap() > 9_000);
        }
    }
}
