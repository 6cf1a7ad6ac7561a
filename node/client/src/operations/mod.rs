//! Operations built on events: multi-step cascades and delegation.
//!
//! The sans-IO state machines in the `mesh30k-arrival-core` crate make the decisions. This module signs and starts the
//! events and waits for their reports.

mod cascade;
mod delegate;
mod find;

pub use cascade::{CascadeResult, StepRow, cascade};
pub use delegate::delegate;
pub use find::{FOUND_MAX, FindRequest, find, search_path};

use mesh30k_api::problem::NO_AGENTS_MATCH;

use crate::ClientError;
use crate::events::EventsError;

/// Error returned by an operation.
#[derive(Debug, thiserror::Error)]
pub enum OperationError {
    #[error(transparent)]
    Event(#[from] EventsError),
    /// A request to the node failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// No agent matches the delegation filters.
    #[error(
        "no agent that can run tasks matches the filters; see `mesh30k mesh find --capability compute --state any`"
    )]
    NoMatchingAgent,
}

/// Returns true if the node refused the event because no agent matches.
fn is_no_match(error: &EventsError) -> bool {
    matches!(error, EventsError::Client(ClientError::Refused(problem)) if problem.kind == NO_AGENTS_MATCH)
}
