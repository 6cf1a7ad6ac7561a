//! Refunding, closing and deleting escrows.

use super::{CLOSED_ESCROW_MS, Escrow, EscrowStatus, mandate_record};
use crate::movement::Reason;
use crate::outcome::DueEvent;
use crate::records::Due;
use crate::types::{EscrowId, Uftns};
use crate::working::{ExecError, WorkingState};

/// Refunds an escrow's remaining funds at its deadline.
pub(crate) fn expire(
    working: &mut WorkingState<'_>,
    id: &EscrowId,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    // The escrow may be gone: a deadline postponed by a freeze stays in the queue even if the
    // escrow is closed and deleted.
    let Some(escrow) = working.read::<Escrow>(&Escrow::key(id))? else {
        return Ok(());
    };
    if escrow.status == EscrowStatus::Open
        && working.has_passed(escrow.deadline, &Due::EscrowDeadline(*id))
    {
        let opener = escrow.opener;
        let amount = close(working, id, escrow, EscrowStatus::Refunded)?;
        events.push(DueEvent::EscrowRefunded {
            escrow: *id,
            opener,
            amount,
        });
    }
    Ok(())
}

/// Returns unspent funds to the opener's balance, and to the mandate's limit.
pub(super) fn refund(
    working: &mut WorkingState<'_>,
    escrow: &Escrow,
    amount: Uftns,
) -> Result<(), ExecError> {
    working.unlock(&escrow.opener, amount, Reason::Refund)?;
    if let Some(mandate) = escrow.mandate {
        mandate_record::adjust(working, &mandate, |used| used.saturating_sub(amount))?;
    }
    Ok(())
}

/// Refunds an open escrow's remaining funds, stores its final status and schedules its deletion.
/// Returns the amount.
pub(super) fn close(
    working: &mut WorkingState<'_>,
    id: &EscrowId,
    escrow: Escrow,
    status: EscrowStatus,
) -> Result<Uftns, ExecError> {
    let amount = escrow.locked;
    refund(working, &escrow, amount)?;
    working.unschedule(escrow.deadline.planned, &Due::EscrowDeadline(*id))?;

    let closed = Escrow {
        status,
        locked: Uftns::ZERO,
        mandate: None,
        ..escrow
    };
    working.write(Escrow::key(id), &closed);

    let delete_at = working.steady_now()?.plus_ms(CLOSED_ESCROW_MS);
    working.schedule(delete_at, &Due::DeleteEscrow(*id));
    Ok(amount)
}
