//! What the orders that auctions filled say of their winners: how well they predicted, and whether they came at all.

use super::{AuctionRecord, CONFIDENCE_START_PPM, CalibrationRecord, agreement_ppm};
use crate::features::escrow::{ClaimRecord, ClaimStatus, TaskReport};
use crate::features::freeze::FreezeRecord;
use crate::features::reputation;
use crate::parameters::Parameter;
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

/// An order is paid and closed: sets what its winner expected against what its receipt states. An order has one part, so one receipt is
/// all there is. One that was ever disputed teaches nothing: a panel rules on the pay, not on the footprint.
pub(crate) fn served(
    working: &mut WorkingState<'_>,
    id: &EscrowId,
    worker: &AccountId,
    report: &TaskReport,
) -> Result<(), ExecError> {
    let record: Option<AuctionRecord> = working.read(&AuctionRecord::key(id))?;
    let Some(won) = record.and_then(|record| record.won) else { return Ok(()) };
    let claim: Option<ClaimRecord> = working.read(&ClaimRecord::key(id, report.part))?;
    if claim.is_some_and(|claim| claim.status != ClaimStatus::Open) {
        return Ok(());
    }
    let agreement = agreement_ppm(won.carbon_ug, report.carbon_ug);
    let key = CalibrationRecord::key(worker);
    let before: Option<CalibrationRecord> = working.read(&key)?;
    working.write(key, &CalibrationRecord::with(before.as_ref(), agreement, working.now, *id));
    match reputation::predicted(agreement) {
        0 => Ok(()),
        by => working.adjust_reputation(worker, by, id),
    }
}

/// Lowers an auction winner's reputation if the escrow expired unpaid and the winner showed no receipt. No penalty
/// applies if a freeze is active, or if the deadline was too short to do the work and claim payment from an
/// unresponsive requester.
pub(crate) fn unserved(working: &mut WorkingState<'_>, id: &EscrowId) -> Result<(), ExecError> {
    let Some(record): Option<AuctionRecord> = working.read(&AuctionRecord::key(id))? else { return Ok(()) };
    let Some(winner) = record.winner else { return Ok(()) };
    // As long for the work as a requester has to look at it.
    let needed_ms = working
        .parameter(Parameter::ChallengeMs)
        .saturating_mul(2)
        .saturating_add(working.parameter(Parameter::RulingMs));
    let had_ms = record.release_deadline.since_ms(record.reveal_until);
    let claimed = !working.scan(&ClaimRecord::keys_of(id), 1)?.is_empty();
    if had_ms < needed_ms || claimed || a_freeze_stands(working)? {
        return Ok(());
    }
    working.adjust_reputation(&winner, reputation::UNSERVED, id)
}

/// Returns whether any freeze is active. It does not check which agents are frozen: any freeze excuses a missing
/// receipt.
fn a_freeze_stands(working: &WorkingState<'_>) -> Result<bool, ExecError> {
    Ok(!working.scan(FreezeRecord::PREFIX, 1)?.is_empty())
}
