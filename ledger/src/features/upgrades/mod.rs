//! Upgrades: a protocol version takes effect between two blocks, once it is voted and enough validators run it (ADR 0049).

mod record;
pub(crate) mod signal;

pub use record::{Outdated, PendingUpgrade, ProtocolRecord};

use crate::features::validators::seats;
use crate::parameters::Parameter;
use crate::state::StateError;
use crate::working::Working;

/// The newest protocol version that this program runs. It runs all earlier ones too.
pub const NEWEST_VERSION: u64 = 2;

/// From this version on, the title of a proposal holds no control characters.
pub(crate) const PLAIN_TITLES: u64 = 2;

pub(crate) fn protocol(working: &Working<'_>) -> Result<ProtocolRecord, StateError> {
    Ok(working.read(ProtocolRecord::KEY)?.unwrap_or_default())
}

/// At the end of a block: puts the voted version in force for the next one, if enough validators run it.
pub(crate) fn turn(working: &mut Working<'_>) -> Result<(), StateError> {
    let record = protocol(working)?;
    let pending = record.pending(working.parameter(Parameter::ProtocolVersion), &working.chain.validators);
    // While a seat changes hands, those who were counted are not those who have to go on.
    if let Some(PendingUpgrade { version, .. }) = pending.filter(PendingUpgrade::is_ready)
        && !seats::is_changing(working)?
    {
        let since = working.height.next();
        working.write(ProtocolRecord::KEY.to_vec(), &ProtocolRecord { version, since, ..record });
    }
    Ok(())
}
