//! Carbon-aware deferral: deciding whether a task should wait for cleaner power.
//!
//! A task waits if the forecast of a [`Grid`] promises a gain over starting now. [`Deferral`]
//! decides again every ten minutes, so each new reading corrects the plan.

mod grid;
mod policy;

use std::fmt;

use mesh30k_ledger::types::TimeMs;

pub use self::grid::Grid;
use self::grid::hour_number;
pub use self::policy::{Decision, Deferral, Observation, SleepReason, StartReason};

const HOUR_MS: u64 = 3_600_000;
const PPM: u64 = 1_000_000;
/// The longest wait: the range of the forecast.
const WAIT_HOURS_MAX: u64 = 24;
/// A longer run is compared by its first week.
const RUN_HOURS_MAX: u64 = 7 * 24;
/// A task begins to wait only if it expects to save more than this share of its emissions.
const BEGIN_GAIN_PPM: u64 = 20_000;
/// A task that is already waiting continues while it expects to save more than this share. With the
/// higher threshold, it would always start before the cleanest hour.
const CONTINUE_GAIN_PPM: u64 = 1_000;
/// Tasks that wait leave the cleanest hosts idle, and later overflow to dirtier grids. A gain must
/// therefore also exceed the difference between the grids, up to this value.
const OVERFLOW_MG_PER_KWH_MAX: u64 = 50_000;

/// What a decision needs to know about the task.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// See [`latest_start`].
    pub latest_start: TimeMs,
    /// The task is assumed to run for its timeout, or for an hour if it has none.
    pub timeout_ms: Option<u64>,
    /// True once the task has begun to wait.
    pub has_waited: bool,
}

/// A decision to wait. Intensities are forecast means over the task's run on the cleanest grid, in
/// mg of CO2e per kWh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    /// The start of the best hour in which to start.
    pub until: TimeMs,
    /// The intensity if the task starts now.
    pub now_mg_per_kwh: u64,
    /// The intensity if it starts at `until`.
    pub forecast_mg_per_kwh: u64,
}

impl Wait {
    /// Returns the expected saving, in millionths of the emissions of starting now.
    fn gain_ppm(&self) -> u64 {
        let gain_mg_per_kwh = self.now_mg_per_kwh.saturating_sub(self.forecast_mg_per_kwh);
        gain_mg_per_kwh
            .saturating_mul(PPM)
            .checked_div(self.now_mg_per_kwh)
            .unwrap_or(0)
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent = self.gain_ppm() as f64 / 10_000.0;
        let now_g = self.now_mg_per_kwh / 1_000;
        let forecast_g = self.forecast_mg_per_kwh / 1_000;
        write!(
            formatter,
            "waiting for cleaner power, to save an expected {percent:.1} %: {now_g} g/kWh now, \
             {forecast_g} g/kWh forecast for {}",
            self.until
        )
    }
}

/// Returns the latest time at which a task can start and still finish within `within_ms` of its
/// submission.
///
/// The task is assumed to run for its timeout. The second half of the remaining time is a margin,
/// because deferred tasks all start in the same clean hour and may have to queue. A task without a
/// timeout must also run within that margin.
pub fn latest_start(submitted: TimeMs, within_ms: u64, timeout_ms: Option<u64>) -> TimeMs {
    let slack_ms = within_ms.saturating_sub(timeout_ms.unwrap_or(0));
    submitted.plus_ms(slack_ms / 2)
}

/// Returns how long to wait, or `None` to start now. It never waits beyond the latest start.
pub fn decide(now: TimeMs, terms: Terms, grids: &[Grid]) -> Option<Wait> {
    let this_hour = hour_number(now);
    let wait_hours = hour_number(terms.latest_start)
        .saturating_sub(this_hour)
        .min(WAIT_HOURS_MAX);
    let run_hours = terms
        .timeout_ms
        .map_or(1, |ms| ms.div_ceil(HOUR_MS))
        .clamp(1, RUN_HOURS_MAX);

    // Compare a run on the cleanest grid now with the cleanest run that starts in a later hour.
    let means: Vec<Vec<u64>> = grids
        .iter()
        .map(|grid| run_means(grid, now, wait_hours, run_hours))
        .collect();
    let now_mg_per_kwh = *means.iter().filter_map(|means| means.first()).min()?;
    let later = means
        .iter()
        .flat_map(|means| means.iter().copied().zip(this_hour..=u64::MAX).skip(1));
    let (forecast_mg_per_kwh, hour) = later.min()?;
    let wait = Wait {
        until: TimeMs(hour.saturating_mul(HOUR_MS)),
        now_mg_per_kwh,
        forecast_mg_per_kwh,
    };

    let trivial_ppm = if terms.has_waited {
        CONTINUE_GAIN_PPM
    } else {
        BEGIN_GAIN_PPM
    };

    let dirtiest_mg_per_kwh = *means.iter().filter_map(|means| means.first()).max()?;
    let overflow_mg_per_kwh = dirtiest_mg_per_kwh
        .saturating_sub(now_mg_per_kwh)
        .min(OVERFLOW_MG_PER_KWH_MAX);
    let outweighs_overflow =
        now_mg_per_kwh.saturating_sub(forecast_mg_per_kwh) > overflow_mg_per_kwh;
    (wait.gain_ppm() > trivial_ppm && outweighs_overflow).then_some(wait)
}

/// Returns the mean intensity in mg/kWh of a run that starts in this hour, and in each of the next
/// `wait_hours`. An hour without a forecast has the latest reading. `run_hours` must be positive.
fn run_means(grid: &Grid, now: TimeMs, wait_hours: u64, run_hours: u64) -> Vec<u64> {
    let forecast = grid
        .forecast(now)
        .take(wait_hours.saturating_add(run_hours) as usize);
    let hourly: Vec<u64> = forecast
        .map(|mg_per_kwh| mg_per_kwh.unwrap_or(grid.mg_per_kwh))
        .collect();
    let mean = |run: &[u64]| {
        run.iter()
            .copied()
            .fold(0, u64::saturating_add)
            .checked_div(run_hours)
    };
    hourly
        .windows(run_hours as usize)
        .filter_map(mean)
        .collect()
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::features::carbon::HourlyIntensity;
    use proptest::prelude::*;

    use super::*;

    /// Returns a grid at `hour` whose intensity repeats `daily` every day.
    pub(super) fn grid(daily: &[u64; 24], hour: u64) -> Grid {
        let at = |hour: u64| HourlyIntensity {
            hour: TimeMs(hour * HOUR_MS),
            mg_per_kwh: daily[(hour % 24) as usize],
        };
        Grid {
            mg_per_kwh: at(hour).mg_per_kwh,
            history: (hour - 24..=hour).map(at).collect(),
            ..Grid::default()
        }
    }

    /// Returns the terms of a new task that must start by `hour`.
    fn start_by(hour: u64) -> Terms {
        Terms {
            latest_start: TimeMs(hour * HOUR_MS),
            timeout_ms: None,
            has_waited: false,
        }
    }

    /// Returns a day at 400 g/kWh, except for the hour after noon.
    fn noon_at(mg_per_kwh: u64) -> [u64; 24] {
        let mut daily = [400_000; 24];
        daily[12] = mg_per_kwh;
        daily
    }

    /// Decides at 06:00 on the second day. Returns the hour until which the task waits.
    fn planned_hour(terms: Terms, grid: Grid) -> Option<u64> {
        decide(TimeMs(30 * HOUR_MS), terms, &[grid]).map(|wait| wait.until.0 / HOUR_MS)
    }

    proptest! {
        #[test]
        fn starts_in_time_and_near_the_cleanest_hour_of_a_repeating_day(
            daily in prop::array::uniform24(20_000..800_000_u64),
            submitted in 24..48_u64,
            slack in 0..24_u64,
        ) {
            let terms = start_by(submitted + slack);
            let waits = |hour: &u64| decide(TimeMs(hour * HOUR_MS), terms, &[grid(&daily, *hour)]).is_some();
            let started = (submitted..).find(|hour| !waits(hour)).unwrap();
            let cleanest = (submitted..=submitted + slack).map(|hour| daily[(hour % 24) as usize]).min().unwrap();
            prop_assert!(started <= submitted + slack);
            prop_assert!(daily[(started % 24) as usize] * 979 <= cleanest * 1_000);
        }
    }

    #[test]
    fn latest_start_leaves_half_of_the_slack() {
        let latest = |timeout_ms| latest_start(TimeMs(1_000), 120, timeout_ms).0;
        assert_eq!(
            [None, Some(40), Some(500)].map(latest),
            [1_060, 1_040, 1_000]
        );
    }

    #[test]
    fn starts_at_once_without_live_data_or_with_a_cleaner_grid() {
        let now = TimeMs(30 * HOUR_MS);
        let terms = start_by(40);
        let solar = grid(&noon_at(100_000), 30);
        let table = |mg_per_kwh| Grid {
            mg_per_kwh,
            ..Grid::default()
        };
        assert_eq!(
            decide(now, terms, &[solar.clone(), table(300_000)])
                .unwrap()
                .until,
            TimeMs(36 * HOUR_MS)
        );
        assert_eq!(decide(now, terms, &[solar, table(50_000)]), None);
        assert_eq!(decide(now, terms, &[table(300_000)]), None);
        assert_eq!(decide(now, terms, &[]), None);
    }

    #[test]
    fn trivial_gain_does_not_begin_a_wait() {
        assert_eq!(
            planned_hour(start_by(40), grid(&noon_at(396_000), 30)),
            None
        );
        assert_eq!(
            planned_hour(start_by(40), grid(&noon_at(388_000), 30)),
            Some(36)
        );
        assert_eq!(
            planned_hour(
                Terms {
                    has_waited: true,
                    ..start_by(40)
                },
                grid(&noon_at(396_000), 30)
            ),
            Some(36)
        );
    }

    #[test]
    fn small_gain_is_not_worth_an_overflow_to_a_dirtier_grid() {
        let waits_beside = |mg_per_kwh| {
            let grids = [
                grid(&noon_at(370_000), 30),
                Grid {
                    mg_per_kwh,
                    ..Grid::default()
                },
            ];
            decide(TimeMs(30 * HOUR_MS), start_by(40), &grids).is_some()
        };
        assert!(waits_beside(400_000));
        assert!(!waits_beside(600_000));
    }

    #[test]
    fn expected_saving_covers_the_whole_run() {
        let reason = |run_hours: u64| {
            let terms = Terms {
                timeout_ms: Some(run_hours * HOUR_MS),
                ..start_by(40)
            };
            decide(TimeMs(30 * HOUR_MS), terms, &[grid(&noon_at(100_000), 30)])
                .map(|wait| wait.to_string())
        };
        assert!(
            reason(1)
                .unwrap()
                .contains("expected 75.0 %: 400 g/kWh now, 100 g/kWh forecast")
        );
        assert!(
            reason(2)
                .unwrap()
                .contains("expected 37.5 %: 400 g/kWh now, 250 g/kWh forecast")
        );
        assert_eq!(reason(24), None);
    }

    #[test]
    fn provider_forecast_replaces_our_own() {
        let at = |hour: u64, mg_per_kwh| HourlyIntensity {
            hour: TimeMs(hour * HOUR_MS),
            mg_per_kwh,
        };
        let solar = grid(&noon_at(100_000), 30);
        let cloudy = Grid {
            provider_forecast: vec![at(33, 300_000), at(36, 400_000)],
            ..solar
        };
        assert_eq!(planned_hour(start_by(40), cloudy), Some(33));
    }

    #[test]
    fn late_reading_does_not_hide_the_clean_hour() {
        let mut daily = noon_at(100_000);
        daily[13] = 200_000;
        assert_eq!(
            decide(TimeMs(36 * HOUR_MS), start_by(40), &[grid(&daily, 35)]),
            None
        );
    }
}
