//! A task whose journal has a gap or cannot be read.

use mesh30k_home::store::{Store, StoreError};
use mesh30k_ledger::types::{AccountId, Hash, TimeMs};
use mesh30k_tasks_core::status::{TaskState, TaskStatus};
use mesh30k_types::caller::Caller;
use mesh30k_types::failure::Failure;

use super::journal::TaskJournal;
use crate::requester::error::TaskError;

/// A task that cannot be resumed. Its journal is kept, and its id cannot be used again.
#[derive(Clone)]
pub(crate) struct DamagedTask {
    pub(crate) status: TaskStatus,
    pub(crate) submitter: Caller,
    reason: String,
}

impl DamagedTask {
    /// Describes the task `id`, whose journal has this `error`. If even the submission is
    /// unreadable, the task is listed as if the node's `owner` had submitted it `now`.
    pub(crate) fn new(
        store: &Store,
        id: Hash,
        error: &StoreError,
        owner: AccountId,
        now: TimeMs,
    ) -> Self {
        let reason = format!(
            "task {} cannot be resumed: {error}; its parts may be paid already, so submit only the \
             missing ones as a new task",
            id.short()
        );

        let mut status = TaskStatus::without_parts(id, TaskState::Damaged, now, owner);
        status.reason = Some(reason.clone());
        status.failure = Some(Failure::internal(&reason));
        // As for other tasks, the version increases across restarts.
        status.version = now.0.saturating_mul(1_000);

        let Ok(submission) = TaskJournal::read_submission(store, id) else {
            return Self {
                status,
                submitter: Caller::Owner,
                reason,
            };
        };

        status.label = submission.spec.label;
        status.created = submission.at;
        status.payer = submission.payer;
        Self {
            status,
            submitter: submission.submitter,
            reason,
        }
    }

    /// Returns the error for any command on this task.
    pub(crate) fn refusal(&self) -> TaskError {
        TaskError::Conflict(self.reason.clone())
    }
}
