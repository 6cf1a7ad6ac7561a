//! The emergency track: guardians put a freeze or a denial in force, and the vote on it is the
//! ratification.
//!
//! An act that is not ratified lapses, and the guardians who signed it cannot sign another until a
//! vote can have replaced them. The suspension applies to all scopes and targets. Otherwise they
//! could keep an agent stopped without a vote, by denying it, then freezing it, then freezing its
//! cluster, and so on.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::guardians::{self, GuardianSignalled};
use super::{Proposal, ProposalKind, ProposalStatus, Track};
use crate::features::freeze::{FreezeChange, Freezer};
use crate::features::policy::PolicyChange;
use crate::rejection::{Done, Rejection};
use crate::state::StateError;
use crate::state::keyspace::key;
use crate::types::{AccountId, ProposalId, TimeMs};
use crate::working::{Call, ExecError, WorkingState};

/// A guardian's signal to put an open freeze or deny proposal in force at once. It takes two thirds
/// of the guardians.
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
pub struct EnactProposal {
    pub proposal: ProposalId,
}

/// A period in which a guardian cannot enact proposals.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub(crate) struct Suspension {
    /// The proposal whose act lapsed.
    proposal: ProposalId,
    until: TimeMs,
}

impl Suspension {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"gh";

    fn key(guardian: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&guardian.0])
    }
}

/// The changes that guardians may make.
enum Act {
    Freeze(FreezeChange),
    Deny(PolicyChange),
}

impl Act {
    const fn of(proposal: &Proposal) -> Result<Self, Rejection> {
        match &proposal.kind {
            ProposalKind::Freeze(freeze) => Ok(Self::Freeze(*freeze)),
            ProposalKind::Policy(change) if change.denied => Ok(Self::Deny(*change)),
            _ => Err(Rejection::NotEnactable(proposal.id)),
        }
    }
}

impl EnactProposal {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<GuardianSignalled, ExecError> {
        let mut proposal = working.proposal(self.proposal)?;
        let act = Act::of(&proposal)?;
        if proposal.status != ProposalStatus::Active || working.now >= proposal.voting_ends {
            return Err(Rejection::VotingEnded {
                proposal: proposal.id,
                at: proposal.voting_ends,
            }
            .into());
        }
        if proposal.track == Track::Emergency {
            return Err(Rejection::AlreadyDone(Done::Enacted(proposal.id)).into());
        }
        if let Some(Suspension { proposal, until }) =
            working.read(&Suspension::key(&call.account))?
            && working.now < until
        {
            return Err(Rejection::GuardianSuspended { proposal, until }.into());
        }
        match &act {
            Act::Freeze(freeze) => freeze.check_enact(working)?,
            Act::Deny(denial) => denial.check_enact(working)?,
        }

        let signalled = guardians::signal(working, &mut proposal, &call.account)?;
        if signalled.is_reached() {
            match &act {
                Act::Freeze(freeze) => {
                    freeze.impose(working, Freezer::Guardians(proposal.id), &proposal.title)?
                }
                Act::Deny(denial) => denial.enact(working, proposal.id),
            }
            proposal.track = Track::Emergency;
        }

        working.store_proposal(&proposal);
        Ok(signalled)
    }
}

/// Makes the act of a proposal on the emergency track permanent and sets its `undo`, or lets the
/// act lapse.
pub(super) fn settle(
    working: &mut WorkingState<'_>,
    proposal: &mut Proposal,
    is_ratified: bool,
) -> Result<(), ExecError> {
    let act = Act::of(proposal)?;
    if is_ratified {
        proposal.undo = match act {
            Act::Freeze(freeze) => freeze
                .ratify(working, proposal.id)?
                .then_some(ProposalKind::Thaw(freeze.scope)),
            Act::Deny(denial) => denial
                .ratify(working, proposal.id)?
                .map(ProposalKind::Policy),
        };
        return Ok(());
    }
    match act {
        Act::Freeze(freeze) => freeze.lapse(working, proposal.id).map(drop)?,
        Act::Deny(denial) => denial.lapse(working, proposal.id).map(drop)?,
    }
    Ok(suspend_signers(working, proposal)?)
}

fn suspend_signers(working: &mut WorkingState<'_>, proposal: &Proposal) -> Result<(), StateError> {
    let until = working.now.plus_ms(proposal.rules.replacement_ms());
    for key in proposal.guardians.iter().map(Suspension::key) {
        if working
            .read::<Suspension>(&key)?
            .is_none_or(|earlier| earlier.until < until)
        {
            working.write(
                key,
                &Suspension {
                    proposal: proposal.id,
                    until,
                },
            );
        }
    }
    Ok(())
}
