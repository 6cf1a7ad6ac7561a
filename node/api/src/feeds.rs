//! `/v1/carbon/intensity` and `/v1/carbon/emergencies`: what the oracles report, and the state of
//! this node's feeds.

use std::collections::BTreeMap;

use mesh30k_ledger::features::carbon::{HourlyIntensity, IntensitySource};
use mesh30k_ledger::types::{AccountId, Disaster, Region, TimeMs, Zone};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /v1/carbon/intensity`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct IntensityAnswer {
    /// Block time at which the values apply.
    pub time: TimeMs,
    /// The intensity that the ledger applies to each zone, sorted by zone.
    pub zones: Vec<ZoneIntensity>,
    /// Zones that have at least one node.
    pub hosts: Vec<Zone>,
    /// Source of the table of annual averages.
    pub table_source: String,
    /// This node's live intensity feeds.
    pub feeds: Vec<IntensityFeed>,
}

/// The ledger's carbon intensity of one zone. All intensities are in milligrams of CO2e per
/// kilowatt-hour.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ZoneIntensity {
    pub zone: Zone,
    pub mg_per_kwh: u64,
    pub source: IntensitySource,
    /// The value that applies without live reports.
    pub table_mg_per_kwh: u64,
    /// The oracles' fresh reports on this zone, in ascending order.
    pub reports_mg_per_kwh: Vec<u64>,
    /// Time of the last median of this zone's reports, which may be stale. Absent if there has been
    /// none.
    pub updated_at: Option<TimeMs>,
    /// The median of each hour in the 24 hours up to `updated_at`, oldest first.
    pub history: Vec<HourlyIntensity>,
}

/// The state of one of a node's live intensity feeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IntensityFeed {
    pub zone: Zone,
    /// File path or URL, without credentials and query.
    pub source: String,
    /// The latest reading. Absent if it is not fresh; the ledger's value then applies.
    pub reading: Option<Reading>,
    /// Why the last poll failed, or why there is no reading. Absent if the feed works.
    pub error: Option<String>,
    /// Number of failed polls since the node started.
    pub failures: u64,
}

/// A carbon intensity from a feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Reading {
    /// Milligrams of CO2e per kilowatt-hour.
    pub mg_per_kwh: u64,
    /// Start of the interval that the value describes.
    pub at: TimeMs,
    /// True if the provider estimated the value, false if it comes from measured generation.
    pub is_estimated: bool,
}

/// One row of `GET /v1/carbon/emergencies`: one kind of emergency in one country.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EmergencyRow {
    pub region: Region,
    pub kind: Disaster,
    /// End of the emergency. Absent if it has too few signals.
    pub until: Option<TimeMs>,
    /// Maps each oracle with an unexpired signal to the end that it signalled.
    pub signals: BTreeMap<AccountId, TimeMs>,
    /// Number of signals that an emergency needs.
    pub needed: u64,
}

/// Query parameters of `GET /v1/carbon/intensity`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ZoneFilter {
    pub zone: Option<Zone>,
}
