//! Ownership checks for escrows.

use super::{Escrow, EscrowStatus};
use crate::rejection::Rejection;
use crate::types::EscrowId;
use crate::working::{Call, ExecError, WorkingState};

/// Reads an escrow and checks that the sender opened it.
pub(crate) fn own_escrow(working: &WorkingState<'_>, call: &Call<'_>, id: &EscrowId) -> Result<Escrow, ExecError> {
    let escrow: Escrow = working.read(&Escrow::key(id))?.ok_or(Rejection::UnknownEscrow(*id))?;
    if escrow.opener != call.account {
        return Err(Rejection::NotOpener { opener: escrow.opener }.into());
    }
    Ok(escrow)
}

/// Like [`own_escrow`], but also requires the escrow to be open.
pub(crate) fn own_open_escrow(working: &WorkingState<'_>, call: &Call<'_>, id: &EscrowId) -> Result<Escrow, ExecError> {
    let escrow = own_escrow(working, call, id)?;
    if escrow.status != EscrowStatus::Open {
        return Err(Rejection::EscrowClosed(*id).into());
    }
    Ok(escrow)
}
