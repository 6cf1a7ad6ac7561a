//! Carbon-aware deferral: deciding whether a task should wait for cleaner power.
//!
//! The forecast assumes that each grid changes as it did a day earlier (a persistence forecast), which captures the
//! daily cycle of solar power and demand. [`Deferral`] decides again every ten minutes, so a wrong forecast costs only
//! the time waited.

mod policy;

use mesh30k_ledger::features::carbon::HourlyIntensity;
use mesh30k_ledger::types::TimeMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::policy::{Decision, Deferral, Observation, SleepReason, StartReason};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// A task waits only if the forecast is more than this far below the current intensity. The threshold is absolute, because
/// tasks that wait for a small gain on a clean grid leave its hosts idle, and later overflow to dirtier grids.
const MIN_GAIN_MG_PER_KWH: u64 = 50_000;

/// What is known about one grid on which a task may run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grid {
    /// The current intensity in mg of CO2e per kWh.
    pub mg_per_kwh: u64,
    /// Hourly intensities of the last day. Empty if the grid has no live data.
    pub history: Vec<HourlyIntensity>,
}

/// A decision to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Wait {
    /// The start of the hour with the lowest forecast.
    pub until: TimeMs,
    /// The lowest current intensity of all grids, in mg of CO2e per kWh.
    pub now_mg_per_kwh: u64,
    /// The forecast for that hour, in mg of CO2e per kWh.
    pub forecast_mg_per_kwh: u64,
}

/// Returns the latest time at which a task can start and still finish within `within_ms` of its submission.
///
/// The task is assumed to run for its timeout. The last quarter of the remaining time is a margin, because deferred tasks
/// all start in the same clean hour and may have to queue. A task without a timeout must also run within that margin.
#[must_use]
pub fn latest_start(submitted: TimeMs, within_ms: u64, timeout_ms: Option<u64>) -> TimeMs {
    let slack_ms = within_ms.saturating_sub(timeout_ms.unwrap_or(0));
    submitted.plus_ms(slack_ms.saturating_sub(slack_ms / 4))
}

/// Returns how long to wait, or `None` to start now. It never waits beyond `latest_start`.
#[must_use]
pub fn decide(now: TimeMs, latest_start: TimeMs, grids: &[Grid]) -> Option<Wait> {
    let now_mg_per_kwh = grids.iter().map(|grid| grid.mg_per_kwh).min()?;
    let forecasts = grids.iter().flat_map(|grid| grid.forecast(now));
    let (forecast_mg_per_kwh, until) = forecasts.filter(|(_, hour)| *hour <= latest_start).min()?;
    let is_worthwhile = now_mg_per_kwh.saturating_sub(forecast_mg_per_kwh) > MIN_GAIN_MG_PER_KWH;
    is_worthwhile.then_some(Wait { until, now_mg_per_kwh, forecast_mg_per_kwh })
}

impl Grid {
    /// Returns whether any hour up to `until` has a forecast.
    #[must_use]
    pub fn has_forecast(&self, now: TimeMs, until: TimeMs) -> bool {
        self.forecast(now).any(|(_, hour)| hour <= until)
    }

    /// Returns the forecast intensity and the start of each coming hour that has a value from the day before.
    fn forecast(&self, now: TimeMs) -> impl Iterator<Item = (u64, TimeMs)> {
        let next_day = self.history.iter().map(|past| (past.mg_per_kwh, past.hour.plus_ms(DAY_MS)));
        // Shift yesterday's curve so that it passes through the current value. Wind changes the level from day to day.
        let same_hour = next_day.clone().find(|(_, hour)| *hour <= now && now.since_ms(*hour) < HOUR_MS);
        let yesterday = same_hour.map_or(self.mg_per_kwh, |(mg_per_kwh, _)| mg_per_kwh);
        let shifted = move |mg_per_kwh: u64| mg_per_kwh.saturating_add(self.mg_per_kwh).saturating_sub(yesterday);
        next_day.filter(move |(_, hour)| *hour > now).map(move |(mg_per_kwh, hour)| (shifted(mg_per_kwh), hour))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a grid at `hour` whose intensity repeats `daily` every day.
    pub(super) fn grid(daily: &[u64; 24], hour: u64) -> Grid {
        let at = |hour: u64| HourlyIntensity { hour: TimeMs(hour * HOUR_MS), mg_per_kwh: daily[(hour % 24) as usize] };
        Grid { mg_per_kwh: at(hour).mg_per_kwh, history: (hour - 24..=hour).map(at).collect() }
    }

    proptest! {
        #[test]
        fn starts_in_time_and_near_the_cleanest_hour_of_a_repeating_day(
            daily in prop::array::uniform24(20_000..800_000_u64),
            submitted in 24..48_u64,
            slack in 0..24_u64,
        ) {
            let latest = TimeMs((submitted + slack) * HOUR_MS);
            let waits = |hour: &u64| decide(TimeMs(hour * HOUR_MS), latest, &[grid(&daily, *hour)]).is_some();
            let started = (submitted..).find(|hour| !waits(hour)).unwrap();
            let cleanest = (submitted..=submitted + slack).map(|hour| daily[(hour % 24) as usize]).min().unwrap();
            prop_assert!(started <= submitted + slack);
            prop_assert!(daily[(started % 24) as usize] <= cleanest + MIN_GAIN_MG_PER_KWH);
        }
    }

    #[test]
    fn latest_start_leaves_a_quarter_of_the_slack() {
        let latest = |timeout_ms| latest_start(TimeMs(1_000), 120, timeout_ms).0;
        assert_eq!([None, Some(40), Some(500)].map(latest), [1_090, 1_060, 1_000]);
    }

    #[test]
    fn starts_at_once_without_live_data_or_with_a_cleaner_grid() {
        let mut daily = [400_000; 24];
        daily[12] = 100_000;
        let now = TimeMs(30 * HOUR_MS);
        let latest = TimeMs(40 * HOUR_MS);
        let solar = grid(&daily, 30);
        let table = |mg_per_kwh| Grid { mg_per_kwh, history: Vec::new() };
        assert_eq!(decide(now, latest, &[solar.clone(), table(300_000)]).unwrap().until, TimeMs(36 * HOUR_MS));
        assert_eq!(decide(now, latest, &[solar, table(50_000)]), None);
        assert_eq!(decide(now, latest, &[table(300_000)]), None);
        assert_eq!(decide(now, latest, &[]), None);
    }
}
