//! Parser for the USGS GeoJSON summary feeds, and the rule that turns earthquakes into emergency signals. Sans-IO.
//!
//! The rule uses the alert level of PAGER, the USGS estimate of deaths and losses. The magnitude alone says little about
//! harm. Orange means at least 100 deaths or 100 million US dollars, and red means ten times as much.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::operation::SignalEmergency;
use mesh30k_ledger::types::{Disaster, Region, TimeMs};
use serde::Deserialize;

use super::error::{FeedError, not_future, parse_json, short};
use super::places::countries;

/// An emergency ends 72 hours after its earthquake. This is not a setting, because all oracles must agree on it.
pub const EMERGENCY_MS: u64 = 72 * 3_600_000;
/// USGS revises an event's time by seconds. Times that differ by at most this much belong to the same event.
const REVISION_MS: u64 = 30_000;

/// An earthquake of the last [`EMERGENCY_MS`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Earthquake {
    /// The event's time plus [`EMERGENCY_MS`].
    pub until: TimeMs,
    /// Whether its PAGER alert is orange or red.
    pub is_severe: bool,
    /// The feed's description of the location.
    pub place: String,
    /// The countries that `place` names: none if it is unknown, and two in a border region.
    pub countries: Vec<Region>,
}

impl Earthquake {
    pub(crate) fn is_emergency(&self, now: TimeMs) -> bool {
        self.is_severe && now < self.until
    }
}

#[derive(Deserialize)]
struct Collection {
    metadata: Metadata,
    features: Vec<Feature>,
}

#[derive(Deserialize)]
struct Metadata {
    generated: TimeMs,
}

#[derive(Deserialize)]
struct Feature {
    properties: Properties,
    geometry: Option<Geometry>,
}

#[derive(Deserialize)]
struct Properties {
    r#type: Option<String>,
    time: Option<i64>,
    alert: Option<String>,
    place: Option<String>,
}

#[derive(Deserialize)]
struct Geometry {
    /// Longitude, latitude and depth.
    coordinates: Vec<Option<f64>>,
}

/// Parses a feed. Returns the time at which it was generated, and its earthquakes. Skips old events, future events and
/// other types of event, such as quarry blasts.
pub(crate) fn read_earthquakes(bytes: &[u8], now: TimeMs) -> Result<(TimeMs, Vec<Earthquake>), FeedError> {
    let Collection { metadata, features } = parse_json(bytes)?;
    let earthquake = |Feature { properties, geometry }| {
        let time = not_future(TimeMs(properties.time?.try_into().ok()?), now).ok()?;
        let until = time.plus_ms(EMERGENCY_MS);
        let place = properties.place.unwrap_or_default();
        (now < until && properties.r#type? == "earthquake").then(|| Earthquake {
            until,
            is_severe: matches!(properties.alert.as_deref(), Some("orange" | "red")),
            countries: countries(&place, geometry.and_then(|point| *point.coordinates.first()?)),
            place: short(&place),
        })
    };
    Ok((not_future(metadata.generated, now)?, features.into_iter().filter_map(earthquake).collect()))
}

/// Returns the signals that an oracle must send, given the ends of its `own` earthquake signals on the ledger.
///
/// The result is empty once the ledger has them, so polls and restarts repeat nothing. A signal is shortened or
/// withdrawn only if its end identifies an event that no longer supports it. A manual signal therefore stays.
#[must_use]
pub fn signals(now: TimeMs, events: &[Earthquake], own: &BTreeMap<Region, TimeMs>) -> Vec<SignalEmergency> {
    let is_same = |one: TimeMs, other: TimeMs| one.0.abs_diff(other.0) <= REVISION_MS;
    let emergencies = || events.iter().filter(|event| event.is_emergency(now));
    let regions: BTreeSet<&Region> = emergencies().flat_map(|event| &event.countries).chain(own.keys()).collect();
    let signal = |&region: &Region| {
        let until = emergencies().filter(|event| event.countries.contains(&region)).map(|event| event.until).max();
        let is_needed = match own.get(&region).copied().filter(|sent| now < *sent) {
            None => until.is_some(),
            Some(sent) if until.is_some_and(|until| is_same(until, sent)) => false,
            Some(sent) => {
                // The event was either downgraded, or relocated to another country.
                let is_revised = |event: &Earthquake| {
                    let is_here = event.countries.contains(&region);
                    if event.is_severe { !is_here && !event.countries.is_empty() } else { is_here }
                };
                until > Some(sent) || events.iter().any(|event| is_same(event.until, sent) && is_revised(event))
            }
        };
        is_needed.then_some(SignalEmergency { region, kind: Disaster::Earthquake, until })
    };
    regions.into_iter().filter_map(signal).collect()
}
