//! The proposal lifecycle: what the ledger does at each of a proposal's deadlines.
//!
//! Each scheduled action first checks that it still applies, because a proposal can be settled at
//! any time.

use super::count::{Count, Stage};
use super::{
    FailureReason, Office, Proposal, ProposalKind, ProposalStatus, RoleChange, SeatChange, Tally,
    TermRecord, Track, emergency, equal_votes,
};
use crate::movement::Reason;
use crate::outcome::DueEvent;
use crate::records::Due;
use crate::rejection::{Missing, Rejection};
use crate::state::{StateError, decode_record, keyspace};
use crate::types::{Height, ProposalId, TimeMs, Uftns};
use crate::working::{ExecError, WorkingState};

/// Stores a new proposal and schedules its counts. The caller has debited the deposit.
pub(super) fn open(working: &mut WorkingState<'_>, proposal: &Proposal) -> Result<(), ExecError> {
    let globals = working.globals_mut();
    globals.totals.deposits = globals
        .totals
        .deposits
        .checked_add(proposal.deposit)
        .ok_or(Rejection::AmountOverflow)?;
    globals.counters.next_proposal = proposal.id.next();

    let oldest = globals
        .snapshots
        .map_or(proposal.snapshot, |(oldest, _)| oldest);
    globals.snapshots = Some((oldest, proposal.snapshot));

    working.store_proposal(proposal);
    working.write(
        Proposal::unsettled_key(proposal.id),
        &(proposal.id, proposal.snapshot),
    );

    working.schedule(interim_count_at(proposal), &Due::InterimCount(proposal.id));
    working.schedule(proposal.voting_ends, &Due::VotingEnds(proposal.id));
    Ok(())
}

/// Releases the snapshots of settled proposals, and records the total voting power in each proposal
/// that this block opened. Runs at the end of the block, after all fees are charged.
pub(crate) fn update_snapshots(working: &mut WorkingState<'_>) -> Result<(), StateError> {
    let Some((_, newest)) = working.globals().snapshots else {
        return Ok(());
    };

    let oldest = unsettled(working, 1)?
        .first()
        .map(|(_, snapshot)| *snapshot);
    working.globals_mut().snapshots = oldest.map(|oldest| (oldest, newest));
    if newest != working.height {
        return Ok(());
    }

    let globals = working.globals();
    let total_power = if working.kind().is_membership_closed() {
        equal_votes::electorate(working)?
    } else {
        globals.totals.voting_power().0
    };

    // This block's proposals have the highest ids.
    for id in (1..globals.counters.next_proposal.0).rev().map(ProposalId) {
        let proposal: Proposal = working.must_read(&Proposal::key(id))?;
        if proposal.snapshot != working.height {
            break;
        }
        working.store_proposal(&Proposal {
            total_power,
            ..proposal
        });
    }
    Ok(())
}

/// Returns the start of the last tenth of the voting period.
const fn interim_count_at(proposal: &Proposal) -> TimeMs {
    let voting_ms = proposal.rules.voting_ms;
    proposal
        .opened_at
        .plus_ms(voting_ms.saturating_sub(voting_ms.div_ceil(10)))
}

/// Records whether the proposal is passing, so that the final count can detect a late swing.
pub(crate) fn count_interim(
    working: &mut WorkingState<'_>,
    id: ProposalId,
) -> Result<(), ExecError> {
    let mut proposal = working.proposal(id)?;
    if proposal.status != ProposalStatus::Active || proposal.is_extended {
        return Ok(());
    }
    match Count::resume(working, &proposal, Stage::Interim)? {
        Some(tally) => {
            proposal.was_passing = Some(proposal.verdict(&tally).is_ok());
            working.store_proposal(&proposal);
        }
        None => working.schedule(working.now.plus_ms(1), &Due::InterimCount(id)),
    }
    Ok(())
}

/// Counts the votes, over several blocks if necessary. Then extends the vote or decides the
/// proposal.
pub(crate) fn count_final(
    working: &mut WorkingState<'_>,
    id: ProposalId,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let mut proposal = working.proposal(id)?;
    if proposal.status != ProposalStatus::Active || working.now < proposal.voting_ends {
        return Ok(());
    }

    let Some(tally) = Count::resume(working, &proposal, Stage::Final)? else {
        working.schedule(working.now.plus_ms(1), &Due::VotingEnds(id));
        return Ok(());
    };

    // An interim count that is still unfinished cannot rule out a swing.
    if proposal.is_extended || proposal.was_passing == Some(proposal.verdict(&tally).is_ok()) {
        return decide(working, &mut proposal, tally, events);
    }

    // The result has swung since the interim count, so the vote is extended, once.
    proposal.is_extended = true;
    proposal.voting_ends = working.now.plus_ms(proposal.rules.extension_ms());
    working.schedule(proposal.voting_ends, &Due::VotingEnds(id));
    working.store_proposal(&proposal);
    Ok(())
}

fn decide(
    working: &mut WorkingState<'_>,
    proposal: &mut Proposal,
    tally: Tally,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    proposal.tally = tally;
    let forfeited = if proposal.refunds_deposit(&tally) {
        Uftns::ZERO
    } else {
        proposal.deposit
    };
    release_deposit(working, proposal, forfeited)?;

    let verdict = proposal.verdict(&tally);
    if proposal.track == Track::Emergency {
        emergency::settle(working, proposal, verdict.is_ok())?;
    }

    match verdict {
        Err(reason) => settle(
            working,
            proposal,
            ProposalStatus::Defeated,
            Some(reason),
            events,
        ),
        Ok(()) if proposal.track == Track::Emergency => {
            proposal.executes_at = Some(working.now);
            settle(working, proposal, ProposalStatus::Executed, None, events)
        }
        Ok(()) => {
            proposal.status = ProposalStatus::Queued;
            // Signals to enact the proposal must not count as signals to cancel it.
            proposal.guardians.clear();
            events.push(DueEvent::Proposal {
                proposal: proposal.id,
                status: proposal.status,
            });
            queue(working, proposal, proposal.execution_after(working.now));
            Ok(())
        }
    }
}

fn queue(working: &mut WorkingState<'_>, proposal: &mut Proposal, at: TimeMs) {
    proposal.executes_at = Some(at);
    working.schedule(at, &Due::Execute(proposal.id));
    working.store_proposal(proposal);
}

/// Executes a queued proposal. If the change is rejected, the proposal fails and nothing else
/// changes.
pub(crate) fn execute(
    working: &mut WorkingState<'_>,
    id: ProposalId,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let mut proposal = working.proposal(id)?;
    if proposal.status != ProposalStatus::Queued {
        return Ok(());
    }
    if let Some(wait_ms) = proposal.kind.wait_ms(working)? {
        queue(working, &mut proposal, working.now.plus_ms(wait_ms));
        return Ok(());
    }

    let checked = refresh_election(working, &mut proposal)
        .and_then(|()| equal_votes::check_proposer(working, &proposal))
        .and_then(|()| proposal.kind.check(working));
    match checked.and_then(|()| proposal.kind.apply(working, &proposal)) {
        Ok(_) if matches!(proposal.kind, ProposalKind::Canary(_)) => {
            proposal.status = ProposalStatus::Canary;
            events.push(DueEvent::Proposal {
                proposal: id,
                status: proposal.status,
            });
            working.store_proposal(&proposal);
            Ok(())
        }
        Ok(undo) => {
            proposal.undo = undo;
            settle(
                working,
                &mut proposal,
                ProposalStatus::Executed,
                None,
                events,
            )
        }
        Err(ExecError::Rejected(rejection)) => {
            working.abort();
            settle(
                working,
                &mut proposal,
                ProposalStatus::Failed,
                Some(FailureReason::Rejected(rejection)),
                events,
            )
        }
        Err(error) => Err(error),
    }
}

/// Prepares an automatic election for execution, so that it undoes no vote that executed after it
/// opened.
///
/// Rejects if the holder has been removed from office. A validator keeps its current key. Other
/// proposals are unchanged.
fn refresh_election(working: &WorkingState<'_>, proposal: &mut Proposal) -> Result<(), ExecError> {
    match (proposal.proposer, &mut proposal.kind) {
        (None, ProposalKind::Seat(SeatChange { node, key })) => {
            let seat = working
                .chain
                .validators
                .get(*node)
                .ok_or(Rejection::Unknown(Missing::Validator(*node)))?;
            *key = Some(seat.key);
        }
        (None, ProposalKind::Role(RoleChange { role, account, .. })) => {
            // A dismissal clears `election_at`. A term that has only run out keeps it.
            let term =
                working.read::<TermRecord>(&TermRecord::key(Office::Role(*role, *account)))?;
            term.and_then(|term| term.election_at)
                .ok_or(Rejection::MissingRole {
                    role: *role,
                    account: *account,
                })?;
        }
        _ => {}
    }
    Ok(())
}

/// Gives a proposal its final status and stores it.
pub(super) fn settle(
    working: &mut WorkingState<'_>,
    proposal: &mut Proposal,
    status: ProposalStatus,
    reason: Option<FailureReason>,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    proposal.status = status;
    proposal.reason = reason;
    unschedule(working, proposal);
    working.store_proposal(proposal);
    working.remove(Proposal::unsettled_key(proposal.id));
    events.push(DueEvent::Proposal {
        proposal: proposal.id,
        status,
    });
    Ok(())
}

/// Removes a proposal's scheduled actions and its unfinished interim count.
pub(super) fn unschedule(working: &mut WorkingState<'_>, proposal: &Proposal) {
    let id = proposal.id;
    working.remove(keyspace::due(
        interim_count_at(proposal),
        &Due::InterimCount(id),
    ));
    working.remove(keyspace::due(proposal.voting_ends, &Due::VotingEnds(id)));
    if let Some(at) = proposal.executes_at {
        working.remove(keyspace::due(at, &Due::Execute(id)));
    }
    working.remove(Count::key(id, Stage::Interim));
}

/// Pays `forfeited` of the deposit to the treasury, and the rest back to the proposer.
pub(super) fn release_deposit(
    working: &mut WorkingState<'_>,
    proposal: &Proposal,
    forfeited: Uftns,
) -> Result<(), ExecError> {
    let Some(proposer) = proposal.proposer else {
        return Ok(());
    };
    let totals = &mut working.globals_mut().totals;
    totals.deposits = totals
        .deposits
        .checked_sub(proposal.deposit)
        .ok_or(Rejection::AmountOverflow)?;
    totals.treasury = totals
        .treasury
        .checked_add(forfeited)
        .ok_or(Rejection::AmountOverflow)?;
    working.credit(
        &proposer,
        proposal
            .deposit
            .checked_sub(forfeited)
            .ok_or(Rejection::AmountOverflow)?,
        Reason::DepositRefund,
    )
}

/// Returns the id and snapshot height of up to `limit` unsettled proposals, oldest first.
pub(super) fn unsettled(
    working: &WorkingState<'_>,
    limit: usize,
) -> Result<Vec<(ProposalId, Height)>, StateError> {
    working
        .scan(Proposal::UNSETTLED, limit)?
        .iter()
        .map(|(key, value)| decode_record(key, value))
        .collect()
}
