//! Voting on a proposal.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Choice, Proposal, ProposalStatus, VoteRecord, equal_votes};
use crate::rejection::Rejection;
use crate::types::{NetworkKind, ProposalId, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Votes on a proposal. A later vote from the same account replaces this one. In a private mesh, a veto counts as a no.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Vote {
    pub proposal: ProposalId,
    pub choice: Choice,
}

/// A vote was recorded.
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
#[error("vote on proposal {proposal} recorded with weight {}", network.format_weight(weight.0))]
pub struct Voted {
    pub proposal: ProposalId,
    /// The voting weight, before the per-voter cap is applied.
    pub weight: Uftns,
    /// The kind of network, which determines the unit of the weight.
    pub network: NetworkKind,
}

impl Vote {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<Voted, ExecError> {
        let key = Proposal::key(self.proposal);
        let mut proposal: Proposal = working.read(&key)?.ok_or(Rejection::UnknownProposal(self.proposal))?;
        if proposal.status != ProposalStatus::Active || working.now >= proposal.voting_ends {
            return Err(Rejection::VotingEnded { proposal: self.proposal, at: proposal.voting_ends }.into());
        }
        if working.height <= proposal.snapshot {
            return Err(Rejection::VotingNotStarted(self.proposal).into());
        }
        let is_private = working.kind().is_private();
        let (choice, weight) = if is_private {
            // A veto would let one of three members overrule the other two.
            let choice = if self.choice == Choice::NoWithVeto { Choice::No } else { self.choice };
            (choice, equal_votes::weight(working, &proposal, &call.account)?)
        } else {
            (self.choice, working.account(&call.account)?.unwrap_or_default().weight_at(proposal.snapshot))
        };
        if weight.is_zero() {
            return Err(Rejection::NoVotingPower(call.account).into());
        }
        let cap = proposal.snapshot_weight.0.div_ceil(10);
        let vote_key = VoteRecord::key(self.proposal, &call.account);
        match working.read::<VoteRecord>(&vote_key)? {
            Some(before) => proposal.tally.change(before.choice, before.weight, cap, false),
            None => proposal.tally.voters = proposal.tally.voters.saturating_add(1),
        }
        proposal.tally.change(choice, weight, cap, true);
        working.write(vote_key, &VoteRecord { choice, weight });
        if is_private {
            equal_votes::end_if_certain(working, &mut proposal);
        }
        working.write(key, &proposal);
        Ok(Voted { proposal: self.proposal, weight, network: working.kind() })
    }
}
