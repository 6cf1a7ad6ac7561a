//! State changes for a restart command from the operators. A restart changes only the validator set, the epoch and the
//! round.

use crate::codec::encode;
use crate::finality::ValidatorSet;
use crate::query;
use crate::records::Tip;
use crate::smt;
use crate::state::{ChangeSet, StateError, StateRead, keyspace};
use crate::types::{Epoch, Round};

/// Returns the state changes for a restart with the given validators, epoch and round. The tip stays at the same block,
/// but its state root is updated. The next block uses that root as its parent state root.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn restart(
    state: &dyn StateRead,
    epoch: Epoch,
    round: Round,
    validators: &ValidatorSet,
) -> Result<ChangeSet, StateError> {
    let mut changes = ChangeSet::new();
    // A restart cancels any validator-set change that was approved by vote but is still pending.
    if state.get(keyspace::NEXT_VALIDATORS)?.is_some() {
        changes.insert(keyspace::NEXT_VALIDATORS.to_vec(), None);
    }
    changes.insert(keyspace::EPOCH.to_vec(), Some(encode(&epoch)));
    changes.insert(keyspace::VALIDATORS.to_vec(), Some(encode(validators)));
    let state_root = smt::update(state, &mut changes)?;
    let tip = Tip { state_root, round, ..query::tip(state)? };
    changes.insert(keyspace::TIP.to_vec(), Some(encode(&tip)));
    Ok(changes)
}
