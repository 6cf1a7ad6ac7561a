//! State changes between two blocks. A restart command from the operators changes the validator
//! set, the epoch and the round, and restarts the sectors that have one voter. The recovery of a
//! private mesh also makes the survivor an operator and the voter of all sectors, and revokes the
//! open invitations.

use crate::codec::encode;
use crate::features::members::{self, MemberRecord};
use crate::features::topology::{self, SectorRecord};
use crate::finality::ValidatorSet;
use crate::member_recovery::MemberRecovery;
use crate::operators::MAX_OPERATORS;
use crate::query;
use crate::records::Tip;
use crate::smt;
use crate::state::{ChangeSet, StateError, StateRead, keyspace};
use crate::types::{Epoch, Round};
use crate::validator_set_change::ValidatorSetChange;
use crate::working::{ExecError, WorkingState};

/// Returns the state changes for a verified restart or recovery. `state` is the state after the
/// last block before it.
pub fn changes_of(
    state: &dyn StateRead,
    change: &ValidatorSetChange,
) -> Result<ChangeSet, StateError> {
    let (epoch, round) = change.leads_to();
    let ValidatorSetChange::Recovery(recovery) = change else {
        return restart(state, epoch, round, change.validators());
    };
    let tip = query::tip(state)?;
    let mut working = WorkingState::open(state, tip.height, tip.time)?;
    hand_over(&mut working, recovery)
        .map_err(|stop| stop.into_state_error(MemberRecord::PREFIX))?;
    working.commit();
    begin_round(
        state,
        working.into_changes(),
        (epoch, round),
        change.validators(),
    )
}

/// Revokes the open invitations, hands the sectors to the survivor, records its validator key and
/// makes it an operator. No member is removed, so a validator that was only partitioned can
/// reconnect and follow the new branch.
fn hand_over(working: &mut WorkingState<'_>, recovery: &MemberRecovery) -> Result<(), ExecError> {
    members::invite::on_recovery(working)?;
    let validators = &recovery.terms.validators;
    working.chain.validators = validators.clone();
    topology::follow_validators(working, validators)?;

    for seat in &validators.0 {
        // A retained block may have changed the survivor's record, so read the current one.
        let mut survivor: MemberRecord = working.must_read(&MemberRecord::key(seat.node))?;
        survivor.validator_key = seat.key;
        working.write(MemberRecord::key(seat.node), &survivor);
        if !recovery.is_by_operator() {
            // The other operators are lost, so one of them makes room if the list is full.
            working
                .chain
                .operators
                .keys
                .retain(|key| *key != survivor.account_key);
            working
                .chain
                .operators
                .keys
                .truncate(MAX_OPERATORS.saturating_sub(1));
            members::add_operator(working, survivor.account_key)?;
        }
    }
    Ok(())
}

/// Returns the state changes for a restart with the given validators, epoch and round. The tip
/// stays at the same block, but its state root is updated. The next block uses that root as its
/// parent state root.
pub fn restart(
    state: &dyn StateRead,
    epoch: Epoch,
    round: Round,
    validators: &ValidatorSet,
) -> Result<ChangeSet, StateError> {
    let mut changes = ChangeSet::new();
    // Start a new Raft group in each sector with a single voter. If that voter was restored from a
    // backup, it has lost its Raft log, and no other node can resend it.
    for mut sector in query::sectors(state)?
        .into_iter()
        .filter(|sector| sector.voters.len() == 1)
    {
        sector.generation = sector.generation.saturating_add(1);
        sector.replaced = 0;
        changes.insert(SectorRecord::key(sector.id), Some(encode(&sector)));
    }
    begin_round(state, changes, (epoch, round), validators)
}

fn begin_round(
    state: &dyn StateRead,
    mut changes: ChangeSet,
    (epoch, round): (Epoch, Round),
    validators: &ValidatorSet,
) -> Result<ChangeSet, StateError> {
    // A restart cancels any validator-set change that was approved by vote but is still pending.
    if state.get(keyspace::NEXT_VALIDATORS)?.is_some() {
        changes.insert(keyspace::NEXT_VALIDATORS.to_vec(), None);
    }

    changes.insert(keyspace::EPOCH.to_vec(), Some(encode(&epoch)));
    changes.insert(keyspace::VALIDATORS.to_vec(), Some(encode(validators)));

    let state_root = smt::update(state, &mut changes)?;
    let tip = Tip {
        state_root,
        round,
        ..query::tip(state)?
    };
    changes.insert(keyspace::TIP.to_vec(), Some(encode(&tip)));
    Ok(changes)
}
