//! Replacing the operators by vote.

use crate::features::freeze::Freezer;
use crate::features::members;
use crate::operators::{MAX_OPERATORS, Operators};
use crate::rejection::{Done, Field, Rejection, within};
use crate::state::keyspace;
use crate::working::{ExecError, WorkingState};

/// Describes the new operators, one line per key.
pub(crate) fn sentences(operators: &Operators) -> Vec<String> {
    let Operators { threshold, keys } = operators;
    let summary = format!(
        "the operators are replaced; {threshold} of {} keys must sign a command",
        keys.len()
    );
    std::iter::once(summary)
        .chain(keys.iter().map(|key| format!("operator key {key}")))
        .collect()
}

/// Checks that the keys are valid and distinct, and that the threshold can be met.
pub(crate) fn check(working: &WorkingState<'_>, operators: &Operators) -> Result<(), ExecError> {
    let keys = operators.keys.len() as u64;
    let are_members = working.kind().is_membership_closed();
    within(Field::Keys, keys, 1, MAX_OPERATORS as u64)?;
    // An operator of a private mesh can leave at any time, which would put a higher threshold out
    // of reach.
    within(
        Field::Threshold,
        u64::from(operators.threshold),
        1,
        if are_members { 1 } else { keys },
    )?;

    if let Some(key) = operators.keys.iter().find(|key| !key.is_valid()) {
        return Err(Rejection::BadKey(*key).into());
    }
    if !operators.is_well_formed() {
        return Err(Rejection::AlreadyDone(Done::OperatorListed).into());
    }

    if are_members {
        members::check_operator_keys(working, &operators.keys)
    } else {
        Ok(())
    }
}

/// Replaces the operators and lifts the freezes that they ordered. Returns the previous operators.
pub(crate) fn apply(
    working: &mut WorkingState<'_>,
    operators: &Operators,
) -> Result<Operators, ExecError> {
    working.lift_freezes_everywhere(|freeze| freeze.by == Freezer::Operators)?;
    members::revoke_invitations_except(working, &operators.keys)?;
    working.write(keyspace::OPERATORS.to_vec(), operators);
    // A rollback does not restore the cached `chain.operators`, so change it last.
    Ok(std::mem::replace(
        &mut working.chain.operators,
        operators.clone(),
    ))
}
