//! The obligation to retire carbon credits.
//!
//! A worker whose renewable share is below the target must retire credits each period. The amount is its carbon
//! footprint times the gap between its share and the target. If it retires too few, the value of the missing credits,
//! at the carbon price, is withheld from its next payouts. Withholding is capped by the credit supply, so a worker is
//! not penalised when no credits are available.

use super::{CreditRecord, CreditTotals, RetirementRecord};
use crate::features::escrow::TaskReport;
use crate::parameters::Parameter;
use crate::types::{AccountId, TimeMs, Uftns};
use crate::working::{ExecError, WorkingState};

const PPM: u128 = 1_000_000;
/// Micrograms in a gram.
const UG_PER_G: u128 = 1_000_000;

/// Returns the credits that a worker must retire for a footprint, in micrograms, rounded up. This is the footprint
/// times the gap between the worker's renewable share and the target.
#[must_use]
pub fn missing_ug(carbon_ug: u64, renewable_ppm: u32, target_ppm: u64) -> u64 {
    let missing_ppm = u128::from(target_ppm.saturating_sub(u64::from(renewable_ppm)));
    let scaled = u128::from(carbon_ug).saturating_mul(missing_ppm).div_ceil(PPM);
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

impl RetirementRecord {
    /// Returns the index of the period containing `now`, counted from 1970. `period_ms` is the current parameter value.
    #[must_use]
    pub fn period_of(now: TimeMs, period_ms: u64) -> u64 {
        now.0.checked_div(period_ms).unwrap_or(0)
    }

    /// Advances the record to `period`. Obligations from earlier periods become due. Newly retired credits are deducted
    /// from the amount due.
    #[must_use]
    pub fn at(mut self, period: u64, retired_ug: u64) -> Self {
        if self.period != period {
            self.due_ug = self.due_ug.saturating_add(std::mem::take(&mut self.accrued_ug));
            self.period = period;
        }
        let set_off = retired_ug.saturating_sub(self.counted_ug).min(self.due_ug);
        self.due_ug = self.due_ug.saturating_sub(set_off);
        self.counted_ug = self.counted_ug.saturating_add(set_off);
        self
    }

    /// Returns the amount to withhold from a payout in place of overdue credits, rounded up. Marks those credits as
    /// settled. The amount is limited by the payout and by the credit supply.
    #[must_use]
    pub fn charge(&mut self, payout: Uftns, uftns_per_g: u64, supply_ug: u64) -> Uftns {
        let price = u128::from(uftns_per_g);
        let affordable = u128::from(payout.0).saturating_mul(UG_PER_G).checked_div(price);
        let affordable = affordable.and_then(|ug| u64::try_from(ug).ok()).unwrap_or(u64::MAX);
        let paid_ug = self.due_ug.min(supply_ug).min(affordable);
        self.due_ug = self.due_ug.saturating_sub(paid_ug);
        self.paid_ug = self.paid_ug.saturating_add(paid_ug);
        let charge = u128::from(paid_ug).saturating_mul(price).div_ceil(UG_PER_G);
        Uftns(u64::try_from(charge).unwrap_or(u64::MAX)).min(payout)
    }
}

/// Withholds the value of a worker's overdue credits from its payout, then adds the retirement obligation for this task
/// part. Returns the amount withheld.
pub(crate) fn withhold(
    working: &mut WorkingState<'_>,
    worker: &AccountId,
    report: &TaskReport,
    payout: Uftns,
) -> Result<Uftns, ExecError> {
    let key = RetirementRecord::key(worker);
    let before: Option<RetirementRecord> = working.read(&key)?;
    let period = RetirementRecord::period_of(working.now, working.parameter(Parameter::RetirementPeriodMs));
    let credits: CreditRecord = working.read(&CreditRecord::key(worker))?.unwrap_or_default();
    let mut record = before.unwrap_or_default().at(period, credits.retired_ug);
    let supply: CreditTotals = working.read(CreditTotals::KEY)?.unwrap_or_default();
    let withheld = record.charge(payout, working.parameter(Parameter::CarbonPrice), supply.held_ug);
    let target_ppm = working.parameter(Parameter::RetirementTargetPpm);
    let owed_ug = missing_ug(report.carbon_ug, report.renewable_ppm, target_ppm);
    record.accrued_ug = record.accrued_ug.saturating_add(owed_ug);
    // A worker that meets the renewable target owes nothing and needs no record.
    if before.is_some() || owed_ug > 0 {
        working.write(key, &record);
    }
    Ok(withheld)
}
