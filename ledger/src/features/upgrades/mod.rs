//! Protocol upgrades. A version activates between two blocks, once it has passed a vote and enough validators support
//! it (ADR 0049).

mod record;
pub(crate) mod signal;

pub use record::{Outdated, PendingUpgrade, ProtocolRecord};

use crate::features::validators::seats;
use crate::parameters::Parameter;
use crate::state::StateError;
use crate::working::WorkingState;

/// The newest protocol version that this build supports. All earlier versions are supported too.
pub const NEWEST_VERSION: u64 = 2;

/// The first version that forbids control characters in proposal titles.
pub(crate) const PLAIN_TITLES: u64 = 2;

pub(crate) fn protocol(working: &WorkingState<'_>) -> Result<ProtocolRecord, StateError> {
    Ok(working.read(ProtocolRecord::KEY)?.unwrap_or_default())
}

/// Activates the protocol version that governance approved, if enough validators support it. Runs at the end of a
/// block, and takes effect in the next block.
pub(crate) fn advance(working: &mut WorkingState<'_>) -> Result<(), StateError> {
    let record = protocol(working)?;
    let pending = record.pending(working.parameter(Parameter::ProtocolVersion), &working.chain.validators);
    // Do not activate during a validator-set change. The signals came from the old set, so the new set may not be
    // ready.
    if let Some(PendingUpgrade { version, .. }) = pending.filter(PendingUpgrade::is_ready)
        && !seats::is_changing(working)?
    {
        let since = working.height.next();
        working.write(ProtocolRecord::KEY.to_vec(), &ProtocolRecord { version, since, ..record });
    }
    Ok(())
}
