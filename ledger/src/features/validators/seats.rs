//! Validator-set changes. One seat changes at a time, between two blocks.
//!
//! A passed proposal records the *next* set. The following block names that set in its header and is the last block of
//! its epoch. Its certificate, signed by the old set, proves the change to all nodes. The new set proposes and
//! certifies the block after that.

use crate::codec::{CodecError, decode};
use crate::features::topology;
use crate::finality::ValidatorSet;
use crate::state::{ChangeSet, StateError, keyspace};
use crate::working::WorkingState;

/// Minimum number of validators that a vote may leave. It allows removing a Byzantine validator from a set of four.
pub const MIN_SEATS: usize = 3;
/// Size of the smallest validator set that tolerates one Byzantine validator.
pub const BYZANTINE_SEATS: usize = 4;
/// Maximum number of validators.
pub const MAX_SEATS: usize = 21;

/// Maximum size of an encoded validator set, in bytes.
const VALIDATORS_BYTES_MAX: usize = 16 * 1_024;

/// Returns whether a block's changes end the epoch.
#[must_use]
pub fn ends_epoch(changes: &ChangeSet) -> bool {
    changes.contains_key(keyspace::EPOCH)
}

/// Returns the new validator set if the block with these changes was the last of its epoch.
///
/// # Errors
/// Fails if the set cannot be decoded, which never happens for an executed block.
pub fn next_validators(changes: &ChangeSet) -> Result<Option<ValidatorSet>, CodecError> {
    match changes.get(keyspace::VALIDATORS) {
        Some(Some(bytes)) if ends_epoch(changes) => decode(bytes, VALIDATORS_BYTES_MAX).map(Some),
        _ => Ok(None),
    }
}

/// Returns whether a validator-set change is pending.
pub(crate) fn is_changing(working: &WorkingState<'_>) -> Result<bool, StateError> {
    Ok(working.get(keyspace::NEXT_VALIDATORS)?.is_some())
}

/// Ends the epoch and activates the next validator set, if this block's header named one.
pub(crate) fn advance(working: &mut WorkingState<'_>) -> Result<(), StateError> {
    let Some(next) = working.chain.next_validators.take() else { return Ok(()) };
    let epoch = working.chain.epoch.next();
    working.write(keyspace::VALIDATORS.to_vec(), &next);
    working.write(keyspace::EPOCH.to_vec(), &epoch);
    working.remove(keyspace::NEXT_VALIDATORS.to_vec());
    topology::follow_validators(working, &next)
}
