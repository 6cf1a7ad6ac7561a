//! Refunding and closing escrows.

use super::{Escrow, EscrowStatus, mandate_record};
use crate::features::market::order_closed;
use crate::features::quota;
use crate::outcome::DueEvent;
use crate::records::Due;
use crate::state::keyspace;
use crate::types::{EscrowId, Uftns};
use crate::working::{ExecError, WorkingState};

/// Interval at which an expired escrow is checked again during a global freeze.
const FROZEN_RETRY_MS: u64 = 1_000;

/// Refunds an escrow's remaining funds at its deadline. Time spent in a global freeze extends the deadline.
pub(crate) fn expire(
    working: &mut WorkingState<'_>,
    id: &EscrowId,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let escrow: Escrow = working.must_read(&Escrow::key(id))?;
    if escrow.status != EscrowStatus::Open {
        return Ok(());
    }
    let globals = working.globals();
    let deadline = escrow.effective_deadline(globals.frozen_ms_at(working.now));
    if deadline > working.now {
        working.schedule(deadline, &Due::EscrowDeadline(*id));
    } else if globals.frozen_since.is_some() {
        working.schedule(working.now.plus_ms(FROZEN_RETRY_MS), &Due::EscrowDeadline(*id));
    } else {
        let opener = escrow.opener;
        let amount = refund(working, id, escrow)?;
        events.push(DueEvent::EscrowRefunded { escrow: *id, opener, amount });
    }
    Ok(())
}

/// Returns an open escrow's remaining funds to the opener and closes it. Returns the amount.
pub(crate) fn refund(working: &mut WorkingState<'_>, id: &EscrowId, mut escrow: Escrow) -> Result<Uftns, ExecError> {
    let amount = std::mem::take(&mut escrow.locked);
    working.uncount_locked(amount)?;
    credit_opener(working, &escrow, amount)?;
    close(working, id, escrow, EscrowStatus::Refunded)?;
    Ok(amount)
}

/// Credits unspent funds to the opener, and to the mandate that funded the escrow.
pub(crate) fn credit_opener(working: &mut WorkingState<'_>, escrow: &Escrow, amount: Uftns) -> Result<(), ExecError> {
    working.credit(&escrow.opener, amount)?;
    escrow.mandate.map_or(Ok(()), |mandate| mandate_record::restore(working, &mandate, amount))
}

/// Stores an empty escrow with its final status, and frees its quota, its order slot and its entry in the due queue.
pub(crate) fn close(
    working: &mut WorkingState<'_>,
    id: &EscrowId,
    escrow: Escrow,
    status: EscrowStatus,
) -> Result<(), ExecError> {
    let escrow = Escrow { status, mandate: None, ..escrow };
    working.write(Escrow::key(id), &escrow);
    // An entry that a freeze has postponed is under another key. It runs later and has no effect.
    let deadline = keyspace::due(escrow.release_deadline, &Due::EscrowDeadline(*id));
    if working.get(&deadline)?.is_some() {
        working.remove(deadline);
    }
    quota::release(working, id, &escrow)?;
    order_closed(working, id)
}
