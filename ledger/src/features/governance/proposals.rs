//! What becomes of proposals: counted when voting ends, carried out by themselves.

use super::{MAX_CHANGES, MAX_TITLE_BYTES, Proposal, ProposalKind, ProposalStatus, SeatChange, Tally, offices};
use crate::features::carbon::credits::{MAX_SAVING_UG, issue};
use crate::features::validators::seats;
use crate::outcome::DueEvent;
use crate::parameters::Parameter;
use crate::records::Due;
use crate::rejection::{Rejection, within};
use crate::state::{StateError, keyspace};
use crate::types::{ProposalId, Uftns};
use crate::working::{Stop, Working};

impl ProposalKind {
    /// Whether it can be carried out as far as that is known beforehand.
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        match self {
            Self::Parameter(changes) => {
                within("changes", changes.len() as u64, 1, MAX_CHANGES as u64)?;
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
            Self::Office(_) => Ok(()),
            Self::CreditImport(import) => {
                within("source (bytes)", import.source.len() as u64, 1, MAX_TITLE_BYTES as u64)?;
                within("amount (ug)", import.amount_ug, 1, MAX_SAVING_UG)
            }
            Self::Seat(SeatChange { key: Some(key), .. }) if !key.is_valid() => Err(Rejection::BadKey(*key)),
            Self::Seat(_) => Ok(()),
        }
    }

    fn apply(&self, working: &mut Working<'_>) -> Result<(), Stop> {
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
            Self::Office(change) => offices::appoint(working, change.office, &change.account, change.appointed),
            Self::CreditImport(import) => issue(working, &import.to, import.amount_ug),
            Self::Seat(change) => seats::change(working, change),
        }
    }

    /// What share of the yes, no and no-with-veto it takes to pass.
    const fn majority(&self) -> Majority {
        match self {
            Self::Seat(_) => Majority::TwoThirds,
            Self::Parameter(_) | Self::Office(_) | Self::CreditImport(_) => Majority::Simple,
        }
    }
}

/// What a proposal needs to pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Majority {
    /// More yes than no.
    Simple,
    /// Two thirds yes, or more.
    TwoThirds,
}

/// What a count comes to, by the rules: quorum, majority, less than a third vetoes.
#[must_use]
pub fn verdict(
    tally: &Tally,
    snapshot_weight: Uftns,
    quorum_ppm: u64,
    majority: Majority,
) -> (ProposalStatus, Option<&'static str>) {
    let [yes, no, abstain, veto] = tally.counted().map(u128::from);
    let turnout = yes.saturating_add(no).saturating_add(abstain).saturating_add(veto);
    let wanted = u128::from(snapshot_weight.0).saturating_mul(u128::from(quorum_ppm));
    if turnout == 0 || turnout.saturating_mul(1_000_000) < wanted {
        (ProposalStatus::Defeated, Some("the quorum was missed"))
    } else if veto.saturating_mul(3) >= turnout {
        (ProposalStatus::Vetoed, Some("a third or more voted no-with-veto"))
    } else if yes <= no.saturating_add(veto) {
        (ProposalStatus::Defeated, Some("not more yes than no"))
    } else if majority == Majority::TwoThirds && yes < no.saturating_add(veto).saturating_mul(2) {
        (ProposalStatus::Defeated, Some("less than two thirds yes"))
    } else {
        (ProposalStatus::Succeeded, None)
    }
}

pub(crate) fn count(working: &mut Working<'_>, id: ProposalId, events: &mut Vec<DueEvent>) -> Result<(), Stop> {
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
    proposal.reason = reason.map(Into::into);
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

pub(crate) fn execute(working: &mut Working<'_>, id: ProposalId, events: &mut Vec<DueEvent>) -> Result<(), Stop> {
    let key = Proposal::key(id);
    let mut proposal: Proposal = working.must_read(&key)?;
    if matches!(proposal.kind, ProposalKind::Seat(_)) && seats::is_changing(working)? {
        // One at a time: after the block that ends this epoch.
        let later = working.now.plus_ms(1);
        working.schedule(later, &Due::Execute(id));
        proposal.executes_at = Some(later);
        working.write(key, &proposal);
        return Ok(());
    }
    match proposal.kind.clone().apply(working) {
        Ok(()) => proposal.status = ProposalStatus::Executed,
        Err(Stop::Rejected(rejection)) => {
            working.abort();
            // The abort also put back the entry of the due queue.
            if let Some(at) = proposal.executes_at {
                working.remove(keyspace::due(at, &Due::Execute(id)));
            }
            proposal.status = ProposalStatus::Failed;
            proposal.reason = Some(rejection.to_string());
        }
        Err(stop) => return Err(stop),
    }
    working.write(key, &proposal);
    events.push(DueEvent::Proposal { proposal: id, status: proposal.status });
    Ok(())
}

/// At the end of a block: gives votes opened in it the weight of that end, fees included.
pub(crate) fn weigh_opened(working: &mut Working<'_>) -> Result<(), StateError> {
    let totals = working.globals().totals;
    let weight = Uftns(totals.balances.0.saturating_add(totals.stakes.0));
    for open in working.globals().open_votes.clone() {
        if open.snapshot == working.height {
            let key = Proposal::key(open.proposal);
            let mut proposal: Proposal = working.must_read(&key)?;
            proposal.snapshot_weight = weight;
            working.write(key, &proposal);
        }
    }
    Ok(())
}
