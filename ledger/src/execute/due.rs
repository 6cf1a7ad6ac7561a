//! Scheduled actions. Before its transactions, each block runs the due actions, earliest first.

use crate::features::escrow::{Escrow, close, mandate_record};
use crate::features::governance::canary;
use crate::features::governance::{elections, lifecycle, streams};
use crate::features::staking::bond;
use crate::features::{awards, dividends, freeze};
use crate::outcome::DueEvent;
use crate::records::{Due, Lane};
use crate::state::{StateError, keyspace};
use crate::working::{ExecError, WorkingState};

/// Maximum number of scheduled actions that one block processes in each lane of the queue. The rest
/// wait for the next block.
pub const MAX_DUE_PER_BLOCK: usize = 256;

/// Runs the scheduled actions that are due at the block's time.
pub(crate) fn run(working: &mut WorkingState<'_>) -> Result<Vec<DueEvent>, StateError> {
    let mut events = Vec::new();
    for lane in Lane::running(false) {
        // An action in an earlier lane may have begun or ended a freeze.
        if Lane::running(working.globals().frozen_since.is_some()).contains(lane) {
            run_lane(working, *lane, &mut events)?;
        }
    }
    Ok(events)
}

fn run_lane(
    working: &mut WorkingState<'_>,
    lane: Lane,
    events: &mut Vec<DueEvent>,
) -> Result<(), StateError> {
    let now = if lane == Lane::Cleanup {
        working.steady_now()?
    } else {
        working.now
    };

    for (key, _) in working.scan(&keyspace::due_lane(lane), MAX_DUE_PER_BLOCK)? {
        let (at, due) = keyspace::parse_due(&key)?;
        if at > now {
            break;
        }

        // Remove the entry even if the action fails.
        working.remove(key);
        working.commit();

        let before = events.len();
        match run_action(working, &due, events) {
            Ok(()) => {}
            Err(ExecError::State(error)) => return Err(error),
            // Record the failure and continue. The rejection is deterministic, so returning an
            // error would halt every node, and would halt it again after each restart.
            Err(ExecError::Rejected(rejection)) => {
                working.abort();
                events.truncate(before);
                events.push(DueEvent::Failed { due, rejection });
            }
        }
        working.commit();
    }
    Ok(())
}

fn run_action(
    working: &mut WorkingState<'_>,
    due: &Due,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    match due {
        Due::InterimCount(proposal) => lifecycle::count_interim(working, *proposal),
        Due::Election(office) => elections::open(working, *office, events),
        Due::VotingEnds(proposal) => lifecycle::count_final(working, *proposal, events),
        Due::Execute(proposal) => lifecycle::execute(working, *proposal, events),
        Due::DecideCanary(proposal) => canary::rollout::decide(working, *proposal, events),
        Due::EscrowDeadline(escrow) => close::expire(working, escrow, events),
        Due::DeleteEscrow(escrow) => {
            working.remove(Escrow::key(escrow));
            Ok(())
        }
        Due::FreezeEnds(scope) => freeze::operations::expire(working, scope, events),
        Due::Instalment(proposal) => streams::pay_due(working, *proposal, events),
        Due::QuarterEnds => dividends::end_quarter(working, events),
        Due::AwardDeadline(id) => awards::operations::conclude(working, id, events),
        Due::MandateExpires(mandate) => mandate_record::expire(working, mandate),
        Due::DeleteMandate(mandate) => mandate_record::delete(working, mandate),
        Due::Unbonding(account) => bond::release(working, account, events),
    }
}
