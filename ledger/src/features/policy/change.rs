//! Changes to the safety policy, by vote or by the guardians.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Denial, MAX_DENIALS};
use crate::features::topology::AgentRecord;
use crate::rejection::{Done, Limit, Missing, Rejection};
use crate::state::StateError;
use crate::types::{PolicyTarget, ProposalId, Scope};
use crate::working::{ExecError, WorkingState};

/// Denies a module, an agent or a skill, or allows it again.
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
pub struct PolicyChange {
    pub target: PolicyTarget,
    /// `true` denies the target. `false` lifts its denial.
    pub denied: bool,
}

impl PolicyChange {
    /// Describes the change.
    pub fn sentences(&self) -> Vec<String> {
        vec![format!(
            "{} is {}",
            self.target,
            if self.denied {
                "denied"
            } else {
                "allowed again"
            }
        )]
    }

    pub(crate) fn check(&self, working: &WorkingState<'_>) -> Result<(), ExecError> {
        match (self.denied, working.denial(&self.target)?) {
            (true, None) => self.check_new(working),
            (
                true,
                Some(Denial {
                    is_provisional: false,
                    proposal,
                    ..
                }),
            ) => Err(Rejection::AlreadyDone(Done::Denied(proposal)).into()),
            (false, None) => Err(Rejection::Unknown(Missing::Denial(self.target)).into()),
            (_, Some(_)) => Ok(()),
        }
    }

    fn check_new(&self, working: &WorkingState<'_>) -> Result<(), ExecError> {
        if let PolicyTarget::Agent(agent) = self.target
            && working.get(&AgentRecord::key(agent))?.is_none()
        {
            return Err(Rejection::UnknownScope(Scope::Agent(agent)).into());
        }
        if working.scan(Denial::PREFIX, MAX_DENIALS)?.len() >= MAX_DENIALS {
            let max = MAX_DENIALS as u64;
            return Err(Rejection::TooMany {
                what: Limit::Denials,
                found: max,
                max,
            }
            .into());
        }
        Ok(())
    }

    /// Applies the change for a vote. Returns the change that undoes it.
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, proposal: ProposalId) -> Self {
        if self.denied {
            self.deny(working, proposal, false);
        } else {
            working.remove(Denial::key(&self.target));
        }
        self.opposite()
    }

    /// Checks that the guardians may put the denial in force before the vote ends.
    pub(crate) fn check_enact(&self, working: &WorkingState<'_>) -> Result<(), ExecError> {
        self.check(working)?;
        if let Some(enacted) = working.denial(&self.target)? {
            return Err(Rejection::AlreadyDone(Done::Enacted(enacted.proposal)).into());
        }
        Ok(())
    }

    /// Puts the denial in force for the guardians.
    pub(crate) fn enact(&self, working: &mut WorkingState<'_>, proposal: ProposalId) {
        self.deny(working, proposal, true);
    }

    /// Makes the guardians' denial permanent, unless another vote has since lifted or replaced it.
    /// Returns the change that undoes it.
    pub(crate) fn ratify(
        &self,
        working: &mut WorkingState<'_>,
        proposal: ProposalId,
    ) -> Result<Option<Self>, StateError> {
        let Some(denial) = self.lapse(working, proposal)? else {
            return Ok(None);
        };
        working.write(
            Denial::key(&self.target),
            &Denial {
                is_provisional: false,
                ..denial
            },
        );
        Ok(Some(self.opposite()))
    }

    /// Lifts and returns the guardians' denial from this proposal. A denial from another proposal
    /// remains.
    pub(crate) fn lapse(
        &self,
        working: &mut WorkingState<'_>,
        proposal: ProposalId,
    ) -> Result<Option<Denial>, StateError> {
        let enacted = working
            .denial(&self.target)?
            .filter(|denial| denial.proposal == proposal);
        if enacted.is_some() {
            working.remove(Denial::key(&self.target));
        }
        Ok(enacted)
    }

    fn deny(&self, working: &mut WorkingState<'_>, proposal: ProposalId, is_provisional: bool) {
        let denial = Denial {
            target: self.target,
            proposal,
            since: working.now,
            is_provisional,
        };
        working.write(Denial::key(&self.target), &denial);
    }

    const fn opposite(&self) -> Self {
        Self {
            target: self.target,
            denied: !self.denied,
        }
    }
}
