//! Validator-set changes by vote. Seats are added or removed one at a time, between two blocks.
//!
//! A passed proposal records the *next* set. The following block names that set in its header and is the last block of
//! its epoch. Its certificate, signed by the old set, proves the change to all nodes. The new set proposes and
//! certifies the block after that.

use crate::codec::{CodecError, decode};
use crate::features::governance::SeatChange;
use crate::features::staking::{BondRecord, StakeRole};
use crate::features::topology::{self, NodeRecord};
use crate::finality::{Validator, ValidatorSet};
use crate::parameters::Parameter;
use crate::rejection::{Done, Field, Limit, Missing, Rejection};
use crate::state::{ChangeSet, StateError, keyspace};
use crate::types::Uftns;
use crate::working::{ExecError, WorkingState};

/// Minimum number of validators. Four is the smallest set that tolerates one Byzantine validator.
pub const MIN_SEATS: usize = 4;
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
    let written = changes.get(keyspace::VALIDATORS).and_then(Option::as_ref).filter(|_| ends_epoch(changes));
    written.map(|bytes| decode(bytes, VALIDATORS_BYTES_MAX)).transpose()
}

/// Returns whether a validator-set change is pending.
pub(crate) fn is_changing(working: &WorkingState<'_>) -> Result<bool, StateError> {
    Ok(working.get(keyspace::NEXT_VALIDATORS)?.is_some())
}

/// Validates a validator change and stores the result as the next validator set.
pub(crate) fn change(working: &mut WorkingState<'_>, change: &SeatChange) -> Result<(), ExecError> {
    let mut seats = working.chain.validators.0.clone();
    let found = seats.binary_search_by_key(&change.node, |seat| seat.node);
    match (change.key, found) {
        (None, Err(_)) => {
            return Err(Rejection::Unknown(Missing::Validator(change.node)).into());
        }
        (None, Ok(place)) => {
            seats.remove(place);
            if seats.len() < MIN_SEATS {
                let found = seats.len() as u64;
                let (min, max) = (MIN_SEATS as u64, MAX_SEATS as u64);
                return Err(Rejection::OutOfBounds { field: Field::Validators, found, min, max }.into());
            }
        }
        (Some(key), found) => {
            let node: NodeRecord =
                working.read(&NodeRecord::key(change.node))?.ok_or(Rejection::UnknownNode(change.node))?;
            working.must_not_be_jailed(&node.account)?;
            must_be_bonded(working, &node)?;
            if !node.service.is_reachable {
                return Err(Rejection::NodeUnreachable(node.id).into());
            }
            let seat = Validator { node: node.id, key, account: node.account };
            if seats.iter().any(|other| other.key == key) {
                return Err(Rejection::AlreadyDone(Done::ValidatorKeyInUse(key)).into());
            }
            match found {
                Ok(place) => seats.splice(place..=place, [seat]).for_each(drop),
                Err(place) => seats.insert(place, seat),
            }
            if seats.len() > MAX_SEATS {
                let (what, found, max) = (Limit::Validators, seats.len() as u64, MAX_SEATS as u64);
                return Err(Rejection::TooMany { what, found, max }.into());
            }
        }
    }
    working.write(keyspace::NEXT_VALIDATORS.to_vec(), &ValidatorSet(seats));
    Ok(())
}

fn must_be_bonded(working: &WorkingState<'_>, node: &NodeRecord) -> Result<(), ExecError> {
    let needed = Uftns(working.parameter(Parameter::ValidatorBond));
    let record: BondRecord = working.read(&BondRecord::key(&node.account))?.unwrap_or_default();
    let bonded = record.bonded.get(&StakeRole::Validator).copied().unwrap_or_default();
    if bonded < needed {
        return Err(Rejection::BondTooSmall { role: StakeRole::Validator, needed, bonded }.into());
    }
    Ok(())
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
