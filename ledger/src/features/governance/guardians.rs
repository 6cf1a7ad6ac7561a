//! Guardians' signals, and the cancellation of a queued proposal.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use thiserror::Error;

use super::{ElectedRole, Proposal, ProposalStatus, lifecycle};
use crate::rejection::{Done, Rejection};
use crate::types::{AccountId, ProposalId};
use crate::working::{Call, ExecError, WorkingState};

/// A guardian's signal to cancel a queued proposal. The proposal is cancelled once two thirds of
/// the guardians have signalled.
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
pub struct CancelProposal {
    pub proposal: ProposalId,
}

/// A guardian's signal was recorded.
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
#[error("{signals} of the {needed} guardians needed have signalled on proposal {proposal}")]
pub struct GuardianSignalled {
    pub proposal: ProposalId,
    /// Number of current guardians that have signalled.
    pub signals: u64,
    /// Two thirds of the current guardians, rounded up.
    pub needed: u64,
}

impl GuardianSignalled {
    /// Returns whether enough guardians have signalled.
    pub const fn is_reached(&self) -> bool {
        self.signals >= self.needed
    }
}

impl CancelProposal {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<GuardianSignalled, ExecError> {
        let mut proposal = working.proposal(self.proposal)?;
        if proposal.status != ProposalStatus::Queued {
            return Err(Rejection::NotQueued(proposal.id).into());
        }
        if !proposal.kind.is_cancelable() {
            return Err(Rejection::NotCancelable(proposal.id).into());
        }

        let signalled = signal(working, &mut proposal, &call.account)?;
        if signalled.is_reached() {
            lifecycle::settle(
                working,
                &mut proposal,
                ProposalStatus::Canceled,
                None,
                &mut Vec::new(),
            )?;
        } else {
            working.store_proposal(&proposal);
        }
        Ok(signalled)
    }
}

/// Adds a guardian's signal to a proposal, and drops the signals of former guardians. The caller
/// stores the proposal.
pub(super) fn signal(
    working: &WorkingState<'_>,
    proposal: &mut Proposal,
    guardian: &AccountId,
) -> Result<GuardianSignalled, ExecError> {
    let needed = add_signal(working, &mut proposal.guardians, guardian)?;
    Ok(GuardianSignalled {
        proposal: proposal.id,
        signals: proposal.guardians.len() as u64,
        needed,
    })
}

/// Adds `guardian` to those that have signalled, and drops former guardians. Returns the number of
/// signals needed: two thirds of the current guardians, rounded up.
pub(crate) fn add_signal(
    working: &WorkingState<'_>,
    signals: &mut BTreeSet<AccountId>,
    guardian: &AccountId,
) -> Result<u64, ExecError> {
    working.must_hold(ElectedRole::Guardian, guardian)?;
    let guardians = working.holders(ElectedRole::Guardian)?;
    signals.retain(|account| guardians.contains(account));
    let is_new = signals.insert(*guardian);
    let needed = (guardians.len() as u64).saturating_mul(2).div_ceil(3);
    let is_reached = signals.len() as u64 >= needed;

    // A repeated signal is useful only if other guardians have left since, so that fewer signals
    // are needed.
    if !is_new && !is_reached {
        return Err(Rejection::AlreadyDone(Done::GuardianSignalled).into());
    }
    Ok(needed)
}
