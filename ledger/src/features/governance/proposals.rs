//! Proposal lifecycle: tallying when voting ends, then automatic execution.

use super::{
    FailureReason, MAX_CHANGES, MAX_TITLE_BYTES, Proposal, ProposalKind, ProposalStatus, SeatChange, Tally,
    equal_votes, roles,
};
use crate::features::carbon::credits::{MAX_SAVING_UG, issue};
use crate::features::validators::seats;
use crate::outcome::DueEvent;
use crate::parameters::Parameter;
use crate::records::Due;
use crate::rejection::{Field, Rejection, within};
use crate::state::{StateError, keyspace};
use crate::types::{ProposalId, Uftns};
use crate::working::{ExecError, WorkingState};

impl ProposalKind {
    /// Runs the stateless validation of the proposed change.
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        match self {
            Self::Parameter(changes) => {
                within(Field::Changes, changes.len() as u64, 1, MAX_CHANGES as u64)?;
                let mut seen = std::collections::BTreeSet::new();
                for change in changes {
                    let (min, max) = change.parameter.bounds();
                    if !change.parameter.allows(change.value) {
                        let (parameter, found) = (change.parameter, change.value);
                        return Err(Rejection::ParameterBounds { parameter, found, min, max });
                    }
                    if !seen.insert(change.parameter) {
                        return Err(Rejection::ParameterTwice(change.parameter));
                    }
                }
                Ok(())
            }
            Self::Role(_) => Ok(()),
            Self::CreditImport(import) => {
                within(Field::Source, import.source.len() as u64, 1, MAX_TITLE_BYTES as u64)?;
                within(Field::Credits, import.amount_ug, 1, MAX_SAVING_UG)
            }
            Self::Seat(SeatChange { key: Some(key), .. }) if !key.is_valid() => Err(Rejection::BadKey(*key)),
            Self::Seat(_) => Ok(()),
        }
    }

    fn apply(&self, working: &mut WorkingState<'_>) -> Result<(), ExecError> {
        self.check()?;
        match self {
            Self::Parameter(changes) => {
                for change in changes {
                    working.chain.parameters.0.insert(change.parameter, change.value);
                }
                let parameters = working.chain.parameters.clone();
                working.write(keyspace::PARAMETERS.to_vec(), &parameters);
                Ok(())
            }
            Self::Role(change) => roles::appoint(working, change.role, &change.account, change.appointed),
            Self::CreditImport(import) => issue(working, &import.to, import.amount_ug),
            Self::Seat(change) => seats::change(working, change),
        }
    }

    /// Returns the majority required to pass. Abstentions do not count.
    const fn majority(&self) -> Majority {
        match self {
            Self::Seat(_) => Majority::TwoThirds,
            Self::Parameter(_) | Self::Role(_) | Self::CreditImport(_) => Majority::Simple,
        }
    }
}

/// The majority that a proposal needs to pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Majority {
    /// More yes than no votes.
    Simple,
    /// At least two thirds yes votes.
    TwoThirds,
}

/// Returns the result of a tally. To pass, a proposal needs a quorum, a majority, and vetoes below one third.
#[must_use]
pub fn verdict(
    tally: &Tally,
    snapshot_weight: Uftns,
    quorum_ppm: u64,
    majority: Majority,
) -> (ProposalStatus, Option<FailureReason>) {
    let [yes, no, abstain, veto] = tally.counted().map(u128::from);
    let turnout = yes.saturating_add(no).saturating_add(abstain).saturating_add(veto);
    let wanted = u128::from(snapshot_weight.0).saturating_mul(u128::from(quorum_ppm));
    if turnout == 0 || turnout.saturating_mul(1_000_000) < wanted {
        (ProposalStatus::Defeated, Some(FailureReason::NoQuorum))
    } else if veto.saturating_mul(3) >= turnout {
        (ProposalStatus::Vetoed, Some(FailureReason::Vetoed))
    } else if yes <= no.saturating_add(veto) {
        (ProposalStatus::Defeated, Some(FailureReason::NoMajority))
    } else if majority == Majority::TwoThirds && yes < no.saturating_add(veto).saturating_mul(2) {
        (ProposalStatus::Defeated, Some(FailureReason::NoSupermajority))
    } else {
        (ProposalStatus::Succeeded, None)
    }
}

pub(crate) fn count(
    working: &mut WorkingState<'_>,
    id: ProposalId,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let key = Proposal::key(id);
    let mut proposal: Proposal = working.must_read(&key)?;
    let quorum_ppm = working.parameter(Parameter::QuorumPpm);
    let (status, reason) = verdict(&proposal.tally, proposal.snapshot_weight, quorum_ppm, proposal.kind.majority());
    let globals = working.globals_mut();
    globals.open_votes.retain(|open| open.proposal != id);
    let totals = &mut globals.totals;
    totals.deposits = totals.deposits.checked_sub(proposal.deposit).ok_or(Rejection::AmountOverflow)?;
    if status == ProposalStatus::Vetoed {
        totals.treasury = totals.treasury.checked_add(proposal.deposit).ok_or(Rejection::AmountOverflow)?;
    } else {
        working.credit(&proposal.proposer, proposal.deposit)?;
    }
    events.push(DueEvent::Proposal { proposal: id, status });
    proposal.status = status;
    proposal.reason = reason;
    if status == ProposalStatus::Succeeded {
        let executes_at = working.now.plus_ms(working.parameter(Parameter::TimelockMs));
        proposal.status = ProposalStatus::Queued;
        proposal.executes_at = Some(executes_at);
        working.schedule(executes_at, &Due::Execute(id));
        events.push(DueEvent::Proposal { proposal: id, status: ProposalStatus::Queued });
    }
    working.write(key, &proposal);
    Ok(())
}

pub(crate) fn execute(
    working: &mut WorkingState<'_>,
    id: ProposalId,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let key = Proposal::key(id);
    let mut proposal: Proposal = working.must_read(&key)?;
    if matches!(proposal.kind, ProposalKind::Seat(_)) && seats::is_changing(working)? {
        // Only one validator-set change may be pending at a time. Retry after the last block of this epoch.
        let later = working.now.plus_ms(1);
        working.schedule(later, &Due::Execute(id));
        proposal.executes_at = Some(later);
        working.write(key, &proposal);
        return Ok(());
    }
    match proposal.kind.clone().apply(working) {
        Ok(()) => proposal.status = ProposalStatus::Executed,
        Err(ExecError::Rejected(rejection)) => {
            working.abort();
            // The rollback also restored this action's entry in the queue of scheduled actions, so remove it again.
            if let Some(at) = proposal.executes_at {
                working.remove(keyspace::due(at, &Due::Execute(id)));
            }
            proposal.status = ProposalStatus::Failed;
            proposal.reason = Some(FailureReason::Rejected(rejection));
        }
        Err(stop) => return Err(stop),
    }
    working.write(key, &proposal);
    events.push(DueEvent::Proposal { proposal: id, status: proposal.status });
    Ok(())
}

/// Records the total voting weight in each proposal opened by this block. Runs at the end of the block, after all fees
/// are charged.
pub(crate) fn set_snapshot_weights(working: &mut WorkingState<'_>) -> Result<(), StateError> {
    let totals = working.globals().totals;
    let weight = Uftns(totals.balances.0.saturating_add(totals.stakes.0));
    for open in working.globals().open_votes.clone() {
        if open.snapshot == working.height {
            let key = Proposal::key(open.proposal);
            let mut proposal: Proposal = working.must_read(&key)?;
            proposal.snapshot_weight =
                if working.kind().is_private() { equal_votes::electorate(working)? } else { weight };
            working.write(key, &proposal);
        }
    }
    Ok(())
}
