//! Queries for freezes and the safety policy.

use super::{Answer, LIST_MAX, State, list};
use crate::features::freeze::{FreezeBar, FreezeRecord};
use crate::features::policy::{Denial, MAX_DENIALS, Policy};
use crate::state::read;
use crate::types::Scope;

/// Looks up the freeze of exactly this scope. If several authorities froze it, returns the freeze
/// that ends last.
pub fn freeze(state: State<'_>, scope: &Scope) -> Answer<Option<FreezeRecord>> {
    let freezes: Vec<FreezeRecord> = read(state, &FreezeRecord::key(scope))?.unwrap_or_default();
    Ok(freezes.into_iter().max_by_key(|freeze| freeze.until))
}

/// Returns all active freezes. A scope appears once for each authority that froze it.
pub fn freezes(state: State<'_>) -> Answer<Vec<FreezeRecord>> {
    Ok(
        list::<Vec<FreezeRecord>>(state, FreezeRecord::PREFIX, &[], LIST_MAX)?
            .into_iter()
            .flatten()
            .collect(),
    )
}

/// Returns the bars from voted thaws, including those that ended in the last 72 hours.
pub fn freeze_bars(state: State<'_>) -> Answer<Vec<FreezeBar>> {
    list(state, FreezeBar::PREFIX, &[], LIST_MAX)
}

/// Returns the safety policy.
pub fn policy(state: State<'_>) -> Answer<Policy> {
    Ok(list::<Denial>(state, Denial::PREFIX, &[], MAX_DENIALS)?
        .into_iter()
        .collect())
}
