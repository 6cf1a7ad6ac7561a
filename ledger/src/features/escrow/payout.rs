//! Paying out a part: at its release if it has no seal, and otherwise at the end of its lock.

use super::Escrow;
use crate::features::carbon::credits;
use crate::features::market::revenue::pay_run;
use crate::features::pricing::Price;
use crate::movement::Reason;
use crate::rejection::Rejection;
use crate::types::{AccountId, Capabilities};
use crate::working::{ExecError, WorkingState};

/// Moves a part's locked price to its host, the funds and the program's sellers, and issues the
/// opener's credits. Returns the credits that were issued, in micrograms.
///
/// Credits and the weight of a rating must cost more than they are worth, so they arise only here,
/// where the charges become final.
pub(super) fn pay_out(
    working: &mut WorkingState<'_>,
    escrow: &Escrow,
    worker: &AccountId,
    price: &Price,
    credits_ug: u64,
) -> Result<u64, ExecError> {
    working.uncount_locked(price.total)?;
    let income = if escrow.capability == Capabilities::INFER {
        Reason::ModelIncome
    } else {
        Reason::TaskIncome
    };
    working.credit(worker, price.base, income)?;
    working.add_to_treasury(price.premium)?;
    let totals = &mut working.globals_mut().totals;
    totals.carbon_pool = totals
        .carbon_pool
        .checked_add(price.carbon)
        .ok_or(Rejection::AmountOverflow)?;
    if let Some(listing) = &escrow.listing {
        pay_run(working, listing, (&escrow.opener, worker), price)?;
    }
    if credits_ug > 0 {
        credits::issue(working, &escrow.opener, credits_ug)
    } else {
        Ok(0)
    }
}
