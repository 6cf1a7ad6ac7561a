//! Freezes and thaws by vote, and the guardians' freezes that a vote must ratify.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{FreezeBar, FreezeRecord, Freezer, MAX_FREEZE_MS};
use crate::records::Due;
use crate::rejection::{Done, Field, Rejection, within};
use crate::state::StateError;
use crate::types::{ProposalId, Scope, SpanMs};
use crate::working::{ExecError, WorkingState};

/// Maximum duration of a voted freeze: 30 days.
pub const MAX_VOTED_FREEZE_MS: u64 = 30 * 24 * 3_600 * 1_000;

/// A freeze by vote. Operators can neither thaw nor shorten it.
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
pub struct FreezeChange {
    /// The part of the mesh to freeze.
    pub scope: Scope,
    /// Duration from the time at which the freeze takes effect, 1 to [`MAX_VOTED_FREEZE_MS`].
    pub duration_ms: u64,
}

impl FreezeChange {
    /// Describes the change.
    pub fn sentences(&self) -> Vec<String> {
        vec![format!(
            "{} is frozen for {}",
            self.scope,
            SpanMs(self.duration_ms)
        )]
    }

    pub(crate) fn check(&self, working: &WorkingState<'_>) -> Result<(), ExecError> {
        within(
            Field::FreezeDuration,
            self.duration_ms,
            1,
            MAX_VOTED_FREEZE_MS,
        )?;
        working.must_know_scope(&self.scope)
    }

    /// Puts the freeze in force, for a vote or for the guardians.
    pub(crate) fn impose(
        &self,
        working: &mut WorkingState<'_>,
        by: Freezer,
        title: &str,
    ) -> Result<(), StateError> {
        let until = working.now.plus_ms(self.duration_ms);
        working.impose_freeze(FreezeRecord {
            scope: self.scope,
            by,
            reason: title.to_owned(),
            until,
        })
    }

    /// Checks that the guardians may put the freeze in force before the vote ends.
    pub(crate) fn check_enact(&self, working: &WorkingState<'_>) -> Result<(), ExecError> {
        self.check(working)?;
        working.must_not_be_barred(self.scope)?;
        for freeze in working.freezes(&self.scope)? {
            if let Freezer::Guardians(proposal) = freeze.by {
                return Err(Rejection::AlreadyDone(Done::Enacted(proposal)).into());
            }
        }
        Ok(())
    }

    /// Turns the guardians' freeze into a voted freeze with the same end. Returns `false` if the
    /// freeze has already expired or been thawed. It then does not start again.
    pub(crate) fn ratify(
        &self,
        working: &mut WorkingState<'_>,
        proposal: ProposalId,
    ) -> Result<bool, StateError> {
        let Some(freeze) = self.lapse(working, proposal)? else {
            return Ok(false);
        };
        working.impose_freeze(FreezeRecord {
            by: Freezer::Vote(proposal),
            ..freeze
        })?;
        Ok(true)
    }

    /// Lifts and returns the guardians' freeze from this proposal. Other freezes of the scope
    /// remain.
    pub(crate) fn lapse(
        &self,
        working: &mut WorkingState<'_>,
        proposal: ProposalId,
    ) -> Result<Option<FreezeRecord>, StateError> {
        Ok(working
            .lift_freezes(&self.scope, |freeze| {
                freeze.by == Freezer::Guardians(proposal)
            })?
            .pop())
    }
}

/// Checks a thaw by vote. The scope need not be frozen. Otherwise the operators could defeat the
/// proposal by lifting their freeze just before it opens or executes.
pub(crate) fn check_thaw(working: &WorkingState<'_>, scope: &Scope) -> Result<(), ExecError> {
    // An agent may have left the mesh while it was frozen.
    if working.freezes(scope)?.is_empty() {
        working.must_know_scope(scope)
    } else {
        Ok(())
    }
}

/// Lifts all freezes of a scope, and bars operators and guardians from freezing it for `bar_ms`. A
/// global thaw does this for every scope. Returns the change that undoes the thaw: a freeze of this
/// scope for the time that remained.
pub(crate) fn thaw(
    working: &mut WorkingState<'_>,
    scope: &Scope,
    proposal: ProposalId,
    bar_ms: u64,
) -> Result<Option<FreezeChange>, StateError> {
    let now = working.now;
    let left_ms = working
        .lift_freezes(scope, |_| true)?
        .iter()
        .map(|freeze| freeze.until.since_ms(now))
        .max();
    if *scope == Scope::Global {
        working.lift_freezes_everywhere(|_| true)?;
    }

    // A bar is only ever extended.
    let until = now.plus_ms(bar_ms);
    let key = FreezeBar::key(scope);
    if working
        .read::<FreezeBar>(&key)?
        .is_none_or(|bar| bar.until < until)
    {
        working.write(
            key,
            &FreezeBar {
                scope: *scope,
                proposal,
                until,
            },
        );
        working.schedule(until.plus_ms(MAX_FREEZE_MS), &Due::FreezeEnds(*scope));
    }

    let left_ms = left_ms.filter(|left_ms| *left_ms > 0);
    Ok(left_ms.map(|duration_ms| FreezeChange {
        scope: *scope,
        duration_ms,
    }))
}

/// Removes a bar once every freeze command issued during it has expired. Until then, a node that
/// was partitioned needs the bar to discard commands that the ledger never recorded.
pub(super) fn prune_bar(working: &mut WorkingState<'_>, scope: &Scope) -> Result<(), StateError> {
    let key = FreezeBar::key(scope);
    if working
        .read::<FreezeBar>(&key)?
        .is_some_and(|bar| bar.until.plus_ms(MAX_FREEZE_MS) <= working.now)
    {
        working.remove(key);
    }
    Ok(())
}
