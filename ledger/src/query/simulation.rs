//! Trial execution of a proposal.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Answer, State, split_rejection};
use crate::features::governance::kinds::seat::Plan;
use crate::features::governance::{ProposalKind, RoleChange, terms};
use crate::features::validators::{BYZANTINE_SEATS, PendingSeats, seats};
use crate::operation::Propose;
use crate::rejection::Rejection;
use crate::types::{NodeId, Track};
use crate::working::{ExecError, WorkingState};

/// What a proposal would change if it executed now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Simulation {
    /// The track on which the proposal would open now.
    pub track: Track,
    /// The changes, one per line.
    pub changes: Vec<String>,
    /// Consequences that are allowed, but that the proposer may not intend.
    pub warnings: Vec<String>,
}

/// Executes a change on a copy of the state. Returns `Ok(Err(..))` with the reason if it would
/// fail.
pub fn simulate_proposal(
    state: State<'_>,
    kind: &ProposalKind,
) -> Answer<Result<Simulation, Rejection>> {
    split_rejection(simulate(&mut WorkingState::after_tip(state)?, kind))
}

fn simulate(working: &mut WorkingState<'_>, kind: &ProposalKind) -> Result<Simulation, ExecError> {
    let proposal = Propose::new("", kind.clone()).draft(working)?;
    let mut changes = kind.sentences(Some(&working.chain.parameters));
    let mut warnings = Vec::new();

    match kind {
        ProposalKind::Seat(change) => {
            if let Plan::Request(pending) = change.plan(working)? {
                describe_seats(working, change.node, &pending, &mut changes, &mut warnings)?;
            }
        }
        ProposalKind::Treasury(payment) if working.peek_account(&payment.to)?.is_none() => {
            warnings.push(format!(
                "account {} has never been used; check the address",
                payment.to
            ));
        }
        ProposalKind::Role(RoleChange {
            role,
            account,
            appointed: false,
        }) if working.holders(*role)? == [*account] => {
            warnings.push(format!("the network would have no {role}"));
        }
        ProposalKind::Operators(_) if !working.kind().is_membership_closed() => {
            warnings
                .push("the new operators must renew and sign the network file afterwards".into());
        }
        _ => {}
    }

    let before = working.globals().totals.treasury;
    kind.apply(working, &proposal)?;
    let after = working.globals().totals.treasury;
    if after != before {
        changes.push(format!("treasury: {before} -> {after}"));
        if after.is_zero() {
            warnings.push(
                "the treasury would be empty, so the faucet and the fee grants would stop".into(),
            );
        }
    }

    Ok(Simulation {
        track: proposal.track,
        changes,
        warnings,
    })
}

/// Describes the validator set that a change of `changed` leads to, if all nodes are ready.
fn describe_seats(
    working: &WorkingState<'_>,
    changed: NodeId,
    pending: &PendingSeats,
    changes: &mut Vec<String>,
    warnings: &mut Vec<String>,
) -> Answer<()> {
    let current = &working.chain.validators;
    let mut standbys = seats::standbys(working)?;
    standbys.nodes.remove(&changed);
    standbys.absent_since.clear();
    let overdue = terms::overdue_validators(working)?;
    let next = standbys.next_set(pending, current, &overdue, working.now, |_| true);
    let next = next.as_ref().unwrap_or(current);
    let after = next.len();

    for node in pending
        .requested(current)
        .iter()
        .map(|seat| seat.node)
        .filter(|node| next.get(*node).is_none() && !standbys.nodes.contains(node))
    {
        if after == 1 {
            changes.push(format!(
                "node {node} waits for a third validator, because two would stop if either did"
            ));
        } else if current.get(node).is_some() {
            changes.push(format!(
                "node {node} is no longer a validator, because its term has ended"
            ));
        }
    }

    changes.push(format!(
        "validators: {} -> {after}, once the nodes are up and in sync",
        current.len()
    ));
    if after < BYZANTINE_SEATS {
        warnings.push(format!(
            "fewer than {BYZANTINE_SEATS} validators tolerate no Byzantine validator; add another \
             soon"
        ));
    }
    Ok(())
}
