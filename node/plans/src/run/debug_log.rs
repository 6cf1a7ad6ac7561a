//! The debug log of a run.
//!
//! It has ids, amounts and failure codes. Arguments, results, answers and the texts of failures may
//! be private, so only the run's journal has them.

use mesh30k_ledger::types::Hash;
use mesh30k_plans_core::record::{Event, Status};
use tracing::{Span, debug, debug_span};

/// Returns the span that names a run.
pub(super) fn run_span(id: Hash) -> Span {
    debug_span!("run", id = %id.short())
}

/// Logs the decision that an event records. A call that simply succeeds is not logged.
pub(super) fn log_event(run: Hash, event: &Event) {
    let _span = run_span(run).entered();
    match event {
        Event::Started { budget, .. } => debug!(%budget, "started the run"),
        Event::Opened { id, batch } => {
            debug!(batch = %id.short(), calls = batch.calls.len(), reserved = %batch.limit, "started a batch");
        }
        Event::Delivered { call, .. } => {
            debug!(call, "a delivered call will not be repeated automatically")
        }
        Event::Served { step, sources } => {
            debug!(step, answers = sources.len(), "models answered a call")
        }
        Event::Finished {
            call,
            outcome: Err(failure),
            ..
        } => debug!(call, code = ?failure.code, "a call failed"),
        Event::Finished {
            call,
            is_reused: true,
            ..
        } => debug!(call, "a call reused an earlier result"),
        Event::Finished { .. } => {}
        Event::Closed { id, cost, .. } => debug!(batch = %id.short(), %cost, "a batch ended"),
        Event::Asked(inquiry) => {
            debug!(call = inquiry.subject, topic = ?inquiry.topic, "asked a question")
        }
        Event::Answered { question, .. } => debug!(question, "received an answer"),
        Event::Paused => debug!("paused the run"),
        Event::Resumed { budget, retried } => {
            debug!(%budget, retried_steps = retried.len(), "resumed the run")
        }
        Event::Changed(Status {
            state,
            failure: Some(failure),
            ..
        }) => {
            debug!(%state, code = ?failure.code, "the run changed its state");
        }
        Event::Changed(Status { state, .. }) => debug!(%state, "the run changed its state"),
        Event::Files { state, .. } => debug!(?state, "the run's files changed their state"),
        Event::Restored => debug!("replaying the journal after a restart"),
    }
}
