//! The `bench deferral` command: a backtest of the node's deferral policy against perfect
//! knowledge.
//!
//! In every hour, a task arrives that runs for an hour and may wait for 24. [`Deferral`] decides
//! when it starts, from the readings that a node would have by then. Perfect knowledge starts it in
//! the cleanest of those 25 hours.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::Args;
use mesh30k_ledger::features::carbon::{HISTORY_MS, HourlyIntensity};
use mesh30k_ledger::types::{TimeMs, Zone};
use mesh30k_resources::grid::parse_instant;
use mesh30k_tasks_core::deferral::{Decision, Deferral, Grid, Observation, latest_start};
use mesh30k_tasks_core::spec::WITHIN_MS_MAX;
use mesh30k_terminal::{print, table};
use serde::Serialize;

use super::data::{DAY_MS, HOUR_MS, grids};

/// The forecast's constants were chosen on the bundled data before this time.
const TEST_STARTS: &str = "2022-05-01T00:00Z";
/// The default of `carbon.fresh_s`.
const FRESH_MS: u64 = 2 * HOUR_MS;

/// Arguments of the deferral backtest.
#[derive(Args, Debug)]
pub struct DeferralArgs {
    /// Read hourly intensities from a CSV file with the columns ts_utc, ba and ci_g_per_kwh; can be
    /// repeated.
    #[arg(long, value_name = "FILE")]
    grids: Vec<PathBuf>,
}

/// The result of one grid and period. Savings are percentages of the emissions of starting at once.
#[derive(Debug, Serialize)]
struct Savings {
    zone: Zone,
    period: &'static str,
    perfect_percent: f64,
    achieved_percent: f64,
    /// The saving if every reading arrives an hour late.
    late_feed_percent: f64,
}

/// One grid's readings, oldest first.
struct Trace(Vec<HourlyIntensity>);

impl DeferralArgs {
    /// Runs the backtest and prints the savings, as JSON if `json` is set.
    pub fn run(self, json: bool) -> Result<()> {
        let test_starts = test_starts()?;
        let grids = grids(&self.grids)?;
        let mut results = Vec::new();
        for (period, times) in [
            ("fitting", TimeMs(0)..test_starts),
            ("test", test_starts..TimeMs(u64::MAX)),
        ] {
            results.extend(
                grids
                    .iter()
                    .filter_map(|(zone, hours)| Trace::new(hours).savings(*zone, period, &times)),
            );
        }

        if json {
            print(&serde_json::to_string(&results)?);
        } else {
            let headings = [
                "grid",
                "period",
                "perfect knowledge",
                "achieved",
                "share",
                "share, feed 1 h late",
            ];
            let rows = results.iter().map(Savings::row).collect();
            for line in &table(&headings, &[2, 3, 4, 5], rows) {
                print(line);
            }
        }
        Ok(())
    }
}

fn test_starts() -> Result<TimeMs> {
    parse_instant(TEST_STARTS).context("the start of the test period is invalid")
}

impl Savings {
    /// Returns a saving as a percentage of the perfect one.
    fn share(&self, percent: f64) -> f64 {
        100.0 * percent / self.perfect_percent
    }

    fn row(&self) -> Vec<String> {
        let achieved = self.achieved_percent;
        let percents = [
            self.perfect_percent,
            achieved,
            self.share(achieved),
            self.share(self.late_feed_percent),
        ];
        let cells = percents.map(|percent| format!("{percent:.1} %"));
        [self.zone.to_string(), self.period.to_owned()]
            .into_iter()
            .chain(cells)
            .collect()
    }
}

impl Trace {
    fn new(hours: &BTreeMap<TimeMs, f64>) -> Self {
        let reading = |(hour, grams): (&TimeMs, &f64)| HourlyIntensity {
            hour: *hour,
            mg_per_kwh: (grams * 1_000.0).round() as u64,
        };
        Self(hours.iter().map(reading).collect())
    }

    /// Evaluates the tasks that have a full history, and whose last possible start is within
    /// `times` and the data. Returns `None` if there are none.
    fn savings(&self, zone: Zone, period: &'static str, times: &Range<TimeMs>) -> Option<Savings> {
        let first = self.0.first()?.hour.plus_ms(HISTORY_MS).max(times.start);
        let end = self.0.last()?.hour.plus_ms(HOUR_MS).min(times.end);
        let hours = self.0.iter().map(|reading| reading.hour);
        let arrivals: Vec<TimeMs> = hours
            .filter(|hour| *hour >= first && hour.plus_ms(DAY_MS) < end)
            .collect();

        let at_once: u64 = arrivals.iter().map(|hour| self.mg_per_kwh(*hour)).sum();
        let saving_percent = |start: &dyn Fn(TimeMs) -> TimeMs| {
            let deferred: u64 = arrivals
                .iter()
                .map(|hour| self.mg_per_kwh(start(*hour)))
                .sum();
            100.0 * (1.0 - deferred as f64 / at_once as f64)
        };

        if at_once == 0 {
            return None;
        }
        Some(Savings {
            zone,
            period,
            perfect_percent: saving_percent(&|arrival| self.cleanest_hour(arrival)),
            achieved_percent: saving_percent(&|arrival| self.chosen_hour(arrival, 0)),
            late_feed_percent: saving_percent(&|arrival| self.chosen_hour(arrival, HOUR_MS)),
        })
    }

    /// Returns the readings up to and including `time`.
    fn until(&self, time: TimeMs) -> &[HourlyIntensity] {
        &self.0[..self.0.partition_point(|reading| reading.hour <= time)]
    }

    /// Returns an hour's intensity. An hour without a reading has the one before it.
    fn mg_per_kwh(&self, hour: TimeMs) -> u64 {
        self.until(hour)
            .last()
            .map_or(0, |reading| reading.mg_per_kwh)
    }

    fn cleanest_hour(&self, arrival: TimeMs) -> TimeMs {
        let hours = (0..=24).map(|waited| arrival.plus_ms(waited * HOUR_MS));
        hours
            .min_by_key(|hour| self.mg_per_kwh(*hour))
            .unwrap_or(arrival)
    }

    /// Returns when a node starts the task. The policy runs once an hour, because its input changes
    /// no more often.
    fn chosen_hour(&self, arrival: TimeMs, delay_ms: u64) -> TimeMs {
        let mut deferral = Deferral::new(latest_start(arrival, WITHIN_MS_MAX, None), None);
        let mut now = arrival;
        while let Decision::Sleep(..) = deferral.step(now, &self.observe(now, delay_ms)) {
            now = now.plus_ms(HOUR_MS);
        }
        now
    }

    /// Returns what a node knows at `now`, if each reading arrives `delay_ms` after the start of
    /// its hour.
    fn observe(&self, now: TimeMs, delay_ms: u64) -> Observation {
        let known = self.until(TimeMs(now.0.saturating_sub(delay_ms)));
        let live = known
            .last()
            .filter(|last| now.since_ms(last.hour) <= FRESH_MS)
            .map(|last| {
                let oldest =
                    known.partition_point(|reading| last.hour.since_ms(reading.hour) > HISTORY_MS);
                Grid {
                    mg_per_kwh: last.mg_per_kwh,
                    history: known[oldest..].to_vec(),
                    ..Grid::default()
                }
            });
        // A grid without live data has no history, which ends the wait.
        Observation {
            grids: vec![live.unwrap_or_default()],
            ..Observation::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The share of the perfect saving that deferral should achieve on each grid.
    const TARGET_PERCENT: f64 = 70.0;
    /// The grids that miss the target, with the share below which they must not fall.
    const SHORTFALLS: [(&str, f64); 2] = [("US-NW-BPAT", 68.0), ("US-TEX-ERCO", 65.0)];

    mod extended {
        use super::*;

        #[test]
        #[ignore = "is slow: make test-all"]
        fn four_of_six_grids_reach_seventy_percent_of_the_perfect_saving() {
            let times = test_starts().unwrap()..TimeMs(u64::MAX);
            let grids = grids(&[]).unwrap();
            assert_eq!(grids.len(), 6);
            for (zone, hours) in &grids {
                let savings = Trace::new(hours).savings(*zone, "test", &times).unwrap();
                let shortfall = SHORTFALLS.iter().find(|(name, _)| *name == zone.as_str());
                let required = shortfall.map_or(TARGET_PERCENT, |(_, floor)| *floor);
                for percent in [savings.achieved_percent, savings.late_feed_percent] {
                    assert!(
                        (required..=100.0).contains(&savings.share(percent)),
                        "{savings:?}"
                    );
                }
            }
        }
    }
}
