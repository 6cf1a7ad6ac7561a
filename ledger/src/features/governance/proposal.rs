//! The proposal record.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

use super::{FailureReason, ProposalKind, ProposalStatus, Rules, Tally, Track};
use crate::rejection::Rejection;
use crate::state::keyspace::key;
use crate::types::{AccountId, Height, ProposalId, TimeMs, Uftns};
use crate::working::{ExecError, WorkingState};

/// A governance proposal and its current state.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Proposal {
    pub id: ProposalId,
    /// The account that opened the proposal, or `None` for an election that the ledger opened.
    pub proposer: Option<AccountId>,
    pub title: String,
    pub description: String,
    /// The proposed change.
    pub kind: ProposalKind,
    pub track: Track,
    /// The voting rules at the time of opening.
    pub rules: Rules,
    /// The deposit, held while the proposal is active.
    pub deposit: Uftns,
    /// Block time at which the proposal was opened.
    pub opened_at: TimeMs,
    /// Height of the block that opened the proposal. Only tokens held since the end of that block
    /// count.
    pub snapshot: Height,
    /// All voting power at the snapshot: uFTNS on a public network, and votes in a private mesh.
    pub total_power: u64,
    /// Time at which voting ends.
    pub voting_ends: TimeMs,
    /// Whether the proposal was passing when the last tenth of the voting period began. `None`
    /// before that.
    pub was_passing: Option<bool>,
    /// Whether a late swing has extended the vote.
    pub is_extended: bool,
    /// The earliest time of execution that the proposer asked for.
    pub not_before: Option<TimeMs>,
    /// Time of execution, or `None` if the proposal has not passed.
    pub executes_at: Option<TimeMs>,
    pub status: ProposalStatus,
    /// The final tally. It is empty while the proposal is active; use [`crate::query::tally`] then.
    pub tally: Tally,
    /// The reason the proposal was defeated, failed or was rolled back.
    pub reason: Option<FailureReason>,
    /// The guardians that have signalled: to enact an active proposal, or to cancel a queued one.
    pub guardians: BTreeSet<AccountId>,
    /// The change that restores the previous values. Set at execution, if there is such a change.
    pub undo: Option<ProposalKind>,
}

impl Proposal {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"gp";
    /// Key prefix of the index of unsettled proposals. It maps each id to the id and the snapshot
    /// height.
    pub(crate) const UNSETTLED: &'static [u8] = b"gu";

    pub(crate) fn key(id: ProposalId) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0.to_be_bytes()])
    }

    pub(crate) fn unsettled_key(id: ProposalId) -> Vec<u8> {
        key(Self::UNSETTLED, &[&id.0.to_be_bytes()])
    }

    /// Returns the turnout that the proposal needs, in the unit of [`Proposal::total_power`]. It is
    /// at least 1.
    pub fn quorum(&self) -> u64 {
        let quorum = u128::from(self.total_power)
            .saturating_mul(self.rules.quorum_ppm.into())
            .div_ceil(1_000_000);
        u64::try_from(quorum).unwrap_or(u64::MAX).max(1)
    }

    /// Decides whether the proposal passes with this tally.
    pub fn verdict(&self, tally: &Tally) -> Result<(), FailureReason> {
        let with_bonus = |power: u64, bonus: u64| u128::from(power).saturating_add(bonus.into());
        let yes = with_bonus(tally.yes, tally.yes_bonus);
        let no = with_bonus(tally.no, tally.no_bonus);

        if tally.turnout() < self.quorum() {
            Err(FailureReason::NoQuorum)
        } else if yes <= no {
            Err(FailureReason::NoMajority)
        } else if self.track == Track::Constitutional && yes < no.saturating_mul(2) {
            Err(FailureReason::NoSupermajority)
        } else {
            Ok(())
        }
    }

    /// Returns whether the deposit is refunded with this tally. It is if the proposal passes, or if
    /// the quorum is met and at least a tenth of the turnout is yes.
    pub fn refunds_deposit(&self, tally: &Tally) -> bool {
        self.verdict(tally).is_ok()
            || (tally.turnout() >= self.quorum() && tally.yes >= tally.turnout().div_ceil(10))
    }

    /// Returns the earliest time at which the proposal can execute if it passes.
    pub fn earliest_execution(&self) -> TimeMs {
        self.executes_at
            .unwrap_or_else(|| self.execution_after(self.voting_ends))
    }

    /// Returns the time of execution if the proposal passes at `passed_at`.
    pub(super) fn execution_after(&self, passed_at: TimeMs) -> TimeMs {
        passed_at
            .plus_ms(self.rules.timelock_ms)
            .max(self.not_before.unwrap_or(passed_at))
    }

    /// Rejects unless voting is open at `now`.
    pub(crate) fn must_be_open(&self, now: TimeMs) -> Result<(), Rejection> {
        if self.status != ProposalStatus::Active || now >= self.voting_ends {
            return Err(Rejection::VotingEnded {
                proposal: self.id,
                at: self.voting_ends,
            });
        }
        Ok(())
    }
}

impl WorkingState<'_> {
    /// Loads a proposal, or rejects an unknown id.
    pub(crate) fn proposal(&self, id: ProposalId) -> Result<Proposal, ExecError> {
        Ok(self
            .read(&Proposal::key(id))?
            .ok_or(Rejection::UnknownProposal(id))?)
    }

    pub(crate) fn store_proposal(&mut self, proposal: &Proposal) {
        self.write(Proposal::key(proposal.id), proposal);
    }
}
