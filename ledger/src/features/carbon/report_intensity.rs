//! Oracle reports of grid carbon intensity, aggregated by median.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{IntensityRecord, OracleReport};
use crate::features::governance::ElectedRole;
use crate::parameters::Parameter;
use crate::records::Regions;
use crate::rejection::{Field, within};
use crate::state::{StateError, keyspace};
use crate::types::{Region, TimeMs};
use crate::working::{Call, ExecError, WorkingState};

/// Highest accepted intensity: 2 kg/kWh, 50 % above the most carbon-intensive grid on record.
pub const MAX_INTENSITY_MG_PER_KWH: u64 = 2_000_000;
/// A task receipt must state at least the region's current intensity divided by this value. Receipts may be below the
/// regional average because hourly values vary.
pub const INTENSITY_FLOOR: u64 = 4;
/// Length of the window for rate-limiting intensity changes: one hour.
pub const WINDOW_MS: u64 = 3_600_000;

/// Returns the lowest intensity that a receipt may state, given the region's current intensity.
#[must_use]
pub const fn min_accepted_intensity(in_force_mg_per_kwh: u64) -> u64 {
    in_force_mg_per_kwh.div_ceil(INTENSITY_FLOOR)
}

/// Reports a region's grid carbon intensity. The sender must be an oracle. The report is used until it is replaced or
/// becomes stale.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ReportIntensity {
    pub region: Region,
    /// Intensity in milligrams of CO2e per kilowatt-hour, at most [`MAX_INTENSITY_MG_PER_KWH`].
    pub mg_per_kwh: u64,
}

/// An oracle's report was recorded.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    thiserror::Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("{reports} fresh reports for {region}, current intensity {in_force} mg/kWh")]
pub struct IntensityReported {
    pub region: Region,
    /// Number of fresh reports.
    pub reports: u64,
    /// Current intensity in milligrams of CO2e per kilowatt-hour.
    pub in_force: u64,
}

impl ReportIntensity {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call<'_>,
    ) -> Result<IntensityReported, ExecError> {
        within(Field::Intensity, self.mg_per_kwh, 0, MAX_INTENSITY_MG_PER_KWH)?;
        working.must_hold(ElectedRole::Oracle, &call.account)?;
        let (key, now) = (IntensityRecord::key(self.region), working.now);
        let table = table_intensity(working, self.region)?;
        let mut record = working.read(&key)?.unwrap_or_else(|| IntensityRecord {
            mg_per_kwh: table,
            updated_at: None,
            window_mg_per_kwh: table,
            window_since: now,
            reports: std::collections::BTreeMap::new(),
        });
        record.reports.insert(call.account, OracleReport { mg_per_kwh: self.mg_per_kwh, at: now });
        let fresh_ms = working.parameter(Parameter::OracleFreshMs);
        record.reports.retain(|_, word| now.since_ms(word.at) <= fresh_ms);
        let reports = record.reports.len() as u64;
        if reports >= working.parameter(Parameter::OracleReports) {
            let step_ppm = working.parameter(Parameter::OracleStepPpm);
            settle(&mut record, now, step_ppm);
        }
        let in_force = record.mg_per_kwh;
        working.write(key, &record);
        Ok(IntensityReported { region: self.region, reports, in_force })
    }
}

/// Moves the intensity towards the median of the reports. The total change within a one-hour window is limited to
/// `step_ppm`.
fn settle(record: &mut IntensityRecord, now: TimeMs, step_ppm: u64) {
    if now.since_ms(record.window_since) >= WINDOW_MS {
        (record.window_mg_per_kwh, record.window_since) = (record.mg_per_kwh, now);
    }
    let mut reports: Vec<u64> = record.reports.values().map(|word| word.mg_per_kwh).collect();
    reports.sort_unstable();
    // With an even number of reports, use the lower of the two middle values.
    let median = reports.get(reports.len().saturating_sub(1) >> 1).copied().unwrap_or(record.mg_per_kwh);
    let from = record.window_mg_per_kwh;
    let step = u128::from(from).saturating_mul(u128::from(step_ppm)).div_ceil(1_000_000);
    // Allow a change of at least 1 g/kWh, so that an intensity of zero can rise again.
    let step = u64::try_from(step).unwrap_or(u64::MAX).max(1_000);
    record.mg_per_kwh = median.clamp(from.saturating_sub(step), from.saturating_add(step));
    record.updated_at = Some(now);
}

fn table_intensity(working: &WorkingState<'_>, region: Region) -> Result<u64, StateError> {
    let regions: Regions = working.must_read(keyspace::REGIONS)?;
    Ok(regions.intensity_mg_per_kwh(region))
}

/// Returns the current intensity: the oracle median if it is fresh, otherwise the genesis table's value.
pub(crate) fn in_force(working: &WorkingState<'_>, region: Region) -> Result<u64, StateError> {
    let fresh_ms = working.parameter(Parameter::OracleFreshMs);
    let record: Option<IntensityRecord> = working.read(&IntensityRecord::key(region))?;
    match record.filter(|record| record.is_fresh(working.now, fresh_ms)) {
        Some(record) => Ok(record.mg_per_kwh),
        None => table_intensity(working, region),
    }
}
