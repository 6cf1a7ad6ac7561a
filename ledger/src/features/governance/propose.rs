//! Opening a proposal.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{MAX_TITLE_BYTES, Proposal, ProposalKind, ProposalStatus, Tally};
use crate::features::upgrades;
use crate::parameters::Parameter;
use crate::records::{Due, OpenVote};
use crate::rejection::{Field, Rejection, within};
use crate::types::{AccountId, ProposalId, TimeMs, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Maximum number of proposals open for voting at once.
pub const MAX_OPEN: usize = 20;
/// Maximum number of open proposals per account.
pub const MAX_OPEN_PER_ACCOUNT: usize = 3;

/// Opens a proposal for voting. The deposit is refunded unless the proposal is vetoed.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Propose {
    /// The title, at most [`MAX_TITLE_BYTES`](crate::features::governance::MAX_TITLE_BYTES) bytes.
    pub title: String,
    /// The change to execute automatically if the proposal passes.
    pub kind: ProposalKind,
}

/// A proposal was opened.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    thiserror::Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("proposal {proposal} opened, voting ends at {voting_ends}")]
pub struct Proposed {
    pub proposal: ProposalId,
    /// Time at which voting ends.
    pub voting_ends: TimeMs,
}

impl Propose {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<Proposed, ExecError> {
        within(Field::Title, self.title.len() as u64, 1, MAX_TITLE_BYTES as u64)?;
        if let Some(control) = self.title.chars().find(|letter| letter.is_control())
            && upgrades::protocol(working)?.version >= upgrades::PLAIN_TITLES
        {
            return Err(Rejection::ControlInTitle(control.into()).into());
        }
        self.kind.check()?;
        if working.kind().is_private() && matches!(self.kind, ProposalKind::Seat(_)) {
            return Err(Rejection::ValidatorsAutomatic.into());
        }
        self.open(working, call.account)
    }

    fn open(&self, working: &mut WorkingState<'_>, proposer: AccountId) -> Result<Proposed, ExecError> {
        let open_votes = working.globals().open_votes.clone();
        let mut own = 0_usize;
        for open in &open_votes {
            let proposal: Proposal = working.must_read(&Proposal::key(open.proposal))?;
            own = own.saturating_add(usize::from(proposal.proposer == proposer));
        }
        for (open, max) in [(open_votes.len(), MAX_OPEN), (own, MAX_OPEN_PER_ACCOUNT)] {
            if open >= max {
                return Err(Rejection::TooManyProposals { open: open as u64, max: max as u64 }.into());
            }
        }
        let deposit = Uftns(working.parameter(Parameter::ProposalDeposit));
        let voting_ends = working.now.plus_ms(working.parameter(Parameter::VotingMs));
        working.debit(&proposer, deposit)?;
        let (snapshot, opened_at) = (working.height, working.now);
        let globals = working.globals_mut();
        globals.totals.deposits = globals.totals.deposits.checked_add(deposit).ok_or(Rejection::AmountOverflow)?;
        let id = globals.counters.next_proposal;
        globals.counters.next_proposal = id.next();
        globals.open_votes.push(OpenVote { proposal: id, snapshot });
        let proposal = Proposal {
            id,
            proposer,
            title: self.title.clone(),
            kind: self.kind.clone(),
            deposit,
            opened_at,
            snapshot,
            // Set at the end of the block.
            snapshot_weight: Uftns::ZERO,
            voting_ends,
            executes_at: None,
            status: ProposalStatus::Active,
            tally: Tally::default(),
            reason: None,
        };
        working.write(Proposal::key(id), &proposal);
        working.schedule(voting_ends, &Due::VotingEnds(id));
        Ok(Proposed { proposal: id, voting_ends })
    }
}
