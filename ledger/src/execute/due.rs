//! Scheduled actions. Before its transactions, each block runs the due actions, earliest first.

use crate::features::escrow::{MandateRecord, close};
use crate::features::governance::canary;
use crate::features::governance::{elections, lifecycle};
use crate::features::market::listing;
use crate::features::payments::schedule;
use crate::features::staking::bond;
use crate::features::{auction, dividends, freeze, quota};
use crate::outcome::DueEvent;
use crate::records::Due;
use crate::state::{StateError, keyspace};
use crate::working::{ExecError, WorkingState};

/// Maximum number of scheduled actions that one block processes. The rest wait for the next block.
pub const MAX_DUE_PER_BLOCK: usize = 256;

/// Runs the scheduled actions that are due at the block's time.
pub(crate) fn run(working: &mut WorkingState<'_>) -> Result<Vec<DueEvent>, StateError> {
    let mut events = Vec::new();
    for (key, _) in working.scan(keyspace::DUE, MAX_DUE_PER_BLOCK)? {
        let (at, due) = keyspace::parse_due(&key)?;
        if at > working.now {
            break;
        }
        // Remove the entry even if the action fails.
        working.remove(key);
        working.commit();
        let before = events.len();
        match run_action(working, &due, &mut events) {
            Ok(()) => {}
            Err(ExecError::State(error)) => return Err(error),
            // Record the failure and continue. The rejection is deterministic, so returning an error would halt every
            // node, and would halt it again after each restart.
            Err(ExecError::Rejected(rejection)) => {
                working.abort();
                events.truncate(before);
                events.push(DueEvent::Failed { due, rejection });
            }
        }
        working.commit();
    }
    Ok(events)
}

fn run_action(working: &mut WorkingState<'_>, due: &Due, events: &mut Vec<DueEvent>) -> Result<(), ExecError> {
    match due {
        Due::InterimCount(proposal) => lifecycle::count_interim(working, *proposal),
        Due::Election(office) => elections::open(working, *office, events),
        Due::VotingEnds(proposal) => lifecycle::count_final(working, *proposal, events),
        Due::Execute(proposal) => lifecycle::execute(working, *proposal, events),
        Due::DecideCanary(proposal) => canary::rollout::decide(working, *proposal, events),
        Due::EscrowDeadline(escrow) => close::expire(working, escrow, events),
        Due::FreezeEnds(scope) => freeze::operations::expire(working, scope, events),
        Due::Payment(schedule) => schedule::pay_due(working, schedule, events),
        Due::AuctionEnds(auction) => auction::operations::close(working, auction, events),
        Due::QuarterEnds => dividends::end_quarter(working, events),
        Due::QuotaLoanEnds(offer) => quota::trade::give_back(working, offer, events),
        Due::QuotaDrawEnds(task) => quota::draw::end_draw(working, task, events),
        Due::ListingEnds(listing) => listing::end_listing(working, listing, events),
        Due::MandateExpires(mandate) => {
            working.remove(MandateRecord::key(mandate));
            Ok(())
        }
        Due::Unbonding(account) => bond::release(working, account, events),
    }
}
