//! Hash-locked payments: the price and the charges of an encrypted output stay locked until its key
//! is public.
//!
//! ```text
//! release --> Unrevealed --RevealKeys--> Revealed --PROOF_WINDOW_MS--> paid out, and deleted
//!               |                            |
//!               +--REVEAL_WINDOW_MS------> Refunded <--ProveFalseReceipt
//!                                            +--REFUND_RECORD_MS--> deleted
//! ```
//!
//! The requester cannot take back a release, so the host may hand over the key as soon as the
//! release is final. See `docs/adr/0062-encrypt-answers-until-paid.md`.

use super::close::{refund as refund_to_opener, store};
use super::payout::pay_out;
use super::release::PartReleased;
use super::{
    Escrow, LockStatus, LockedPayment, PROOF_WINDOW_MS, REFUND_RECORD_MS, REVEAL_WINDOW_MS, Seal,
    mandate_record,
};
use crate::features::carbon::credits;
use crate::features::market::rate::reweigh;
use crate::outcome::DueEvent;
use crate::records::Due;
use crate::rejection::{Done, Rejection};
use crate::state::{StateError, decode_record};
use crate::types::{AccountId, EscrowId, Hash, Uftns};
use crate::working::leap::Leap;
use crate::working::{ExecError, WorkingState};

/// Locks the whole price of a released part. The funds stay in the locked total, and the caller
/// takes them out of the escrow's record.
pub(super) fn begin(
    working: &mut WorkingState<'_>,
    id: &Hash,
    seal: Seal,
    released: &PartReleased,
) -> Result<(), ExecError> {
    if working.get(&LockedPayment::key(id))?.is_some() {
        return Err(Rejection::AlreadyDone(Done::ReceiptPaid).into());
    }
    let price = released.price;
    let payment = LockedPayment {
        escrow: released.escrow,
        worker: released.worker,
        price,
        offset_ug: released.offset_ug,
        credits_ug: released.credits_ug,
        seal,
        status: LockStatus::Unrevealed,
        deadline: working.set_deadline(working.now.plus_ms(REVEAL_WINDOW_MS), &Due::LockEnds(*id)),
    };
    working.write(LockedPayment::key(id), &payment);
    working.write(payment.lock_key(id), &seal.lock);
    let totals = &mut working.globals_mut().totals;
    totals.unpaid_carbon = totals.unpaid_carbon.saturating_add(price.carbon);
    change_total(working, &payment.worker, |total| {
        total.checked_add(price.base)
    })
}

/// Stores the key of a locked payment, and starts the window for proofs. The caller has checked the
/// key.
pub(super) fn reveal(
    working: &mut WorkingState<'_>,
    id: &Hash,
    output_key: Hash,
) -> Result<(), ExecError> {
    let payment: LockedPayment = working.must_read(&LockedPayment::key(id))?;
    let due = Due::LockEnds(*id);
    working.unschedule(payment.deadline.planned, &due)?;
    working.remove(payment.lock_key(id));
    let deadline = working.set_deadline(working.now.plus_ms(PROOF_WINDOW_MS), &due);
    working.write(
        LockedPayment::key(id),
        &LockedPayment {
            status: LockStatus::Revealed(output_key),
            deadline,
            ..payment
        },
    );
    Ok(())
}

/// Ends a lock at its deadline. Pays the host if it has revealed the key, and otherwise refunds the
/// requester. Deletes the record of an old refund.
pub(crate) fn expire(
    working: &mut WorkingState<'_>,
    id: &Hash,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let Some(payment) = working.read::<LockedPayment>(&LockedPayment::key(id))? else {
        return Ok(());
    };
    let due = Due::LockEnds(*id);
    if !working.has_passed(payment.deadline, &due) {
        return Ok(());
    }
    let price = payment.price;
    match payment.status {
        LockStatus::Unrevealed => {}
        LockStatus::Refunded => {
            working.remove(LockedPayment::key(id));
            return Ok(());
        }
        LockStatus::Revealed(_) => match pay(working, id, &payment) {
            Ok(()) => {
                events.push(DueEvent::LockedPaymentPaid {
                    payment: *id,
                    to: payment.worker,
                    amount: price.base,
                });
                return Ok(());
            }
            // No known state gets here. A failed action is not retried, so the funds would stay
            // locked without a refund.
            Err(ExecError::Rejected(rejection)) => {
                working.abort();
                events.push(DueEvent::Failed { due, rejection });
            }
            Err(ExecError::State(error)) => return Err(error.into()),
        },
    }
    refund(working, id)?;
    events.push(DueEvent::LockedPaymentRefunded {
        payment: *id,
        escrow: payment.escrow,
        amount: price.total,
    });
    Ok(())
}

/// Lets each locked payment keep the time that it had left before a leap.
pub(crate) fn shift_deadlines(
    working: &mut WorkingState<'_>,
    leap: Leap,
) -> Result<(), StateError> {
    for (key, value) in working.scan(LockedPayment::PREFIX, usize::MAX)? {
        let id: Hash = decode_record(
            &key,
            key.strip_prefix(LockedPayment::PREFIX).unwrap_or_default(),
        )?;
        let mut payment: LockedPayment = decode_record(&key, &value)?;
        payment.deadline.planned =
            leap.reschedule(working, payment.deadline.planned, &Due::LockEnds(id))?;
        working.write(key, &payment);
    }
    Ok(())
}

/// Pays out a locked payment, and deletes its record.
fn pay(
    working: &mut WorkingState<'_>,
    id: &Hash,
    payment: &LockedPayment,
) -> Result<(), ExecError> {
    let price = payment.price;
    working.remove(LockedPayment::key(id));
    change_total(working, &payment.worker, |total| {
        total.checked_sub(price.base)
    })?;
    let totals = &mut working.globals_mut().totals;
    totals.unpaid_carbon = totals.unpaid_carbon.saturating_sub(price.carbon);
    let escrow = end_lock(working, &payment.escrow)?;
    pay_out(
        working,
        &escrow,
        &payment.worker,
        &price,
        payment.credits_ug,
    )?;
    if let Some(listing) = &escrow.listing {
        reweigh(working, listing, &escrow.opener)?;
    }
    Ok(())
}

/// Returns a payment to where it came from, if it is still locked: the price, the charges and the
/// retired credits.
pub(super) fn refund(working: &mut WorkingState<'_>, id: &Hash) -> Result<(), ExecError> {
    let Some(payment) = read_locked(working, id)? else {
        return Ok(());
    };
    working.unschedule(payment.deadline.planned, &Due::LockEnds(*id))?;
    if payment.status == LockStatus::Unrevealed {
        working.remove(payment.lock_key(id));
    }
    let deadline = working.set_deadline(working.now.plus_ms(REFUND_RECORD_MS), &Due::LockEnds(*id));
    working.write(
        LockedPayment::key(id),
        &LockedPayment {
            status: LockStatus::Refunded,
            deadline,
            ..payment
        },
    );
    change_total(working, &payment.worker, |total| {
        total.checked_sub(payment.price.base)
    })?;
    let escrow = end_lock(working, &payment.escrow)?;
    credits::undo_offset(working, &escrow.opener, payment.offset_ug)?;
    if let Some(mandate) = &escrow.mandate {
        let offset = escrow.terms.carbon(payment.offset_ug);
        mandate_record::adjust(working, mandate, |used| used.saturating_sub(offset))?;
    }
    refund_to_opener(working, &escrow, payment.price.total)
}

/// Counts the end of one of an escrow's locked payments, and returns the escrow.
fn end_lock(working: &mut WorkingState<'_>, id: &EscrowId) -> Result<Escrow, ExecError> {
    let mut escrow: Escrow = working.must_read(&Escrow::key(id))?;
    escrow.locked_parts = escrow.locked_parts.saturating_sub(1);
    store(working, id, &escrow)?;
    Ok(escrow)
}

/// Reads a payment that is neither paid nor refunded.
pub(super) fn read_locked(
    working: &WorkingState<'_>,
    id: &Hash,
) -> Result<Option<LockedPayment>, ExecError> {
    let payment: Option<LockedPayment> = working.read(&LockedPayment::key(id))?;
    Ok(payment.filter(|payment| payment.status != LockStatus::Refunded))
}

fn change_total(
    working: &mut WorkingState<'_>,
    worker: &AccountId,
    change: impl FnOnce(Uftns) -> Option<Uftns>,
) -> Result<(), ExecError> {
    let total_key = LockedPayment::total_key(worker);
    let before: Uftns = working.read(&total_key)?.unwrap_or(Uftns::ZERO);
    let after = change(before).ok_or(Rejection::AmountOverflow)?;
    if !after.is_zero() {
        working.write(total_key, &after);
    } else if !before.is_zero() {
        working.remove(total_key);
    }
    Ok(())
}
