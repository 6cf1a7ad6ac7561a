//! Oracle reports of grid carbon intensity, aggregated by median.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{FRESH_MS, HISTORY_MS, HourlyIntensity, IntensityRecord, OracleReport};
use crate::defence::Defence;
use crate::features::governance::majority_of;
use crate::rejection::{Field, within};
use crate::types::{ElectedRole, TimeMs, Zone, short_decimal};
use crate::working::{Call, ExecError, WorkingState};

/// Highest accepted intensity: 2 kg/kWh, 50 % above the most carbon-intensive grid on record.
pub const MAX_INTENSITY_MG_PER_KWH: u64 = 2_000_000;
const HOUR_MS: u64 = 3_600_000;
/// Minimum number of oracle reports that can form a majority for an intensity.
const MIN_REPORTS: usize = 3;

/// Reports a zone's carbon intensity. The sender must be an oracle. Once more than half of the
/// oracles have fresh reports, the median of all oracles applies. It takes at least three reports,
/// unless one party runs the network. An oracle without a report counts as confirming the previous
/// value. The intensity can at most double or halve in an hour, which limits the harm of a faulty
/// feed.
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
pub struct ReportIntensity {
    pub zone: Zone,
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
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("fresh reports for {zone}: {reports}{}", match median_mg_per_kwh {
    Some(median) => format!(", intensity now {} g/kWh", short_decimal(*median, 3)),
    None => ", too few to update its intensity".into(),
})]
pub struct IntensityReported {
    pub zone: Zone,
    /// Number of fresh reports.
    pub reports: u64,
    /// The zone's new intensity, or `None` if too few oracles have reported.
    pub median_mg_per_kwh: Option<u64>,
}

impl ReportIntensity {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<IntensityReported, ExecError> {
        within(
            Field::Intensity,
            self.mg_per_kwh,
            0,
            MAX_INTENSITY_MG_PER_KWH,
        )?;
        working.must_hold(ElectedRole::Oracle, &call.account)?;

        let key = IntensityRecord::key(self.zone);
        let now = working.now;
        let mut record: IntensityRecord = working.read(&key)?.unwrap_or_default();
        record.reports.insert(
            call.account,
            OracleReport {
                mg_per_kwh: self.mg_per_kwh,
                at: now,
            },
        );

        // Only fresh reports of current oracles count.
        let oracles = working.holders(ElectedRole::Oracle)?;
        record.reports.retain(|oracle, report| {
            oracles.contains(oracle) && now.since_ms(report.at) <= FRESH_MS
        });

        let reports = record.reports.len() as u64;
        let table_mg_per_kwh = working.regions()?.intensity_mg_per_kwh(self.zone.country());
        let needs_majority = Defence::IntensityMajority.is_on();
        let majority = if needs_majority {
            majority_of(oracles.len())
        } else {
            1
        };
        let is_enough =
            !needs_majority || record.reports.len() >= working.majority(oracles.len(), MIN_REPORTS);
        let median_mg_per_kwh = if is_enough {
            Some(store_median(&mut record, now, table_mg_per_kwh, majority))
        } else {
            None
        };

        working.write(key, &record);
        Ok(IntensityReported {
            zone: self.zone,
            reports,
            median_mg_per_kwh,
        })
    }
}

/// Stores the median as this hour's intensity, within a factor of two of the previous hour's.
/// Returns it.
fn store_median(
    record: &mut IntensityRecord,
    now: TimeMs,
    table_mg_per_kwh: u64,
    majority: usize,
) -> u64 {
    let hour = TimeMs(now.0.saturating_sub(now.0.rem_euclid(HOUR_MS)));
    record
        .history
        .retain(|earlier| earlier.hour < hour && hour.since_ms(earlier.hour) <= HISTORY_MS);
    let recent = record
        .history
        .last()
        .filter(|last| hour.since_ms(last.hour) <= 24 * HOUR_MS);
    let previous = recent.map_or(table_mg_per_kwh, |last| last.mg_per_kwh);

    let mut values: Vec<u64> = record
        .reports
        .values()
        .map(|report| report.mg_per_kwh)
        .collect();
    values.sort_unstable();

    // The median of the reports alone would let a minority decide while others are silent. So the
    // value rises only to what a majority reports at least, and falls only to what a majority
    // reports at most.
    let rank = majority.saturating_sub(1);
    let at_least = values.iter().rev().nth(rank).copied().unwrap_or(previous);
    let at_most = values.get(rank).copied().unwrap_or(previous);
    let median = previous.max(at_least).min(at_most);

    // Allow at least 10 g/kWh, so that an intensity near zero can rise again.
    let mg_per_kwh = median.clamp(previous >> 1, previous.saturating_mul(2).max(10_000));
    record.history.push(HourlyIntensity { hour, mg_per_kwh });
    record.updated_at = Some(now);
    mg_per_kwh
}
