//! Ending a vote as soon as its result is certain, in a private mesh and on a test network.
//!
//! Only direct votes are certain, because a delegator can still override its delegate. All other
//! power counts as missing, with the highest possible bonus. The check can therefore overlook a
//! certain result, and the vote then runs to its deadline.

use std::collections::BTreeMap;

use super::{Choice, Proposal, Tally, VoteRecord, lifecycle, power};
use crate::features::members::MAX_MEMBERS;
use crate::records::Due;
use crate::state::StateError;
use crate::types::AccountId;
use crate::working::WorkingState;

/// Only a vote with at least this share of all power triggers the check, so that Sybil accounts on
/// a public network cannot make their votes expensive to execute.
const MIN_VOTER_PPM: u64 = 10_000;

/// Returns whether a vote on this network ends once its result is certain.
pub(crate) fn applies(working: &WorkingState<'_>) -> bool {
    working.kind().is_membership_closed() || working.chain.context.chain.is_test_network()
}

/// Ends the voting if a vote has made the result certain. `own_power` is the voter's power without
/// delegations.
pub(super) fn after_vote(
    working: &mut WorkingState<'_>,
    proposal: &mut Proposal,
    voter: &AccountId,
    own_power: u64,
) -> Result<(), StateError> {
    if applies(working) && own_power >= power::share(proposal.total_power, MIN_VOTER_PPM) {
        end_if_certain(working, proposal, Some(voter))?;
    }
    Ok(())
}

/// Ends the voting now if the missing votes can change neither the result nor who gets the deposit.
/// The next block then counts the votes.
pub(super) fn end_if_certain(
    working: &mut WorkingState<'_>,
    proposal: &mut Proposal,
    last_voter: Option<&AccountId>,
) -> Result<(), StateError> {
    let tally = direct_tally(working, proposal, last_voter)?;
    let missing = proposal.total_power.saturating_sub(tally.turnout());
    let bonus = power::share(missing, power::max_bonus_ppm(working, proposal));

    for choice in Choice::ALL {
        let mut complete = tally;
        complete.add(*choice, missing, bonus);
        if result(proposal, &complete) != result(proposal, &tally) {
            return Ok(());
        }
    }

    lifecycle::unschedule(working, proposal);
    proposal.voting_ends = working.now;
    proposal.was_passing = Some(proposal.verdict(&tally).is_ok());
    working.schedule(proposal.voting_ends, &Due::VotingEnds(proposal.id));
    working.store_proposal(proposal);
    Ok(())
}

/// Returns whether the proposal passes with this tally, and whether its proposer loses a deposit.
fn result(proposal: &Proposal, tally: &Tally) -> (bool, bool) {
    let loses_deposit = !proposal.deposit.is_zero() && !proposal.refunds_deposit(tally);
    (proposal.verdict(tally).is_ok(), loses_deposit)
}

/// Adds up the own power of `last_voter` and of the first [`MAX_MEMBERS`] voters. In a private
/// mesh, these are all voters.
fn direct_tally(
    working: &WorkingState<'_>,
    proposal: &Proposal,
    last_voter: Option<&AccountId>,
) -> Result<Tally, StateError> {
    let mut votes: BTreeMap<AccountId, VoteRecord> = working
        .scan_owned(&VoteRecord::keys_of(proposal.id), None, MAX_MEMBERS)?
        .into_iter()
        .collect();
    if let Some(voter) = last_voter {
        votes.insert(
            *voter,
            working.must_read(&VoteRecord::key(proposal.id, voter))?,
        );
    }

    let mut tally = Tally::default();
    for (voter, vote) in &votes {
        let own = power::own(working, proposal, voter)?;
        tally.add(vote.choice, own, power::share(own, vote.bonus_ppm));
    }
    Ok(tally)
}
