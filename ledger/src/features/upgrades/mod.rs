//! Protocol upgrades. A version activates between two blocks, once it has passed a vote and enough
//! validators support it. In a private mesh it also activates without a vote, once every member
//! supports it (ADR 0049).

mod record;
pub(crate) mod signal;

pub use record::{Outdated, PendingUpgrade, ProtocolRecord};

use crate::features::validators::seats;
use crate::parameters::Parameter;
use crate::state::StateError;
use crate::working::WorkingState;

/// The newest protocol version that this build supports. All earlier versions are supported too.
pub const NEWEST_VERSION: u64 = 3;

/// The first version that forbids control characters in proposal titles.
pub(crate) const PLAIN_TITLES: u64 = 2;
/// The first version that has standby validators.
pub(crate) const STANDBYS: u64 = 3;
/// The first version that stores the profiles and the join times of nodes.
pub(crate) const PROFILES: u64 = 3;

pub(crate) fn protocol(working: &WorkingState<'_>) -> Result<ProtocolRecord, StateError> {
    working.must_read(ProtocolRecord::KEY)
}

/// Activates the protocol version that governance approved, if enough validators support it, or the
/// one that all members of a private mesh support. Runs at the end of a block, and takes effect in
/// the next block.
pub(crate) fn advance(working: &mut WorkingState<'_>) -> Result<(), StateError> {
    let mut record = protocol(working)?;
    let pending = record.pending(
        working.parameter(Parameter::ProtocolVersion),
        &working.chain.validators,
    );
    let approved = pending
        .filter(PendingUpgrade::is_ready)
        .map(|pending| pending.version);

    // Do not activate during a validator-set change. The signals came from the old set, so the new
    // set may not be ready.
    if let Some(version) = approved.max(supported_by_all(working, &record)?)
        && !seats::is_changing(working)?
    {
        record.earlier_since.push(record.since);
        let since = working.height.next();
        working.write(
            ProtocolRecord::KEY.to_vec(),
            &ProtocolRecord {
                version,
                since,
                ..record
            },
        );
    }
    Ok(())
}

/// Returns the newest version that every member of a private mesh has signalled, if it is not
/// active yet.
fn supported_by_all(
    working: &WorkingState<'_>,
    record: &ProtocolRecord,
) -> Result<Option<u64>, StateError> {
    if !working.kind().is_membership_closed()
        || record
            .signals
            .values()
            .all(|signalled| *signalled <= record.version)
    {
        return Ok(None);
    }
    let oldest = working
        .members()?
        .iter()
        .map(|member| record.supported_by(member.node))
        .min();
    Ok(oldest.filter(|version| *version > record.version))
}
