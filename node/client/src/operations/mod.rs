//! Multi-step cascades, and searches for agents.
//!
//! The sans-IO state machines in the `mesh30k-arrival-core` crate make the decisions. This module
//! signs and starts the events and waits for their reports.

mod cascade;
mod find;

pub use cascade::{CascadeResult, StepRow, cascade};
pub use find::FOUND_MAX;

use mesh30k_api::problem::NO_AGENTS_MATCH;

use crate::ClientError;
use crate::events::EventsError;

/// Returns true if the node refused the event because no agent matches.
fn is_no_match(error: &EventsError) -> bool {
    matches!(error, EventsError::Client(ClientError::Refused(problem)) if problem.kind == NO_AGENTS_MATCH)
}
