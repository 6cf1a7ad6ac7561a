//! Freeze and thaw operations. Operators sign them, nodes apply them on receipt, and the ledger
//! records them.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{FreezeRecord, Freezer, MAX_FREEZE_MS, voted};
use crate::outcome::DueEvent;
use crate::rejection::{Field, Rejection, within};
use crate::types::{Scope, TimeMs};
use crate::working::{Call, ExecError, WorkingState};

/// Maximum length of a reason, in bytes.
pub const MAX_REASON_BYTES: usize = 256;

/// Freezes a part of the mesh until a given time.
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
pub struct Freeze {
    /// The part of the mesh to freeze.
    pub scope: Scope,
    /// The reason, 1 to [`MAX_REASON_BYTES`] bytes.
    pub reason: String,
    /// Time at which the freeze expires. At most [`MAX_FREEZE_MS`] after the block that records it.
    pub until: TimeMs,
}

/// Lifts the operators' freeze. The scope must exactly match the frozen scope.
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
pub struct Thaw {
    /// The scope, exactly as it was frozen.
    pub scope: Scope,
    /// The reason, 1 to [`MAX_REASON_BYTES`] bytes.
    pub reason: String,
}

/// A scope was frozen.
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
#[error("{scope} frozen until {until}")]
pub struct Frozen {
    pub scope: Scope,
    /// Time at which the freeze expires.
    pub until: TimeMs,
}

/// A scope was thawed.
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
#[error("{scope} thawed")]
pub struct Thawed {
    pub scope: Scope,
}

impl Freeze {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        _call: &Call,
    ) -> Result<Frozen, ExecError> {
        check_reason(&self.reason)?;
        working.must_know_scope(&self.scope)?;
        working.must_not_be_barred(self.scope)?;

        let deadline = self.until;
        let time = working.now;
        let latest = working.now.plus_ms(MAX_FREEZE_MS);
        if deadline <= time {
            return Err(Rejection::DeadlinePassed { deadline, time }.into());
        }
        if deadline > latest {
            return Err(Rejection::DeadlineTooFar { deadline, latest }.into());
        }

        let scope = self.scope;
        let until = self.until;
        working.impose_freeze(FreezeRecord {
            scope,
            by: Freezer::Operators,
            reason: self.reason.clone(),
            until,
        })?;
        Ok(Frozen { scope, until })
    }
}

impl Thaw {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        _call: &Call,
    ) -> Result<Thawed, ExecError> {
        check_reason(&self.reason)?;
        let scope = self.scope;
        if working
            .lift_freezes(&scope, |freeze| freeze.by == Freezer::Operators)?
            .is_empty()
        {
            let proposal = working
                .freezes(&scope)?
                .iter()
                .find_map(|freeze| freeze.by.proposal());
            let rejection = match proposal {
                Some(proposal) => Rejection::FrozenByProposal { scope, proposal },
                None => Rejection::NotFrozen(scope),
            };
            return Err(rejection.into());
        }
        Ok(Thawed { scope })
    }
}

/// Lifts the expired freezes of a scope.
pub(crate) fn expire(
    working: &mut WorkingState<'_>,
    scope: &Scope,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let now = working.now;
    let expired = working.lift_freezes(scope, |freeze| freeze.until <= now)?;
    if !expired.is_empty() && working.freezes(scope)?.is_empty() {
        events.push(DueEvent::FreezeEnded { scope: *scope });
    }
    Ok(voted::prune_bar(working, scope)?)
}

fn check_reason(reason: &str) -> Result<(), Rejection> {
    within(
        Field::Reason,
        reason.len() as u64,
        1,
        MAX_REASON_BYTES as u64,
    )
}
