//! Opening and withdrawing a proposal.
//!
//! The number of open proposals is not limited, so spam cannot displace a real proposal. A deposit
//! deters spam instead. A private mesh has no deposit, so it limits the proposals of plain members.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{
    MAX_DESCRIPTION_BYTES, MAX_TITLE_BYTES, Proposal, ProposalKind, ProposalStatus, Rules, Tally,
    Track, equal_votes, lifecycle, text,
};
use crate::codec::encode;
use crate::features::upgrades;
use crate::movement::Reason;
use crate::parameters::Parameter;
use crate::records::Totals;
use crate::rejection::{Field, Owned, Rejection, within};
use crate::state::StateError;
use crate::types::{AccountId, PERIOD_MS, ProposalId, Scope, TimeMs, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Maximum time from opening to the execution time that a proposer may ask for: one year.
const MAX_DELAY_MS: u64 = 365 * PERIOD_MS;

/// Opens a proposal for voting. It is rejected if the change would fail today.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Propose {
    /// The title, 1 to 200 bytes.
    pub title: String,
    /// The reasons for the change, at most 4,096 bytes.
    #[serde(default)]
    pub description: String,
    /// The change to execute automatically if the proposal passes.
    pub kind: ProposalKind,
    /// The earliest time of execution, at most a year ahead. The timelock applies in any case.
    #[serde(default)]
    pub not_before: Option<TimeMs>,
}

/// Withdraws the sender's own proposal before it executes. During the vote, this costs half of the
/// deposit.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct WithdrawProposal {
    pub proposal: ProposalId,
}

/// A proposal was opened.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("proposal {proposal} opened on the {track} track, voting ends at {voting_ends}")]
pub struct Proposed {
    pub proposal: ProposalId,
    pub track: Track,
    /// Time at which voting ends.
    pub voting_ends: TimeMs,
}

/// A proposal was withdrawn.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("proposal {proposal} withdrawn, {forfeited} of the deposit forfeited")]
pub struct ProposalWithdrawn {
    pub proposal: ProposalId,
    /// The part of the deposit that went to the treasury.
    pub forfeited: Uftns,
}

impl Propose {
    /// Returns a proposal without a description, which executes as soon as possible.
    pub fn new(title: impl Into<String>, kind: ProposalKind) -> Self {
        Self {
            title: title.into(),
            description: String::new(),
            kind,
            not_before: None,
        }
    }

    pub(crate) fn weight(&self) -> u64 {
        text::weight(encode(self).len()).saturating_add(50)
    }

    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<Proposed, ExecError> {
        within(
            Field::Title,
            self.title.len() as u64,
            1,
            MAX_TITLE_BYTES as u64,
        )?;
        within(
            Field::About,
            self.description.len() as u64,
            0,
            MAX_DESCRIPTION_BYTES as u64,
        )?;
        if let Some(control) = self.title.chars().find(|letter| letter.is_control())
            && upgrades::protocol(working)?.version >= upgrades::PLAIN_TITLES
        {
            return Err(Rejection::ControlInTitle(control.into()).into());
        }
        let latest = working.now.plus_ms(MAX_DELAY_MS);
        if let Some(deadline) = self.not_before.filter(|time| *time > latest) {
            return Err(Rejection::DeadlineTooFar { deadline, latest }.into());
        }

        let mut proposal = self.draft(working)?;
        proposal.proposer = Some(call.account);
        equal_votes::check_proposer(working, &proposal)?;
        equal_votes::check_room(working, &call.account)?;

        proposal.deposit = self.deposit(working, &call.account)?;
        working.debit(&call.account, proposal.deposit, Reason::Deposit)?;
        lifecycle::open(working, &proposal)?;
        Ok(Proposed {
            proposal: proposal.id,
            track: proposal.track,
            voting_ends: proposal.voting_ends,
        })
    }

    /// Returns the proposer's deposit. Accounts cannot pool their funds during a global freeze, so
    /// a proposal to end it takes at most half of the proposer's balance. To deter spam, it still
    /// takes a hundredth of the usual deposit.
    fn deposit(
        &self,
        working: &WorkingState<'_>,
        proposer: &AccountId,
    ) -> Result<Uftns, StateError> {
        let usual = deposit(
            working.parameter(Parameter::ProposalDeposit),
            &working.globals().totals,
        );
        if working.globals().frozen_since.is_none()
            || self.kind != ProposalKind::Thaw(Scope::Global)
        {
            return Ok(usual);
        }
        let balance = working
            .peek_account(proposer)?
            .map_or(0, |account| account.balance.0);
        Ok(Uftns(balance.div_ceil(2).max(usual.0.div_ceil(100))).min(usual))
    }

    /// Checks the change, and returns the next proposal without a proposer or a deposit. Writes
    /// nothing.
    pub(crate) fn draft(&self, working: &WorkingState<'_>) -> Result<Proposal, ExecError> {
        self.kind.check(working)?;
        let rules = Rules::of(&working.chain.parameters);
        Ok(Proposal {
            id: working.globals().counters.next_proposal,
            proposer: None,
            title: self.title.clone(),
            description: self.description.clone(),
            kind: self.kind.clone(),
            track: self.kind.track(working)?,
            rules,
            deposit: Uftns::ZERO,
            opened_at: working.now,
            snapshot: working.height,
            // Set at the end of the block.
            total_power: 0,
            voting_ends: working.now.plus_ms(rules.voting_ms),
            was_passing: None,
            is_extended: false,
            not_before: self.not_before,
            executes_at: None,
            status: ProposalStatus::Active,
            tally: Tally::default(),
            reason: None,
            guardians: std::collections::BTreeSet::new(),
            undo: None,
        })
    }
}

/// Returns the deposit for a new proposal. It is at most 0.1 % of all voting power, so that no
/// value of the parameter can prevent proposing.
pub(crate) fn deposit(parameter_uftns: u64, totals: &Totals) -> Uftns {
    Uftns(parameter_uftns.min(totals.voting_power().0.div_euclid(1_000)))
}

impl WithdrawProposal {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<ProposalWithdrawn, ExecError> {
        let mut proposal = working.proposal(self.proposal)?;
        // An automatic election has no author, and the author cannot withdraw what the guardians
        // have enacted.
        let owner = match proposal.proposer {
            Some(author) if proposal.track != Track::Emergency => author,
            _ => return Err(Rejection::NotWithdrawable(proposal.id).into()),
        };
        if owner != call.account {
            return Err(Rejection::NotOwner {
                what: Owned::Proposal,
                owner,
            }
            .into());
        }

        // Withdrawing during the vote costs half of the deposit.
        let mut forfeited = Uftns::ZERO;
        if proposal.status != ProposalStatus::Queued {
            proposal.must_be_open(working.now)?;
            forfeited = Uftns(proposal.deposit.0.div_ceil(2));
            lifecycle::release_deposit(working, &proposal, forfeited)?;
            lifecycle::unschedule(working, &proposal);
            proposal.voting_ends = working.now;
        }

        lifecycle::settle(
            working,
            &mut proposal,
            ProposalStatus::Withdrawn,
            None,
            &mut Vec::new(),
        )?;
        Ok(ProposalWithdrawn {
            proposal: proposal.id,
            forfeited,
        })
    }
}
