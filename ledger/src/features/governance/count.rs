//! Counting votes: a resumable depth-first walk from each voter down through its delegators.
//!
//! Each account has one delegate per topic, so the walk reaches it at most once. The walk skips a
//! delegator that has voted, together with the accounts below it, because they are counted from
//! that vote.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use super::{Choice, MAX_DELEGATION_DEPTH, Proposal, Tally, VoteRecord, delegation, power};
use crate::state::StateError;
use crate::state::keyspace::key;
use crate::types::{AccountId, ProposalId};
use crate::working::WorkingState;

/// Number of steps that all counts of one block share. Visiting an account takes two steps.
const STEPS_PER_BLOCK: usize = 4_096;
/// Number of steps that a count may take even if the block's steps are used up, so that a large
/// count delays no small one.
const MIN_STEPS: usize = 64;

/// The progress of a count.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub(crate) struct Count {
    /// The sums so far.
    pub(crate) tally: Tally,
    /// The current voter, followed by the chain of delegators below it. Each has the voter's
    /// choice.
    path: Vec<(AccountId, Choice)>,
    /// The last visited delegator of the account at the end of `path`. If `path` is empty, the last
    /// visited voter.
    last: Option<AccountId>,
}

/// Distinguishes the two counts of a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// The count at nine tenths of the voting period, which serves to detect a late swing.
    Interim,
    /// The count after voting has ended.
    Final,
}

impl Count {
    /// Key prefix of unfinished counts.
    pub(crate) const PREFIX: &'static [u8] = b"gn";

    pub(super) fn key(id: ProposalId, stage: Stage) -> Vec<u8> {
        key(
            Self::PREFIX,
            &[&id.0.to_be_bytes(), &[u8::from(stage == Stage::Final)]],
        )
    }

    /// Continues a stored count within the block's budget. Returns the tally once the count is
    /// complete.
    pub(super) fn resume(
        working: &mut WorkingState<'_>,
        proposal: &Proposal,
        stage: Stage,
    ) -> Result<Option<Tally>, StateError> {
        let key = Self::key(proposal.id, stage);
        let mut count: Self = working.read(&key)?.unwrap_or_default();
        let allowed = STEPS_PER_BLOCK
            .saturating_sub(working.count_steps)
            .max(MIN_STEPS);
        let mut steps = allowed;
        let is_complete = count.run(working, proposal, &mut steps)?;
        working.count_steps = working
            .count_steps
            .saturating_add(allowed.saturating_sub(steps));
        if is_complete {
            working.remove(key);
            Ok(Some(count.tally))
        } else {
            working.write(key, &count);
            Ok(None)
        }
    }

    /// Advances the count by up to `steps` steps, decrementing `steps` for each. Returns whether
    /// the count is complete.
    pub(crate) fn run(
        &mut self,
        working: &WorkingState<'_>,
        proposal: &Proposal,
        steps: &mut usize,
    ) -> Result<bool, StateError> {
        while let Some(left) = steps.checked_sub(1) {
            *steps = left;
            match self.path.last().copied() {
                Some((delegate, choice)) => {
                    self.visit_delegator(working, proposal, &delegate, choice)?
                }
                None if self.visit_voter(working, proposal)? => {}
                None => return Ok(true),
            }
        }
        Ok(false)
    }

    /// Adds the next voter. Returns `false` if there is none.
    fn visit_voter(
        &mut self,
        working: &WorkingState<'_>,
        proposal: &Proposal,
    ) -> Result<bool, StateError> {
        let next = working
            .scan_owned::<VoteRecord>(&VoteRecord::keys_of(proposal.id), self.last, 1)?
            .pop();
        let Some((voter, vote)) = next else {
            return Ok(false);
        };
        let own = power::own(working, proposal, &voter)?;
        self.tally.voters = self.tally.voters.saturating_add(1);
        self.tally
            .add(vote.choice, own, power::share(own, vote.bonus_ppm));
        self.descend(voter, vote.choice);
        Ok(true)
    }

    /// Adds the next delegator of `delegate`, or goes up one level if there is none.
    fn visit_delegator(
        &mut self,
        working: &WorkingState<'_>,
        proposal: &Proposal,
        delegate: &AccountId,
        choice: Choice,
    ) -> Result<(), StateError> {
        let next = if self.path.len() > MAX_DELEGATION_DEPTH {
            None
        } else {
            delegation::next_delegator(working, proposal.kind.topic(), delegate, self.last)?
        };
        let Some((delegator, since)) = next else {
            self.last = self.path.pop().map(|(account, _)| account);
            return Ok(());
        };

        // Ignore delegations from after the vote. Otherwise an account could move ahead of the walk
        // and count twice.
        if since >= proposal.voting_ends
            || working
                .get(&VoteRecord::key(proposal.id, &delegator))?
                .is_some()
        {
            self.last = Some(delegator);
        } else {
            self.tally
                .add(choice, power::own(working, proposal, &delegator)?, 0);
            self.descend(delegator, choice);
        }
        Ok(())
    }

    fn descend(&mut self, account: AccountId, choice: Choice) {
        self.path.push((account, choice));
        self.last = None;
    }
}
