//! Proposals and votes.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use super::{Choice, FailureReason, ProposalKind};
use crate::state::keyspace::key;
use crate::types::{AccountId, Height, ProposalId, TimeMs, Uftns};

/// A governance proposal and its current state.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Proposal {
    pub id: ProposalId,
    /// The account that opened the proposal.
    pub proposer: AccountId,
    /// The title.
    pub title: String,
    /// The proposed change.
    pub kind: ProposalKind,
    /// The deposit, held until voting ends.
    pub deposit: Uftns,
    /// Block time at which the proposal was opened.
    pub opened_at: TimeMs,
    /// Height of the block whose balances determine voting weight.
    pub snapshot: Height,
    /// Total voting weight at that block. In a private mesh, this and all other weights count votes instead of uFTNS.
    pub snapshot_weight: Uftns,
    /// Time at which voting ends.
    pub voting_ends: TimeMs,
    /// Time of execution, or `None` if the proposal has not passed.
    pub executes_at: Option<TimeMs>,
    /// The current status.
    pub status: ProposalStatus,
    /// The votes so far.
    pub tally: Tally,
    /// The reason the proposal failed or was defeated.
    pub reason: Option<FailureReason>,
}

impl Proposal {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"gp";

    pub(crate) fn key(id: ProposalId) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0.to_be_bytes()])
    }
}

/// The status of a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub enum ProposalStatus {
    /// Voting is open.
    Active,
    /// The vote passed. The status changes to `Queued` immediately.
    Succeeded,
    /// Waiting for the timelock to expire.
    Queued,
    /// The change was applied.
    Executed,
    /// The quorum or the majority was not reached.
    Defeated,
    /// At least a third voted no-with-veto. The deposit is forfeited.
    Vetoed,
    /// Execution failed and changed nothing.
    Failed,
}

impl std::fmt::Display for ProposalStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Active => "Active",
            Self::Succeeded => "Succeeded",
            Self::Queued => "Queued",
            Self::Executed => "Executed",
            Self::Defeated => "Defeated",
            Self::Vetoed => "Vetoed",
            Self::Failed => "Failed",
        })
    }
}

/// Minimum number of voters for the per-voter cap to apply. The cap limits each voter to 10 % of the total voting
/// weight.
pub const CAP_FROM_VOTERS: u64 = 10;

/// Voting weight per choice, with and without the per-voter cap.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Tally {
    /// Number of accounts that voted.
    pub voters: u64,
    /// Uncapped weights for yes, no, abstain and veto. Used with fewer than ten voters.
    pub owned: [u64; 4],
    /// The same weights with each voter capped at 10 % of the total voting weight. Used with ten or more voters.
    pub capped: [u64; 4],
}

impl Tally {
    /// Returns the effective weight per choice.
    #[must_use]
    pub const fn counted(&self) -> [u64; 4] {
        if self.voters < CAP_FROM_VOTERS { self.owned } else { self.capped }
    }

    pub(crate) fn change(&mut self, choice: Choice, weight: Uftns, cap: u64, add: bool) {
        let at = slot(choice);
        for (side, amount) in [(&mut self.owned, weight.0), (&mut self.capped, weight.0.min(cap))] {
            if let Some(sum) = side.get_mut(at) {
                *sum = if add { sum.saturating_add(amount) } else { sum.saturating_sub(amount) };
            }
        }
    }
}

const fn slot(choice: Choice) -> usize {
    match choice {
        Choice::Yes => 0,
        Choice::No => 1,
        Choice::Abstain => 2,
        Choice::NoWithVeto => 3,
    }
}

/// One account's vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct VoteRecord {
    /// The account's choice.
    pub choice: Choice,
    /// The account's voting weight at the proposal's snapshot block.
    pub weight: Uftns,
}

impl VoteRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"gv";

    pub(crate) fn key(id: ProposalId, voter: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0.to_be_bytes(), &voter.0])
    }
}
