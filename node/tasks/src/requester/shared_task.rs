//! A stored task together with what all tasks share.

use std::sync::Arc;

use mesh30k_backoff::Backoff;
use mesh30k_blobs::BlobLease;
use mesh30k_home::tokens::TokenId;
use mesh30k_ledger::types::Uftns;
use mesh30k_payments::payment::waiting_reason;
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_core::record::Event;
use mesh30k_tasks_core::spec::Verify;
use mesh30k_tasks_core::status::PartResult;
use mesh30k_types::caller::Payer;
use mesh30k_types::failure::Failure;

use super::context::Context;
use super::storage::stored_task::StoredTask;
use crate::services::blocking;

/// Delay before a token's refund or a task's end is written again.
const DISK_RETRY: Backoff = Backoff::from_millis(250, 30_000);

/// Everything that work on one task needs. Clones share the same state.
#[derive(Clone)]
pub(super) struct SharedTask {
    pub(super) context: Arc<Context>,
    pub(super) task: Arc<StoredTask>,
}

impl SharedTask {
    /// Gives a part its result.
    pub(super) fn finish(&self, part: u32, result: PartResult, output: BlobLease, is_free: bool) {
        self.remember(part, &result);
        self.keep_output(part, output);
        let run = result.run;
        self.task.log(Event::Finished { part, result });
        self.task.release_old_checkpoints(part);

        // Where work is paid, free runs stay off the ledger, and the next payment reports the
        // extra runs.
        if is_free
            && !self.context.services.kind().is_work_paid()
            && let Some(run) = run
        {
            let submission = self.task.submission();
            let purpose = submission.spec.options.purpose.unwrap_or_default();
            let submitter = submission.person().submitter();
            self.context
                .free_work
                .add_part(&run, submitter, purpose, self.task.take_extra_ug());
        }
    }

    /// Protects an output from eviction until a client reads it, and counts it against the storage
    /// of its token.
    pub(super) fn keep_output(&self, part: u32, output: BlobLease) {
        if let Payer::Token(token) = self.task.submission().submitter.payer() {
            self.context.uploads.count_output(token, output.blob());
        }
        self.task.outputs().insert(part, output);
    }

    /// Adds a result to the cache, if the program allows that. A native failure is not cached,
    /// because its host may be at fault.
    pub(super) fn remember(&self, part: u32, result: &PartResult) {
        let submission = &self.task.submission();
        let Some(key) = submission.cache_key(part) else {
            return;
        };
        if submission.is_native() && result.exit.code() != 0 {
            return;
        }
        let is_own = result
            .run
            .is_some_and(|run| run.host == submission.requester);
        let verify = if is_own {
            Verify::Always
        } else {
            submission.verify()
        };
        self.context
            .memory
            .remember(key, result, verify, submission.at);
    }

    /// Records that a task has ended and has paid up, and refunds its spending token.
    pub(super) async fn settle(&self) {
        let submission = self.task.submission();
        if let Payer::Token(token) = submission.submitter.payer()
            && !submission.advance.is_zero()
        {
            let bill = self.task.record().bill();
            let cost = bill.cost_uftns.saturating_add(bill.fees_uftns);
            return self.settle_with_refund(token, cost).await;
        }

        self.task.log(Event::Settled);
        // Retry the events that a full disk has refused. No later event would write them, and
        // without them a restart would resume the task.
        let task = Arc::clone(&self.task);
        let flush = async move {
            for retries in 0.. {
                match task.journal.flush() {
                    Ok(()) => break,
                    Err(error) => {
                        tracing::debug!(%error, "cannot flush a settled task's journal yet")
                    }
                }
                tokio::time::sleep(DISK_RETRY.delay(retries)).await;
            }
        };
        let shutdown = self.context.services.shutdown.clone();
        spawn("task-flush", shutdown.run_until_cancelled_owned(flush));
    }

    /// Refunds a spending token and settles the task. Retries while the disk cannot be written.
    async fn settle_with_refund(&self, token: TokenId, cost: Uftns) {
        for retries in 0.. {
            let Err(cause) = self.try_refund(token, cost).await else {
                break;
            };
            tracing::warn!(%cause, "cannot refund a spending token yet");
            self.task.set_reason(Some(waiting_reason(&cause)));
            tokio::time::sleep(DISK_RETRY.delay(retries)).await;
        }
    }

    /// Refunds a token and logs the settlement. It is idempotent, so it may be repeated after an
    /// error or a crash at any step.
    async fn try_refund(&self, token: TokenId, cost: Uftns) -> Result<(), Failure> {
        // Sync the task's end first, so that after a crash it cannot resume with money that it has
        // already returned.
        let task = Arc::clone(&self.task);
        blocking(move || {
            task.journal
                .sync()
                .map_err(|error| Failure::internal(error.to_string()))
        })
        .await?;

        let id = self.task.id();
        let tokens = self.context.services.tokens.clone();
        blocking(move || tokens.settle_task(token, id, cost))
            .await
            .map_err(|it| Failure::internal(it.to_string()))?;

        self.task
            .log_durably(Event::Settled)
            .await
            .map_err(|error| Failure::internal(error.to_string()))?;
        Ok(())
    }
}
