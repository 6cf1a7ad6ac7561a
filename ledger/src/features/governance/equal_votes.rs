//! Voting in a private mesh. Each member has one vote.
//!
//! The electorate is the members at the end of the block that opens the proposal, minus those
//! removed since.

use std::collections::BTreeMap;

use super::{Proposal, ProposalKind, ProposalStatus, VoteRecord, early_end, lifecycle};
use crate::features::members::MemberRecord;
use crate::records::Due;
use crate::rejection::{Limit, Rejection};
use crate::state::StateError;
use crate::types::{AccountId, TimeMs};
use crate::working::leap::Leap;
use crate::working::{ExecError, WorkingState};

/// Maximum number of unsettled proposals whose electorate is updated when a member is removed or
/// time goes back.
const MAX_UPDATED: usize = 1_000;
/// Once this many proposals are unsettled, only operators may open more.
const MAX_UNSETTLED: usize = 100;

/// Returns the number of members that may vote on a new proposal.
pub(super) fn electorate(working: &WorkingState<'_>) -> Result<u64, StateError> {
    Ok(working
        .members()?
        .iter()
        .filter(|member| member.may_vote(working.now))
        .count() as u64)
}

/// Rejects a change to a private mesh unless its proposer is currently an operator. Members are
/// often offline, so a single vote can be a majority.
pub(super) fn check_proposer(
    working: &WorkingState<'_>,
    proposal: &Proposal,
) -> Result<(), ExecError> {
    let needs_operator =
        working.kind().is_membership_closed() && proposal.kind != ProposalKind::Text;
    match proposal.proposer {
        Some(proposer) if needs_operator => working.must_be_operator(&proposer).map(drop),
        _ => Ok(()),
    }
}

/// Limits the proposals of plain members. They cost nothing, and could otherwise push an operator's
/// proposal beyond [`MAX_UPDATED`], where the vote of a removed member would still count.
pub(super) fn check_room(
    working: &WorkingState<'_>,
    proposer: &AccountId,
) -> Result<(), ExecError> {
    if !working.kind().is_membership_closed()
        || working.is_operator(&working.must_be_member(proposer)?)
    {
        return Ok(());
    }
    let found = lifecycle::unsettled(working, MAX_UPDATED)?.len() as u64;
    let max = MAX_UNSETTLED as u64;
    if found < max {
        Ok(())
    } else {
        Err(Rejection::TooMany {
            what: Limit::Proposals,
            found,
            max,
        }
        .into())
    }
}

/// Takes a removed member out of the electorate of every open proposal, and discards its votes.
pub(crate) fn withdraw(
    working: &mut WorkingState<'_>,
    member: &MemberRecord,
) -> Result<(), StateError> {
    for (id, snapshot) in lifecycle::unsettled(working, MAX_UPDATED)? {
        let mut proposal: Proposal = working.must_read(&Proposal::key(id))?;
        // The electorate of a proposal from this block has not been counted yet.
        let is_running = snapshot < working.height && proposal.must_be_open(working.now).is_ok();
        if is_running && member.may_vote(proposal.opened_at) {
            working.remove(VoteRecord::key(id, &member.account));
            proposal.total_power = proposal.total_power.saturating_sub(1);
            working.store_proposal(&proposal);
            early_end::end_if_certain(working, &mut proposal, None)?;
        }
    }
    Ok(())
}

/// Handles a rewind of block time: moves the members' join times and the proposals' opening times
/// to before the new time. Their order decides who may vote, so it is preserved.
pub(crate) fn on_rewind(working: &mut WorkingState<'_>) -> Result<(), StateError> {
    let mut members = working.members()?;
    let mut proposals: Vec<Proposal> = Vec::new();
    for (id, _) in lifecycle::unsettled(working, MAX_UPDATED)? {
        proposals.push(working.must_read(&Proposal::key(id))?);
    }

    let admissions = members.iter_mut().map(|member| &mut member.joined);
    let openings = proposals.iter_mut().map(|proposal| &mut proposal.opened_at);
    let mut by_time: BTreeMap<TimeMs, Vec<&mut TimeMs>> = BTreeMap::new();
    for stamp in admissions.chain(openings) {
        by_time.entry(*stamp).or_default().push(stamp);
    }

    // From the latest to the earliest, move each distinct time before its successor.
    let mut moved = working.now;
    for (time, stamps) in by_time.into_iter().rev() {
        moved = time.min(TimeMs(moved.0.saturating_sub(1)));
        for stamp in stamps {
            *stamp = moved;
        }
    }

    for member in &members {
        working.write(MemberRecord::key(member.node), member);
    }
    for proposal in &proposals {
        working.store_proposal(proposal);
    }
    Ok(())
}

/// Moves the end of each vote and timelock by a leap in block time, so that its remaining time is
/// unchanged.
pub(crate) fn shift_deadlines(
    working: &mut WorkingState<'_>,
    leap: Leap,
) -> Result<(), StateError> {
    for (id, _) in lifecycle::unsettled(working, MAX_UPDATED)? {
        let mut proposal: Proposal = working.must_read(&Proposal::key(id))?;
        match (proposal.status, proposal.executes_at) {
            (ProposalStatus::Active, _) => {
                proposal.voting_ends =
                    leap.reschedule(working, proposal.voting_ends, &Due::VotingEnds(id))?;
            }
            (ProposalStatus::Queued, Some(at)) => {
                proposal.executes_at = Some(leap.reschedule(working, at, &Due::Execute(id))?);
            }
            _ => continue,
        }
        proposal.not_before = proposal.not_before.map(|time| leap.shift(time));
        working.store_proposal(&proposal);
    }
    Ok(())
}
