//! Queries about pending changes of the validator set.

use super::{Answer, State};
use crate::features::validators::{PendingSeats, Standbys, readiness};
use crate::keys::PublicKey;
use crate::state::read;
use crate::types::AccountId;
use crate::working::{ExecError, WorkingState};

/// Returns the requested changes of the validator set, if there are any.
pub fn pending_seats(state: State<'_>) -> Answer<Option<PendingSeats>> {
    read(state, PendingSeats::KEY)
}

/// Returns which of the candidates are standbys.
pub fn standbys(state: State<'_>) -> Answer<Standbys> {
    Ok(read(state, Standbys::KEY)?.unwrap_or_default())
}

/// Returns whether the node with this account and validator key should send a
/// [`SignalReady`](crate::operation::SignalReady).
pub fn awaits_readiness(state: State<'_>, account: &AccountId, key: &PublicKey) -> Answer<bool> {
    let Some(pending) = pending_seats(state)? else {
        return Ok(false);
    };
    match readiness::awaited_node(&WorkingState::after_tip(state)?, &pending, account, key) {
        Ok(_) => Ok(true),
        Err(ExecError::Rejected(_)) => Ok(false),
        Err(ExecError::State(error)) => Err(error),
    }
}
