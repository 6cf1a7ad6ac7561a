//! The caller's side of an offered job.

use std::sync::{Arc, OnceLock};

use mesh30k_agents_core::{Done, LeaseId, WorkError};
use mesh30k_ledger::types::AgentId;
use mesh30k_runtime::clock::monotonic_us;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::checks::JobChecks;
use super::chunks::Chunk;
use super::handle::{Attached, POLL_INTERVAL};

/// A handle to an offered work item that has not completed yet. Dropping it cancels the work.
pub struct Pending {
    pub(super) attached: Attached,
    pub(super) agent: AgentId,
    pub(super) lease: LeaseId,
    /// The chunks of a job that has an endpoint.
    pub(super) chunks: mpsc::Receiver<Chunk>,
    pub other_stream: Arc<OnceLock<String>>,
    /// `None` if no check applies to the job.
    pub checks: Option<JobChecks>,
}

impl Pending {
    /// Waits for the result of the work, and applies the owner's output checks.
    ///
    /// # Errors
    /// Returns a [`WorkError`] if the work failed or was lost, or if a check blocked its output.
    pub async fn outcome(&mut self) -> Result<Done, WorkError> {
        let outcome = self.unchecked_outcome().await;
        match &self.checks {
            Some(checks) => Box::pin(checks.check_outcome(outcome)).await,
            None => outcome,
        }
    }

    /// Returns the stream that the outcome lacks. It is withheld if the owner has output checks,
    /// which it would bypass.
    pub fn other_stream(&self) -> Option<String> {
        self.other_stream
            .get()
            .filter(|tail| !tail.is_empty() && self.checks.is_none())
            .cloned()
    }

    pub(super) async fn unchecked_outcome(&mut self) -> Result<Done, WorkError> {
        loop {
            if let Err(outcome) = self.next().await {
                return outcome;
            }
        }
    }

    /// Waits for the next chunk of a job that has an endpoint. The caller must apply `checks`.
    ///
    /// # Errors
    /// After the last chunk, returns the job's result as the error.
    pub async fn next(&mut self) -> Result<Chunk, Result<Done, WorkError>> {
        let mut changes = self.attached.changes().subscribe();
        loop {
            let outcome = self.attached.with(self.agent, |it| {
                it.worker.outcome(monotonic_us(), self.lease)
            });
            if let Some(outcome) = outcome.unwrap_or(Some(Err(WorkError::Lost))) {
                return self.chunks.try_recv().map_err(|_| outcome);
            }
            tokio::select! {
                Some(chunk) = self.chunks.recv() => return Ok(chunk),
                _ = timeout(POLL_INTERVAL, changes.changed()) => {}
            }
        }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.attached.with(self.agent, |it| {
            // A job that the agent completed is logged already. Any other job was lost or is now
            // cancelled.
            let error = it
                .worker
                .outcome(monotonic_us(), self.lease)
                .and_then(Result::err);
            it.note_end(
                monotonic_us(),
                self.lease,
                Err(&error.unwrap_or(WorkError::NoLease)),
            );
            it.worker.withdraw(self.lease);
        });
        self.attached.changes().send_replace(());
    }
}
