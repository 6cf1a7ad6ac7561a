//! Converts what a node of layout 1a stored outside the ledger.
//!
//! | Data | Change |
//! |---|---|
//! | `store.synced` | It holds its number twice ([`store`]). |
//! | Tasks | Payments from escrow slots become paid tabs ([`tasks`], [`task_events`]). |
//! | Results that a host keeps | They have today's report and payment terms ([`results`]). |
//! | Runs of plans | Two events have more fields, so the hash chain changes ([`runs`]). |
//! | Conversations, model calls | They name a caller instead of a token ([`callers`]). |
//! | `plans/cache/`, `attached/uploads.journal` | They move into the store ([`journals`]). |
//! | `model-scores.json` | The list becomes a score book ([`scores`]). |
//!
//! Everything else keeps its bytes, because its types are the same or have only gained optional
//! fields: settings, keys, tokens and their spending, stored plans with their approvals and
//! schedules, agents and their checkpoints, models, blobs and pins, trust, free work and figures.
//!
//! The second release may have started in the directory, and have added records of its own. Each
//! conversion leaves those alone.

mod callers;
mod journals;
mod results;
mod runs;
mod scores;
mod store;
mod task_events;
mod tasks;
#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;

use mesh30k_home::store::{Store, StoreError};

use super::{invalid, receipt};
use crate::data_format::Draft;

/// Converts the node's own state. Returns one sentence for the owner about each thing that was
/// settled.
pub(super) fn convert(draft: &mut Draft) -> io::Result<Vec<String>> {
    let mut notices = Vec::from_iter(scores::convert(draft)?);

    // Without a store, the node has never run, so it has no journal files either.
    let Some(store) = store::copy(draft)? else {
        return Ok(notices);
    };
    journals::import(draft, &store)?;

    let dir = draft.old_dir();
    notices.extend(convert_tables(&store, dir).map_err(|error| store::failure(dir, error))?);
    Ok(notices)
}

fn convert_tables(store: &Store, dir: &Path) -> Result<Vec<String>, StoreError> {
    let mut notices = tasks::convert(store)?;
    notices.extend(runs::convert(store, dir)?);
    results::convert(store)?;
    callers::convert_conversations(store)?;
    callers::convert_model_calls(store)?;
    store.sync()?;
    Ok(notices)
}
