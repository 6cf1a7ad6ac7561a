//! Decisions by a majority of the reviewers.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

use crate::defence::Defence;
use crate::rejection::{Done, Rejection, SelfAction};
use crate::state::StateError;
use crate::types::{AccountId, ElectedRole};
use crate::working::{ExecError, WorkingState};

/// Minimum number of endorsements that can form a majority of the reviewers.
const MIN_ENDORSEMENTS: usize = 2;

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
    /// More than half of the current reviewers, not counting the account that benefits. It is
    /// at least 2, unless one party runs the network.
    pub needed: u64,
}

impl Endorsements {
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
    /// Returns the reviewers that decide on something that benefits `subject`, and how many of them
    /// must endorse it. The subject has no vote, unless it is the only reviewer and one suffices.
    pub(crate) fn reviewers_of(
        &self,
        subject: &AccountId,
    ) -> Result<(Vec<AccountId>, u64), StateError> {
        let mut reviewers = self.holders(ElectedRole::Reviewer)?;
        if reviewers.len() > 1 || self.majority(1, MIN_ENDORSEMENTS) > 1 {
            reviewers.retain(|account| account != subject);
        }

        let needed = if Defence::ReviewerMajority.is_on() {
            self.majority(reviewers.len(), MIN_ENDORSEMENTS)
        } else {
            MIN_ENDORSEMENTS
        };
        Ok((reviewers, needed as u64))
    }

    /// Adds `reviewer` to the endorsers of something that benefits `subject`, and drops former
    /// reviewers.
    pub(crate) fn endorse(
        &self,
        endorsers: &mut BTreeSet<AccountId>,
        reviewer: &AccountId,
        subject: &AccountId,
    ) -> Result<Endorsements, ExecError> {
        self.must_hold(ElectedRole::Reviewer, reviewer)?;
        let (reviewers, needed) = self.reviewers_of(subject)?;
        if !reviewers.contains(reviewer) {
            return Err(Rejection::SelfReference(SelfAction::Endorse).into());
        }

        endorsers.retain(|account| reviewers.contains(account));
        let is_new = endorsers.insert(*reviewer);
        let endorsements = Endorsements {
            found: endorsers.len() as u64,
            needed,
        };
        // A repeated endorsement is useful only if other reviewers have left since, so that fewer
        // are needed.
        if !is_new && !endorsements.is_majority() {
            return Err(Rejection::AlreadyDone(Done::Endorsed).into());
        }
        Ok(endorsements)
    }
}
