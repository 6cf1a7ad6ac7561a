//! Looks up a region's current grid carbon intensity and its source.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::parameters::Parameter;
use crate::query;
use crate::state::{StateError, StateRead};
use crate::types::{Region, TimeMs};

/// The source of an intensity value. Variants are ordered from most to least reliable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "basis", rename_all = "snake_case")]
pub enum IntensityBasis {
    /// The median of recent oracle reports.
    Oracles {
        /// Number of reports used.
        reports: u64,
        /// Time at which the median was last computed.
        updated_at: TimeMs,
    },
    /// The country's annual average from the genesis table.
    AnnualAverage,
    /// The mean of all countries, because the table has no entry for this one.
    Fallback,
}

/// A region's current grid carbon intensity and its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IntensityInForce {
    pub region: Region,
    /// Intensity in milligrams of CO2e per kilowatt-hour.
    pub mg_per_kwh: u64,
    /// The source of the value.
    #[serde(flatten)]
    pub basis: IntensityBasis,
    /// Time of the last oracle median, if one exists but is stale.
    pub stale_since: Option<TimeMs>,
    /// The country's value in the genesis table, if it has one.
    pub table_mg_per_kwh: Option<u64>,
}

/// Returns a region's intensity at the time of the tip.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn intensity(state: &dyn StateRead, region: Region) -> Result<IntensityInForce, StateError> {
    let (now, fresh_ms) = (query::tip(state)?.time, query::parameter(state, Parameter::OracleFreshMs)?);
    let regions = query::regions(state)?;
    let table_mg_per_kwh = regions.intensities_mg_per_kwh.get(&region).copied();
    let reported = query::reported_intensity(state, region)?.filter(|record| record.updated_at.is_some());
    let (fresh, stale) = match reported {
        Some(record) if record.is_fresh(now, fresh_ms) => (Some(record), None),
        other => (None, other),
    };
    let (mg_per_kwh, basis) = match (&fresh, table_mg_per_kwh) {
        (Some(record), _) => {
            let updated_at = record.updated_at.unwrap_or_default();
            (record.mg_per_kwh, IntensityBasis::Oracles { reports: record.reports.len() as u64, updated_at })
        }
        (None, Some(mg)) => (mg, IntensityBasis::AnnualAverage),
        (None, None) => (regions.default_intensity_mg_per_kwh, IntensityBasis::Fallback),
    };
    let stale_since = stale.and_then(|record| record.updated_at);
    Ok(IntensityInForce { region, mg_per_kwh, basis, stale_since, table_mg_per_kwh })
}
