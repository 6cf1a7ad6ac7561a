//! Which rules hold, and which come next.

use super::{Answer, State, parameter, validator_set};
use crate::features::upgrades::{PendingUpgrade, ProtocolRecord};
use crate::parameters::Parameter;
use crate::state::read;

/// The protocol version of the next block.
///
/// # Errors
/// State that cannot be read.
pub fn protocol(state: State<'_>) -> Answer<ProtocolRecord> {
    Ok(read(state, ProtocolRecord::KEY)?.unwrap_or_default())
}

/// The version that is voted and waits for validators, if there is one.
///
/// # Errors
/// State that cannot be read.
pub fn pending_upgrade(state: State<'_>) -> Answer<Option<PendingUpgrade>> {
    Ok(protocol(state)?.pending(parameter(state, Parameter::ProtocolVersion)?, &validator_set(state)?))
}
