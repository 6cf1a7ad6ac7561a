//! Automatic elections. Before a term ends, the ledger opens a proposal to re-elect the holder.

use super::propose::Propose;
use super::{Office, ProposalKind, RoleChange, SeatChange, TermRecord, lifecycle};
use crate::outcome::DueEvent;
use crate::working::{ExecError, WorkingState};

/// Opens the proposal to re-elect an office holder, if the holder is still in office and eligible.
pub(crate) fn open(
    working: &mut WorkingState<'_>,
    office: Office,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let term = working.read::<TermRecord>(&TermRecord::key(office))?;
    let Some(until) = term
        .filter(|term| term.election_at.is_some_and(|at| at <= working.now))
        .and_then(|term| term.until)
    else {
        return Ok(());
    };

    let (title, kind) = match office {
        Office::Role(role, account) => (
            format!("Re-elect {role} {account}"),
            ProposalKind::Role(RoleChange {
                role,
                account,
                appointed: true,
            }),
        ),
        Office::Validator(node) => {
            let Some(seat) = working.chain.validators.get(node) else {
                return Ok(());
            };
            (
                format!("Re-elect validator {node}"),
                ProposalKind::Seat(SeatChange {
                    node,
                    key: Some(seat.key),
                }),
            )
        }
    };

    let description =
        format!("The current term ends at {until}. Any account may propose another candidate.");
    let proposal = match (Propose {
        description,
        ..Propose::new(title, kind)
    })
    .draft(working)
    {
        Ok(proposal) => proposal,
        // The holder has reached the term limit, or is jailed.
        Err(ExecError::Rejected(_)) => return Ok(()),
        Err(error) => return Err(error),
    };

    events.push(DueEvent::Proposal {
        proposal: proposal.id,
        status: proposal.status,
    });
    lifecycle::open(working, &proposal)
}
