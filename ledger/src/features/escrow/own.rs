//! Authorisation checks for escrows.

use super::{Escrow, EscrowStatus};
use crate::rejection::Rejection;
use crate::types::EscrowId;
use crate::working::{Call, ExecError, WorkingState};

/// Reads an open escrow and checks that the sender is its opener or its manager.
pub(super) fn managed_open_escrow(
    working: &WorkingState<'_>,
    call: &Call,
    id: &EscrowId,
) -> Result<Escrow, ExecError> {
    let escrow: Escrow = working
        .read(&Escrow::key(id))?
        .ok_or(Rejection::UnknownEscrow(*id))?;
    if ![escrow.opener, escrow.manager].contains(&call.account) {
        return Err(Rejection::NotOpener {
            opener: escrow.opener,
        }
        .into());
    }
    if escrow.status != EscrowStatus::Open {
        return Err(Rejection::EscrowClosed(*id).into());
    }
    Ok(escrow)
}
