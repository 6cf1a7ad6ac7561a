//! Forecast of a grid's carbon intensity: a daily profile plus an exponentially decaying anomaly.
//!
//! The profile is the mean of each hour of the day, and captures the cycle of solar power and
//! demand. The anomaly is the latest reading's difference from the profile, and captures the
//! weather. The constants were chosen on six US grids from January to April 2022.
//! `make bench ARGS=deferral` evaluates them on the following months.

use std::iter::successors;

use mesh30k_ledger::features::carbon::HourlyIntensity;
use mesh30k_ledger::types::TimeMs;

use super::{HOUR_MS, PPM};

/// In the profile, the last day counts as much as this many earlier days.
const LAST_DAY_WEIGHT: u64 = 3;
/// The share of the anomaly that remains after an hour. Its half-life is 17 hours.
const ANOMALY_KEPT_PPM: u64 = 960_000;

/// What is known about one grid on which a task may run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grid {
    /// The latest intensity in mg of CO2e per kWh.
    pub mg_per_kwh: u64,
    /// Hourly intensities up to the latest one, oldest first. Empty if the grid has no live data.
    pub history: Vec<HourlyIntensity>,
    /// The data provider's forecast. It replaces our own for the hours that it covers.
    pub provider_forecast: Vec<HourlyIntensity>,
}

impl Grid {
    /// Returns whether any coming hour that starts by `until` has a forecast.
    pub(super) fn has_forecast(&self, now: TimeMs, until: TimeMs) -> bool {
        let hours = hour_number(until).saturating_sub(hour_number(now));
        self.forecast(now)
            .zip(0..=hours)
            .skip(1)
            .any(|(mg_per_kwh, _)| mg_per_kwh.is_some())
    }

    /// Returns the intensity in mg/kWh of the hour of `now` and of all later hours, without end. An
    /// hour has none if the provider does not cover it, and the history lacks its time of day.
    pub(super) fn forecast(&self, now: TimeMs) -> impl Iterator<Item = Option<u64>> {
        let this_hour = hour_number(now);
        // Feeds lag, so the current hour may need a forecast too.
        let read_hour = self
            .history
            .last()
            .map_or(this_hour, |last| hour_number(last.hour).min(this_hour));

        let profile = self.profile(read_hour);
        let usual = move |hour: u64| profile.get(hour_of_day(hour)).copied().flatten();
        let usual_at_reading = usual(read_hour).unwrap_or(self.mg_per_kwh);
        let kept_ppm = successors(Some(PPM), |ppm| Some(share(*ppm, ANOMALY_KEPT_PPM)));
        let hours = (read_hour..=u64::MAX)
            .zip(kept_ppm)
            .skip_while(move |(hour, _)| *hour < this_hour);

        hours.map(move |(hour, kept_ppm)| {
            if hour == read_hour {
                return Some(self.mg_per_kwh);
            }
            if let Some(provided) = self
                .provider_forecast
                .iter()
                .find(|it| hour_number(it.hour) == hour)
            {
                return Some(provided.mg_per_kwh);
            }

            // Add what is left of the anomaly, which is the last reading minus its usual value.
            let raised = usual(hour)?.saturating_add(share(self.mg_per_kwh, kept_ppm));
            Some(raised.saturating_sub(share(usual_at_reading, kept_ppm)))
        })
    }

    /// Returns the weighted mean in mg/kWh of each hour of the day (UTC), from the readings before
    /// `read_hour`.
    fn profile(&self, read_hour: u64) -> [Option<u64>; 24] {
        let mut totals = [(0_u64, 0_u64); 24];
        for past in &self.history {
            let hour = hour_number(past.hour);
            let weight = match read_hour.saturating_sub(hour) {
                0 => continue,
                1..=24 => LAST_DAY_WEIGHT,
                _ => 1,
            };
            if let Some((sum, weights)) = totals.get_mut(hour_of_day(hour)) {
                *sum = sum.saturating_add(past.mg_per_kwh.saturating_mul(weight));
                *weights = weights.saturating_add(weight);
            }
        }
        totals.map(|(sum, weights)| sum.checked_div(weights))
    }
}

/// Returns the number of whole hours since 1970.
pub(super) const fn hour_number(time: TimeMs) -> u64 {
    time.0 / HOUR_MS
}

const fn hour_of_day(hour: u64) -> usize {
    (hour % 24) as usize
}

const fn share(value: u64, ppm: u64) -> u64 {
    value.saturating_mul(ppm) / PPM
}
