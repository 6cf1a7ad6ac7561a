//! Voting in a private mesh. Each member has one vote, and voting ends as soon as the result is certain.
//!
//! The electorate is the members at the end of the block that opens the proposal, minus those removed since. Weights
//! count votes instead of uFTNS.

use super::{Choice, Majority, Proposal, VoteRecord, verdict};
use crate::features::members::MemberRecord;
use crate::parameters::Parameter;
use crate::records::Due;
use crate::state::{StateError, keyspace};
use crate::types::{AccountId, Uftns};
use crate::working::{ExecError, WorkingState};

/// Returns the number of members that may vote on a new proposal.
pub(super) fn electorate(working: &WorkingState<'_>) -> Result<Uftns, StateError> {
    Ok(Uftns(working.members()?.iter().filter(|member| member.may_vote(working.now)).count() as u64))
}

/// Returns a member's weight: 1 if it belongs to the proposal's electorate, otherwise 0.
pub(super) fn weight(working: &WorkingState<'_>, proposal: &Proposal, voter: &AccountId) -> Result<Uftns, ExecError> {
    Ok(Uftns(working.must_be_member(voter)?.may_vote(proposal.opened_at).into()))
}

/// Ends the voting now if the missing votes cannot change the result. The next block then counts the votes. The caller
/// writes the proposal.
pub(super) fn end_if_certain(working: &mut WorkingState<'_>, proposal: &mut Proposal) {
    let (total, quorum_ppm) = (proposal.snapshot_weight, working.parameter(Parameter::QuorumPpm));
    let missing = Uftns(total.0.saturating_sub(proposal.tally.voters));
    let result_with = |choice, votes: Uftns| {
        let mut tally = proposal.tally;
        tally.change(choice, votes, votes.0, true);
        verdict(&tally, total, quorum_ppm, Majority::Simple).0
    };
    let result = result_with(Choice::Abstain, Uftns::ZERO);
    if [Choice::Yes, Choice::No].into_iter().all(|choice| result_with(choice, missing) == result) {
        let due = Due::VotingEnds(proposal.id);
        working.remove(keyspace::due(proposal.voting_ends, &due));
        proposal.voting_ends = working.now;
        working.schedule(proposal.voting_ends, &due);
    }
}

/// Takes a removed member out of the electorate of every open proposal, and discards its votes.
pub(crate) fn withdraw(working: &mut WorkingState<'_>, member: &MemberRecord) -> Result<(), StateError> {
    for open in working.globals().open_votes.clone() {
        let key = Proposal::key(open.proposal);
        let mut proposal: Proposal = working.must_read(&key)?;
        // The electorate of a proposal from this block has not been counted yet.
        let is_running = open.snapshot < working.height && working.now < proposal.voting_ends;
        if !is_running || !member.may_vote(proposal.opened_at) {
            continue;
        }
        let vote_key = VoteRecord::key(open.proposal, &member.account);
        if let Some(vote) = working.read::<VoteRecord>(&vote_key)? {
            proposal.tally.change(vote.choice, vote.weight, vote.weight.0, false);
            proposal.tally.voters = proposal.tally.voters.saturating_sub(1);
            working.remove(vote_key);
        }
        proposal.snapshot_weight = Uftns(proposal.snapshot_weight.0.saturating_sub(1));
        end_if_certain(working, &mut proposal);
        working.write(key, &proposal);
    }
    Ok(())
}
