//! Voting on a proposal. A vote only stores a record; `count` adds the records up.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{Choice, MAX_VOTE_REASON_BYTES, VoteRecord, delegation, early_end, power, text};
use crate::rejection::{Field, Rejection, within};
use crate::types::{NetworkKind, ProposalId, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Votes on a proposal. It replaces the account's earlier vote, and overrides the vote of its
/// delegate.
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
pub struct Vote {
    pub proposal: ProposalId,
    pub choice: Choice,
    /// An optional explanation, at most 500 bytes.
    #[serde(default)]
    pub reason: String,
}

/// A vote was recorded.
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
#[error("vote on proposal {proposal} recorded with own power {}", network.format_weight(weight.0))]
pub struct Voted {
    pub proposal: ProposalId,
    /// The voter's own power at the time of voting, without bonus or delegated power.
    pub weight: Uftns,
    /// The kind of network, which determines the unit of the power.
    pub network: NetworkKind,
}

impl Vote {
    /// Returns a vote without a reason.
    pub const fn new(proposal: ProposalId, choice: Choice) -> Self {
        Self {
            proposal,
            choice,
            reason: String::new(),
        }
    }

    pub(crate) const fn weight(&self) -> u64 {
        text::weight(self.reason.len()).saturating_add(5)
    }

    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<Voted, ExecError> {
        within(
            Field::Reason,
            self.reason.len() as u64,
            0,
            MAX_VOTE_REASON_BYTES as u64,
        )?;

        let mut proposal = working.proposal(self.proposal)?;
        let voter = &call.account;
        proposal.must_be_open(working.now)?;
        if working.height <= proposal.snapshot {
            return Err(Rejection::VotingNotStarted(self.proposal).into());
        }

        // An account without power of its own may still vote for its delegators.
        let own = power::own(working, &proposal, voter)?;
        if own == 0
            && delegation::next_delegator(working, proposal.kind.topic(), voter, None)?.is_none()
        {
            return Err(Rejection::NoVotingPower(*voter).into());
        }

        let key = VoteRecord::key(self.proposal, voter);
        // Keep the bonus of the first vote, so that voting again changes only the choice.
        let bonus_ppm = match working.read::<VoteRecord>(&key)? {
            Some(earlier) => earlier.bonus_ppm,
            None => power::bonus_ppm(working, &proposal, voter)?,
        };
        working.write(
            key,
            &VoteRecord {
                choice: self.choice,
                reason: self.reason.clone(),
                bonus_ppm,
            },
        );

        early_end::after_vote(working, &mut proposal, voter, own)?;
        Ok(Voted {
            proposal: self.proposal,
            weight: Uftns(own),
            network: working.kind(),
        })
    }
}
