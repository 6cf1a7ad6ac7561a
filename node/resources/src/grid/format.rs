//! Parser for the Electricity Maps `history`, `latest`, `past-range` and `forecast` responses.

use std::collections::BTreeMap;

use mesh30k_api::feeds::Reading;
use mesh30k_ledger::features::carbon::{HISTORY_MS, HourlyIntensity};
use mesh30k_ledger::operation::MAX_INTENSITY_MG_PER_KWH;
use mesh30k_ledger::types::{TimeMs, Zone};
use serde::Deserialize;

use super::error::{FeedError, MIN_INTENSITY_MG_PER_KWH, not_future, parse_json, short};
use super::instant::parse_instant;

const HOUR_MS: u64 = 3_600_000;
/// The longest forecast that Electricity Maps offers.
const FORECAST_MS: u64 = 72 * HOUR_MS;

/// A zone's latest reading, and the hours before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Intensities {
    pub(crate) latest: Reading,
    /// The last value of each hour that has one, oldest first.
    pub(crate) history: Vec<HourlyIntensity>,
}

impl Intensities {
    /// Merges this history with the hours in `stored`, because one document covers only a day.
    /// Afterwards both hold the last [`HISTORY_MS`].
    pub(crate) fn accumulate(&mut self, stored: &mut BTreeMap<TimeMs, HourlyIntensity>) {
        stored.extend(self.history.iter().map(|past| (past.hour, *past)));
        let newest = self.history.last().map_or(self.latest.at, |last| last.hour);
        stored.retain(|hour, _| newest.since_ms(*hour) <= HISTORY_MS);
        self.history = stored.range(..=newest).map(|(_, past)| *past).collect();
    }
}

/// A `latest` response is one entry. The other responses nest their entries in `history` or
/// `forecast`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    zone: Option<String>,
    #[serde(alias = "data")]
    history: Option<Vec<Self>>,
    forecast: Option<Vec<Self>>,
    carbon_intensity: Option<f64>,
    datetime: Option<String>,
    is_estimated: Option<bool>,
}

/// Parses a document for `zone`. The latest value must be plausible. Null values and earlier
/// implausible ones leave gaps in the history, so that one bad hour does not disable the feed for a
/// day.
pub(crate) fn read_intensities(
    bytes: &[u8],
    zone: Zone,
    now: TimeMs,
) -> Result<Intensities, FeedError> {
    let mut document: Entry = parse_json(bytes)?;
    check_zone(
        document.zone.as_deref().ok_or_else(|| missing("zone"))?,
        zone,
    )?;

    let values = values(
        document.history.take().unwrap_or_else(|| vec![document]),
        zone,
    )?;
    let (&at, &(grams, is_estimated)) = values.last_key_value().ok_or(FeedError::NoValue)?;

    let latest = Reading {
        at: not_future(at, now)?,
        mg_per_kwh: milligrams(grams)?,
        is_estimated,
    };
    let history = hourly(values.range(TimeMs(at.0.saturating_sub(24 * HOUR_MS))..));
    Ok(Intensities { latest, history })
}

/// Parses a forecast for `zone`. Returns the plausible values from the hour of `now` on, oldest
/// first.
pub(crate) fn read_forecast(
    bytes: &[u8],
    zone: Zone,
    now: TimeMs,
) -> Result<Vec<HourlyIntensity>, FeedError> {
    let document: Entry = parse_json(bytes)?;
    check_zone(
        document.zone.as_deref().ok_or_else(|| missing("zone"))?,
        zone,
    )?;
    let values = values(document.forecast.ok_or_else(|| missing("forecast"))?, zone)?;
    let forecast = hourly(values.range(start_of_hour(now)..=now.plus_ms(FORECAST_MS)));
    if forecast.is_empty() {
        Err(FeedError::NoValue)
    } else {
        Ok(forecast)
    }
}

/// An intensity in g/kWh, and whether it is an estimate.
type Value = (f64, bool);

/// Returns the entries that have a value, by their time.
fn values(entries: Vec<Entry>, zone: Zone) -> Result<BTreeMap<TimeMs, Value>, FeedError> {
    let mut values = BTreeMap::new();
    for entry in entries {
        if let Some(found) = &entry.zone {
            check_zone(found, zone)?;
        }
        let at = entry
            .datetime
            .as_deref()
            .and_then(parse_instant)
            .ok_or_else(|| missing("datetime"))?;
        if let Some(grams) = entry.carbon_intensity {
            values.insert(at, (grams, entry.is_estimated.unwrap_or(false)));
        }
    }
    Ok(values)
}

/// Returns the last plausible value of each hour.
fn hourly<'a>(values: impl Iterator<Item = (&'a TimeMs, &'a Value)>) -> Vec<HourlyIntensity> {
    let mut hours = BTreeMap::new();
    for (at, (grams, _)) in values {
        match milligrams(*grams) {
            Ok(mg_per_kwh) => {
                hours.insert(start_of_hour(*at), mg_per_kwh);
            }
            Err(error) => tracing::debug!(%at, %error, "skipped an implausible intensity"),
        }
    }
    hours
        .into_iter()
        .map(|(hour, mg_per_kwh)| HourlyIntensity { hour, mg_per_kwh })
        .collect()
}

const fn start_of_hour(time: TimeMs) -> TimeMs {
    TimeMs(time.0 - time.0 % HOUR_MS)
}

fn check_zone(found: &str, expected: Zone) -> Result<(), FeedError> {
    if found == expected.as_str() {
        Ok(())
    } else {
        Err(FeedError::WrongZone {
            found: short(found),
            expected,
        })
    }
}

fn missing(field: &str) -> FeedError {
    FeedError::Format(format!("`{field}` is missing or invalid"))
}

fn milligrams(grams: f64) -> Result<u64, FeedError> {
    // The cast saturates.
    let mg_per_kwh = (grams * 1_000.0).round() as u64;
    let is_plausible =
        MIN_INTENSITY_MG_PER_KWH < mg_per_kwh && mg_per_kwh <= MAX_INTENSITY_MG_PER_KWH;
    if is_plausible {
        Ok(mg_per_kwh)
    } else {
        Err(FeedError::Implausible(format!("{grams:?}")))
    }
}
