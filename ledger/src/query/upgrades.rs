//! Queries for the active and pending protocol versions.

use super::{Answer, State, parameter, validator_set};
use crate::features::upgrades::{PendingUpgrade, ProtocolRecord};
use crate::parameters::Parameter;
use crate::state::read_or_corrupt;

/// Returns the protocol version of the next block.
pub fn protocol(state: State<'_>) -> Answer<ProtocolRecord> {
    read_or_corrupt(state, ProtocolRecord::KEY)
}

/// Returns the pending protocol upgrade, if any. It has passed a vote and is waiting for validators
/// to signal support.
pub fn pending_upgrade(state: State<'_>) -> Answer<Option<PendingUpgrade>> {
    Ok(protocol(state)?.pending(
        parameter(state, Parameter::ProtocolVersion)?,
        &validator_set(state)?,
    ))
}
