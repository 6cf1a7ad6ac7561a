//! Validator-set changes. The set changes between two blocks.
//!
//! A readiness check, or a validator of a private mesh, records the *next* set. The following block
//! names that set in its header and is the last block of its epoch. Its certificate, signed by the
//! old set, proves the change to all nodes. The new set proposes and certifies the block after
//! that.

use super::epoch_record::EpochRecord;
use super::epochs::MAX_EPOCHS;
use super::pending::{PendingSeats, ReadinessCheck};
use super::standby::Standbys;
use crate::codec::{CodecError, decode};
use crate::features::topology;
use crate::finality::{Validator, ValidatorSet};
use crate::keys::PublicKey;
use crate::rejection::{Done, Missing, Rejection};
use crate::state::{ChangeSet, StateError, decode_record, keyspace};
use crate::types::{AccountId, NodeId, PERIOD_MS};
use crate::working::{ExecError, WorkingState};

/// Maximum size of an encoded validator set, in bytes.
const VALIDATORS_BYTES_MAX: usize = 16 * 1_024;

/// Returns whether a block's changes end the epoch.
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

/// Returns the next validator set if one is chosen, which may have happened in this block.
/// Otherwise the current one.
pub(crate) fn upcoming(working: &WorkingState<'_>) -> Result<ValidatorSet, StateError> {
    Ok(working
        .read(keyspace::NEXT_VALIDATORS)?
        .unwrap_or_else(|| working.chain.validators.clone()))
}

pub(crate) fn pending(working: &WorkingState<'_>) -> Result<PendingSeats, StateError> {
    Ok(working.read(PendingSeats::KEY)?.unwrap_or_default())
}

pub(crate) fn standbys(working: &WorkingState<'_>) -> Result<Standbys, StateError> {
    Ok(working.read(Standbys::KEY)?.unwrap_or_default())
}

/// Stores the standbys. Chains of earlier protocol versions have none, and nothing is written there.
pub(crate) fn store_standbys(
    working: &mut WorkingState<'_>,
    standbys: &Standbys,
) -> Result<(), StateError> {
    if !standbys.nodes.is_empty() {
        working.write(Standbys::KEY.to_vec(), standbys);
    } else if working.get(Standbys::KEY)?.is_some() {
        working.remove(Standbys::KEY.to_vec());
    }
    Ok(())
}

/// Returns the account's node if it is a current validator, a next one or a candidate.
pub(crate) fn held_by(
    working: &WorkingState<'_>,
    account: &AccountId,
) -> Result<Option<NodeId>, StateError> {
    let mut seats = upcoming(working)?.0;
    seats.extend(
        pending(working)?
            .candidates
            .iter()
            .map(|candidate| candidate.seat),
    );
    seats.extend(&working.chain.validators.0);
    Ok(seats
        .iter()
        .find(|seat| seat.account == *account)
        .map(|seat| seat.node))
}

/// Stores the pending changes after a new request, and opens a readiness check.
pub(crate) fn request(
    working: &mut WorkingState<'_>,
    pending: PendingSeats,
) -> Result<(), StateError> {
    let check = ReadinessCheck::open(working.now);
    store(working, PendingSeats { check, ..pending })
}

/// Approves a new key for the seat or the candidacy of `account`, without a vote. Returns its node.
///
/// A validator may do this once a day. Each new key starts an epoch, and the ledger accepts
/// evidence only from the last [`MAX_EPOCHS`].
pub(crate) fn replace_key(
    working: &mut WorkingState<'_>,
    account: &AccountId,
    key: PublicKey,
) -> Result<NodeId, ExecError> {
    let current = upcoming(working)?;
    let mut pending = pending(working)?;
    let requested = pending.requested(&current);
    let own_seat = requested
        .iter()
        .find(|seat| seat.account == *account)
        .copied();
    let own_seat = own_seat.ok_or(Rejection::Unknown(Missing::ValidatorAccount(*account)))?;

    working.must_not_be_jailed(account)?;
    if requested
        .iter()
        .chain(&current.0)
        .any(|seat| seat.key == key)
    {
        return Err(Rejection::AlreadyDone(Done::ValidatorKeyInUse(key)).into());
    }

    for (record_key, value) in working.scan(EpochRecord::PREFIX, MAX_EPOCHS)? {
        let epoch: EpochRecord = decode_record(&record_key, &value)?;
        let is_recent = epoch
            .ended
            .is_none_or(|ended| working.now.0.abs_diff(ended.0) < PERIOD_MS);
        if is_recent
            && epoch
                .validators
                .get(own_seat.node)
                .is_some_and(|seat| seat.key != own_seat.key)
        {
            return Err(Rejection::AlreadyDone(Done::ValidatorKeyReplaced(own_seat.node)).into());
        }
    }

    // Do not open a check here: the node could then restart other nodes' checks at will. Its first
    // report opens one.
    pending.approve(Validator { key, ..own_seat }, working.now);
    store(working, pending)?;
    Ok(own_seat.node)
}

/// Stores the changes that are still pending.
pub(super) fn store(
    working: &mut WorkingState<'_>,
    mut pending: PendingSeats,
) -> Result<(), StateError> {
    let validators = upcoming(working)?;
    pending.prune(&validators);
    let mut standbys = standbys(working)?;
    standbys.prune(&pending, &validators);
    store_standbys(working, &standbys)?;

    if pending.candidates.is_empty() && pending.leaving.is_empty() {
        working.remove(PendingSeats::KEY.to_vec());
    } else {
        working.write(PendingSeats::KEY.to_vec(), &pending);
    }
    Ok(())
}

/// Ends the epoch and activates the next validator set, if this block's header named one.
pub(crate) fn advance(working: &mut WorkingState<'_>) -> Result<(), StateError> {
    let Some(next) = working.chain.next_validators.take() else {
        return Ok(());
    };
    let epoch = working.chain.epoch.next();
    working.write(keyspace::VALIDATORS.to_vec(), &next);
    working.write(keyspace::EPOCH.to_vec(), &epoch);
    working.remove(keyspace::NEXT_VALIDATORS.to_vec());
    topology::follow_validators(working, &next)
}
