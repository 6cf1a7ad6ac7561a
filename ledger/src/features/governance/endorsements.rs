//! Decisions by a majority of the reviewers.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

use super::majority_of;
use crate::defence::Defence;
use crate::rejection::{Done, Rejection, SelfAction};
use crate::types::{AccountId, ElectedRole};
use crate::working::{ExecError, WorkingState};

/// No decision rests on one person, even if the other reviewers' terms have ended.
const MIN_ENDORSEMENTS: u64 = 2;

/// How many reviewers support a declaration or an award.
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
pub struct Endorsements {
    /// Number of current reviewers that have endorsed it.
    pub found: u64,
    /// More than half of the current reviewers, not counting the account that benefits, and at
    /// least 2.
    pub needed: u64,
}

impl Endorsements {
    /// Returns the number of endorsements needed, given the number of reviewers other than the
    /// account that benefits.
    pub fn needed_of(reviewers: usize) -> u64 {
        let majority = if Defence::ReviewerMajority.is_on() {
            majority_of(reviewers) as u64
        } else {
            0
        };
        majority.max(MIN_ENDORSEMENTS)
    }

    /// Returns whether enough reviewers have endorsed it.
    pub const fn is_majority(&self) -> bool {
        self.found >= self.needed
    }
}

impl fmt::Display for Endorsements {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "endorsed by {} of the {} reviewers needed",
            self.found, self.needed
        )
    }
}

impl WorkingState<'_> {
    /// Adds `reviewer` to the endorsers of something that benefits `subject`, and drops former
    /// reviewers.
    pub(crate) fn endorse(
        &self,
        endorsers: &mut BTreeSet<AccountId>,
        reviewer: &AccountId,
        subject: &AccountId,
    ) -> Result<Endorsements, ExecError> {
        self.must_hold(ElectedRole::Reviewer, reviewer)?;
        if reviewer == subject {
            return Err(Rejection::SelfReference(SelfAction::Endorse).into());
        }
        let mut others = self.holders(ElectedRole::Reviewer)?;
        others.retain(|account| account != subject);
        endorsers.retain(|account| others.contains(account));
        let is_new = endorsers.insert(*reviewer);
        let endorsements = Endorsements {
            found: endorsers.len() as u64,
            needed: Endorsements::needed_of(others.len()),
        };
        // A repeated endorsement is useful only if other reviewers have left since, so that fewer
        // are needed.
        if !is_new && !endorsements.is_majority() {
            return Err(Rejection::AlreadyDone(Done::Endorsed).into());
        }
        Ok(endorsements)
    }
}
