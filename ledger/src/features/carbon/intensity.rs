//! The carbon intensity of a grid zone: the oracles' reports, and the choice between them and the
//! tables.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::codec::encode;
use crate::records::Regions;
use crate::state::StateError;
use crate::state::keyspace::key;
use crate::types::{AccountId, TimeMs, Zone};

/// Time for which an oracle's report, and the median of the reports, stay valid: three hours.
pub const FRESH_MS: u64 = 3 * 3_600_000;
/// Time for which a zone's hourly intensities are kept: two weeks. Nodes forecast the next day from
/// them.
pub const HISTORY_MS: u64 = 14 * 24 * 3_600_000;

/// The oracles' reports on one zone.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct IntensityRecord {
    /// Each oracle's latest report.
    pub reports: BTreeMap<AccountId, OracleReport>,
    /// The last median of each hour that had one, oldest first. It covers [`HISTORY_MS`] up to
    /// `updated_at`.
    pub history: Vec<HourlyIntensity>,
    /// Time of the last median, or `None` if too few oracles have ever reported.
    pub updated_at: Option<TimeMs>,
}

/// One oracle's intensity report.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct OracleReport {
    /// Milligrams of CO2e per kilowatt-hour.
    pub mg_per_kwh: u64,
    pub at: TimeMs,
}

/// A zone's intensity in one hour.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct HourlyIntensity {
    /// Start of the hour.
    pub hour: TimeMs,
    /// Milligrams of CO2e per kilowatt-hour.
    pub mg_per_kwh: u64,
}

/// Where an intensity comes from.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum IntensitySource {
    /// The median of the oracles' live reports on the zone, or on its country.
    Oracles,
    /// The host's own live reading. Only a private mesh uses it.
    Host,
    /// The country's annual average from the ledger's table.
    AnnualAverage,
    /// The mean of all countries, because the table has no entry for this one.
    Fallback,
}

/// The carbon intensity that applies to a zone.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Intensity {
    /// Milligrams of CO2e per kilowatt-hour.
    pub mg_per_kwh: u64,
    pub source: IntensitySource,
}

impl IntensityRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"ci";

    pub(crate) fn key(zone: Zone) -> Vec<u8> {
        key(Self::PREFIX, &[&encode(&zone)])
    }

    /// Returns the last median in mg/kWh, unless it is stale.
    pub fn fresh_mg_per_kwh(&self, now: TimeMs) -> Option<u64> {
        self.updated_at.filter(|at| now.since_ms(*at) <= FRESH_MS)?;
        self.history.last().map(|last| last.mg_per_kwh)
    }
}

impl Intensity {
    /// Returns the first of these that exists: a fresh median for the zone, a fresh median for its
    /// country, the country's annual average, and the mean of all countries. `reports` reads a
    /// zone's record.
    pub(crate) fn select(
        zone: Zone,
        regions: &Regions,
        now: TimeMs,
        reports: impl Fn(&[u8]) -> Result<Option<IntensityRecord>, StateError>,
    ) -> Result<Self, StateError> {
        let country = Zone::from(zone.country());
        for zone in [Some(zone), (country != zone).then_some(country)]
            .into_iter()
            .flatten()
        {
            if let Some(mg_per_kwh) = reports(&IntensityRecord::key(zone))?
                .and_then(|record| record.fresh_mg_per_kwh(now))
            {
                return Ok(Self {
                    mg_per_kwh,
                    source: IntensitySource::Oracles,
                });
            }
        }

        Ok(match regions.intensities_mg_per_kwh.get(&zone.country()) {
            Some(&mg_per_kwh) => Self {
                mg_per_kwh,
                source: IntensitySource::AnnualAverage,
            },
            None => Self {
                mg_per_kwh: regions.default_intensity_mg_per_kwh,
                source: IntensitySource::Fallback,
            },
        })
    }
}
