//! False alarms and detections of the suggestion detector, over simulated months of a sector's SLI
//! history.
//!
//! The load is real: the hourly electricity generation of six US grids from January to August 2022.
//! It has daily and weekly cycles, and heat waves that last for days. The rest is a model. The load
//! sets the number of events, the miss rates and the latency. On top of it come a slow random drift
//! and, every ten days, an incident of some hours. In that world nothing is wrong with the
//! parameters, so every suggestion counts as a false alarm.

use std::collections::BTreeMap;
use std::io::Read as _;

use flate2::read::GzDecoder;
use mesh30k_emulator::{normal, unit};
use mesh30k_ledger::features::governance::canary::Metric;
use mesh30k_ledger::parameters::Parameters;
use mesh30k_ledger::types::SectorId;
use mesh30k_membership_core::sli::{Counts, Granularity, Share, SliHistory, Window};
use mesh30k_membership_core::tuning::{DAYS_NEEDED, DailyCounts};
use mesh30k_types::time::TimeUs;

const GRIDS: &[u8] = include_bytes!("../../../data/carbon_hourly_us.csv.gz");
const HOUR_US: i64 = 3_600_000_000;
/// The mean number of events per hour and the number of agents: a small, a usual and a busy sector.
const SIZES: [(f64, u64); 3] = [(2.0, 30), (10.0, 300), (30.0, 300)];
/// The day on which an injected regression starts.
const ONSET_DAY: usize = 21;

/// Returns each grid's hourly generation, relative to its mean.
fn loads() -> Vec<Vec<f64>> {
    let mut text = String::new();
    let mut grids = BTreeMap::<String, Vec<f64>>::new();
    GzDecoder::new(GRIDS).read_to_string(&mut text).unwrap();
    for line in text.lines().skip(1) {
        let fields: Vec<&str> = line.split(',').collect();
        let mwh = fields[2..10]
            .iter()
            .filter_map(|field| field.parse::<f64>().ok())
            .sum();
        grids.entry(fields[1].to_owned()).or_default().push(mwh);
    }
    let relative = |hours: Vec<f64>| {
        let mean = hours.iter().sum::<f64>() / hours.len() as f64;
        hours.iter().map(|mwh| mwh / mean).collect()
    };
    grids.into_values().map(relative).collect()
}

/// A seeded source of random numbers.
struct Random(blake3::OutputReader);

impl Random {
    fn bits(&mut self) -> u64 {
        let mut bytes = [0; 8];
        self.0.fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    fn poisson(&mut self, mean: f64) -> u64 {
        if mean > 10.0 {
            return (mean + mean.sqrt() * normal(self.bits())).round().max(0.0) as u64;
        }
        let mut product = 1.0;
        let is_counted = |_: &u64| {
            product *= unit(self.bits());
            product > (-mean).exp()
        };
        (0..).take_while(is_counted).count() as u64
    }
}

/// One simulated sector.
struct Sector {
    random: Random,
    size: (f64, u64),
    /// The logarithm of a factor on the miss rates. It is an AR(1) process with a half-life of one
    /// day.
    drift: f64,
    incident_hours_left: u64,
}

impl Sector {
    /// Simulates one hour. `factor` says how much worse an injected regression makes a metric.
    fn hour(&mut self, load: f64, factor: impl Fn(Metric) -> f64) -> Counts {
        let random = &mut self.random;
        let (events_per_hour, agents) = self.size;
        self.drift = 0.9715 * self.drift + 0.06 * normal(random.bits());
        self.incident_hours_left = self.incident_hours_left.saturating_sub(1);
        if random.bits().is_multiple_of(240) {
            self.incident_hours_left = 1 + random.bits() % 6;
        }
        let stress = load
            * self.drift.exp()
            * if self.incident_hours_left > 0 {
                10.0
            } else {
                1.0
            };
        let events = random.poisson(events_per_hour * load);
        let mut share = |whole: u64, miss_rate: f64| {
            Share::new(
                whole.saturating_sub(random.poisson(whole as f64 * miss_rate * stress)),
                whole,
            )
        };
        let arrival = share(events * agents, 0.01 * factor(Metric::ArrivalRate));
        let quorum = share(events, 0.003 * factor(Metric::QuorumRate));
        let mut counts = Counts {
            arrival,
            quorum,
            ..Counts::default()
        };
        for _ in 0..events {
            let latency_ms = (300.0 + 100.0 * stress) * (0.2 * normal(random.bits())).exp();
            counts
                .cascade_ms
                .add((latency_ms * factor(Metric::CascadeLatency)) as u64);
        }
        counts
    }
}

/// Simulates a sector under `load`. Returns, for the end of each day, the metric for which the node
/// suggests a change.
fn run(load: &[f64], seed: usize, regression: Option<(Metric, f64)>) -> Vec<Option<Metric>> {
    let random = Random(
        blake3::Hasher::new()
            .update(&(seed as u64).to_le_bytes())
            .finalize_xof(),
    );
    let mut sector = Sector {
        random,
        size: SIZES[seed % SIZES.len()],
        drift: 0.0,
        incident_hours_left: 0,
    };
    let mut history = SliHistory::default();
    let mut now = TimeUs(0);
    let parameters = Parameters::default();
    let simulate_day = |(day, hours): (usize, &[f64])| {
        let factor = |metric| {
            regression
                .filter(|it| it.0 == metric && day >= ONSET_DAY)
                .map_or(1.0, |it| it.1)
        };
        for load in hours {
            history.add(now, &sector.hour(*load, factor));
            now = now.plus_us(HOUR_US);
        }
        let days = history.excerpt(now, Window::Each(Granularity::Day)).periods;
        let suggestion = DailyCounts {
            sectors: [SectorId(0)].into(),
            days,
        }
        .suggest(now, &parameters, 6);
        suggestion.map(|suggestion| suggestion.regression.metric)
    };
    load.as_chunks::<24>()
        .0
        .iter()
        .map(<[_; 24]>::as_slice)
        .enumerate()
        .map(simulate_day)
        .collect()
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "is slow: make test-all"]
    fn fewer_than_five_percent_of_quiet_weeks_produce_a_suggestion() {
        let mut weeks = 0;
        let mut alarms = 0;
        for (seed, load) in loads().iter().flat_map(|load| [load; 6]).enumerate() {
            // The detector is silent until it has enough days, so those must not count in its favour.
            for week in run(load, seed, None)[DAYS_NEEDED - 1..].as_chunks::<7>().0 {
                weeks += 1;
                alarms += u32::from(week.iter().any(Option::is_some));
            }
        }
        let percent = 100.0 * f64::from(alarms) / f64::from(weeks);
        println!("{alarms} of {weeks} quiet weeks produced a suggestion: {percent:.1} %");
        assert!(weeks > 1_000 && percent < 5.0);
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn real_regressions_are_found_within_a_week() {
        let loads = loads();
        // The metric, the factor on its miss rate or latency, and the required detection rate in
        // percent.
        let cases = [
            (Metric::ArrivalRate, 3.0, 70.0),
            (Metric::ArrivalRate, 5.0, 90.0),
            (Metric::QuorumRate, 30.0, 90.0),
            (Metric::CascadeLatency, 1.5, 80.0),
            (Metric::CascadeLatency, 2.0, 90.0),
        ];
        for (metric, factor, required_percent) in cases {
            let months = loads
                .iter()
                .flat_map(|load| load.as_chunks::<{ (ONSET_DAY + 7) * 24 }>().0)
                .map(|month| month.as_slice());
            let delay = |(seed, month)| {
                run(month, seed, Some((metric, factor)))[ONSET_DAY..]
                    .iter()
                    .position(|found| *found == Some(metric))
            };
            let runs: Vec<Option<usize>> = months.enumerate().map(delay).collect();
            let mut days: Vec<usize> = runs.iter().flatten().map(|day| day + 1).collect();
            days.sort_unstable();
            let percent = 100.0 * days.len() as f64 / runs.len() as f64;
            let median = days.get(days.len() / 2).unwrap_or(&0);
            println!(
                "{metric} {factor} times worse: found in {percent:.0} % of {} runs, after {median} \
             days",
                runs.len()
            );
            assert!(percent >= required_percent);
        }
    }
}
