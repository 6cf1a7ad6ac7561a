//! Parser for the event list of GDACS, and the rule that turns its alerts into emergency signals.
//! Sans-IO.
//!
//! GDACS, the Global Disaster Alert and Coordination System, rates each event green, orange or red
//! by its expected humanitarian impact. Orange and red events are emergencies. The format is the
//! GeoJSON of <https://www.gdacs.org/gdacsapi/api/events/geteventlist/SEARCH>, which lists the 100
//! matching events that ended last.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::operation::SignalEmergency;
use mesh30k_ledger::types::{Disaster, Region, TimeMs};
use serde::Deserialize;
use serde_json::Value;

use super::error::{FeedError, not_future, parse_json, short};
use super::instant::parse_instant;

/// An emergency ends 72 hours after its event was last observed. This is not a setting, because all
/// oracles must agree on it.
const EMERGENCY_MS: u64 = 72 * 3_600_000;
/// An event's time may be revised by seconds. A signal is not sent again for so small a change.
const REVISION_MS: u64 = 30_000;
/// Maximum number of events in a document: ten pages of GDACS.
const MAX_EVENTS: usize = 1_000;

/// An orange or red alert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DisasterAlert {
    pub kind: Disaster,
    /// The end of the emergency: 72 hours after the event was last observed.
    pub until: TimeMs,
    /// The feed's name for the event, such as `Flood in Nepal`.
    pub name: String,
    /// The affected countries. It is empty for some events at sea.
    pub countries: BTreeSet<Region>,
}

#[derive(Deserialize)]
struct Collection {
    features: Vec<Value>,
}

#[derive(Deserialize)]
struct Feature {
    properties: Event,
}

#[derive(Deserialize)]
struct Event {
    eventtype: String,
    /// The level of the whole event, not that of its latest episode.
    alertlevel: String,
    name: String,
    /// The end of the event so far. For a flood, it can be a forecast.
    todate: String,
    datemodified: String,
    affectedcountries: Option<Vec<Country>>,
}

#[derive(Deserialize)]
struct Country {
    iso2: Option<String>,
}

impl Event {
    /// Returns the kind of emergency, or `None` if the event is not one.
    fn kind(&self) -> Option<Disaster> {
        let is_severe = ["orange", "red"]
            .iter()
            .any(|level| self.alertlevel.eq_ignore_ascii_case(level));
        let kind = match self.eventtype.as_str() {
            "EQ" => Disaster::Earthquake,
            "FL" => Disaster::Flood,
            "TC" => Disaster::Storm,
            "WF" => Disaster::Fire,
            "VO" => Disaster::Other,
            // Droughts are left to the oracles' judgement. An alert can cover a continent for a
            // year.
            _ => return None,
        };
        is_severe.then_some(kind)
    }

    fn into_alert(self, kind: Disaster, now: TimeMs) -> Result<DisasterAlert, FeedError> {
        let observed_at = parse_date(&self.todate)?.min(parse_date(&self.datemodified)?);
        let until = not_future(observed_at, now)?.plus_ms(EMERGENCY_MS);
        let codes = self
            .affectedcountries
            .into_iter()
            .flatten()
            .filter_map(|country| country.iso2);
        let countries = codes.filter_map(|code| code.parse().ok()).collect();
        Ok(DisasterAlert {
            kind,
            until,
            name: short(&self.name),
            countries,
        })
    }
}

/// Parses a GDACS date, which is in UTC and has no offset.
fn parse_date(text: &str) -> Result<TimeMs, FeedError> {
    let date = parse_instant(&format!("{}Z", text.trim_end_matches('Z')));
    date.ok_or_else(|| FeedError::Format(format!("{:?} is not a date", short(text))))
}

/// Returns the alert of one event, or `None` if the event is not an emergency.
fn read_event(feature: &Value, now: TimeMs) -> Result<Option<DisasterAlert>, FeedError> {
    let Feature { properties: event } = Feature::deserialize(feature)
        .map_err(|error| FeedError::Format(short(&error.to_string())))?;
    event
        .kind()
        .map(|kind| event.into_alert(kind, now))
        .transpose()
}

/// Parses an event list, and returns the alerts whose emergencies have not ended.
///
/// An event stays in the list for months, so a faulty one is skipped with a warning. It is an error
/// if all are faulty.
pub(crate) fn read_alerts(bytes: &[u8], now: TimeMs) -> Result<Vec<DisasterAlert>, FeedError> {
    // GDACS answers with HTTP status 204 and no body if no event matches.
    if bytes.is_empty() {
        return Ok(Vec::new());
    }

    let Collection { features } = parse_json(bytes)?;
    if features.len() > MAX_EVENTS {
        return Err(FeedError::Format(format!(
            "it has {} events, and the limit is {MAX_EVENTS}",
            features.len()
        )));
    }

    let mut alerts = Vec::new();
    let mut errors = Vec::new();
    for feature in &features {
        match read_event(feature, now) {
            Ok(alert) => alerts.extend(alert),
            Err(error) => errors.push(error),
        }
    }

    let count = errors.len();
    match errors.pop() {
        Some(error) if count == features.len() => return Err(error),
        Some(error) => tracing::warn!(count, %error, "skipping faulty events of the disaster feed"),
        None => {}
    }

    alerts.retain(|alert| now < alert.until);
    Ok(alerts)
}

/// Returns the signals that an oracle must send. `own` has the end times of the signals that it
/// already has on the ledger.
///
/// The result is empty once the ledger has all of them, so polls and restarts send no duplicates. A
/// signal is never shortened or withdrawn: a manual signal stays, and the signal for a downgraded
/// event simply expires.
pub fn signals(
    now: TimeMs,
    alerts: &[DisasterAlert],
    own: &BTreeMap<(Region, Disaster), TimeMs>,
) -> Vec<SignalEmergency> {
    let mut ends: BTreeMap<(Region, Disaster), TimeMs> = BTreeMap::new();
    for alert in alerts.iter().filter(|alert| now < alert.until) {
        for &region in &alert.countries {
            let end = ends.entry((region, alert.kind)).or_insert(alert.until);
            *end = alert.until.max(*end);
        }
    }
    ends.retain(|subject, until| {
        own.get(subject)
            .is_none_or(|sent| until.since_ms(*sent) > REVISION_MS)
    });
    ends.into_iter()
        .map(|((region, kind), until)| SignalEmergency {
            region,
            kind,
            until: Some(until),
        })
        .collect()
}
