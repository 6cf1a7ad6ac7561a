//! Calibration: how accurately auction winners predict their emissions.

use super::{AuctionRecord, CONFIDENCE_START_PPM, CalibrationRecord, agreement_ppm};
use crate::features::escrow::TaskReport;
use crate::features::reputation;
use crate::state::StateError;
use crate::types::{AccountId, EscrowId};
use crate::working::{ExecError, WorkingState};

impl WorkingState<'_> {
    /// How far this account's predictions are trusted now.
    pub(crate) fn confidence_ppm(&self, id: &AccountId) -> Result<u32, StateError> {
        let record: Option<CalibrationRecord> = self.read(&CalibrationRecord::key(id))?;
        Ok(record.map_or(CONFIDENCE_START_PPM, |record| record.confidence_at(self.now)))
    }
}

/// Compares an auction winner's predicted footprint with its receipt. An auction's escrow has exactly one part.
pub(crate) fn served(
    working: &mut WorkingState<'_>,
    id: &EscrowId,
    worker: &AccountId,
    report: &TaskReport,
) -> Result<(), ExecError> {
    let record: Option<AuctionRecord> = working.read(&AuctionRecord::key(id))?;
    let Some(won) = record.and_then(|record| record.won) else { return Ok(()) };
    let agreement = agreement_ppm(won.carbon_ug, report.carbon_ug);
    let key = CalibrationRecord::key(worker);
    let before: Option<CalibrationRecord> = working.read(&key)?;
    working.write(key, &CalibrationRecord::with(before.as_ref(), agreement, working.now, *id));
    match reputation::predicted(agreement) {
        0 => Ok(()),
        by => working.adjust_reputation(worker, by, id),
    }
}
