//! A client's handle to one run.

use std::sync::Arc;

use mesh30k_blobs::BlobLease;
use mesh30k_home::store::StoreError;
use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_plans_core::api::{
    AnswerRequest, AuditEntry, ResumeRequest, RunDetail, RunRow, RunState,
};
use mesh30k_plans_core::value::Value;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::context::Context;
use super::journal::{AuditReader, Cursor};
use super::message::{Command, Message};
use super::stored_run::StoredRun;
use super::view::View;
use crate::error::PlanError;
use crate::services::blocking;

/// Maximum number of entries in one page of the audit log.
const PAGE_ENTRIES_MAX: usize = 1_000;

/// A run of a plan. Clones refer to the same run, and dropping them does not affect it.
#[derive(Clone)]
pub struct Run {
    pub(super) id: Hash,
    pub(super) context: Arc<Context>,
    pub(super) view: watch::Sender<View>,
    /// Closed once the run has no driver.
    pub(super) driver: mpsc::Sender<Message>,
    pub(super) cancel: CancellationToken,
    revocation: CancellationToken,
    /// Where the last page of the audit log ended, so that following the log does not read it
    /// again.
    cursor: Arc<Mutex<Cursor>>,
}

impl Run {
    pub fn row(&self) -> RunRow {
        self.view.borrow().detail.run.clone()
    }

    pub fn detail(&self) -> RunDetail {
        let view = self.view.borrow().clone();
        view.into_detail()
    }

    /// Waits until the run's version exceeds `after`.
    pub async fn changed(&self, after: u64) {
        drop(
            self.view
                .subscribe()
                .wait_for(|view| view.detail.run.version > after)
                .await,
        );
    }

    /// Returns up to 1,000 entries of the audit log whose numbers exceed `after`.
    ///
    /// # Errors
    /// Fails if the journal cannot be read, or if its next entry is damaged.
    pub async fn log(&self, after: u64) -> Result<Vec<AuditEntry>, PlanError> {
        let run = self.clone();
        let entries = blocking(move || run.read_log(after)).await;
        entries.map_err(|error| {
            PlanError::Unavailable(format!(
                "cannot read the log of run {}: {error}",
                self.id.short()
            ))
        })
    }

    /// Returns the result of a step that is not inside a block, by default of the last one. A text
    /// is returned as it is, and any other value as JSON.
    ///
    /// # Errors
    /// Fails if the step has no result, or if the result is a directory or has been evicted from
    /// the blob store.
    pub async fn output(&self, step: Option<String>) -> Result<BlobLease, PlanError> {
        // After a restart, the results are known once the journal has been replayed.
        drop(self.command(Command::Flush).await);
        let view = self.view.borrow().clone();
        let run = self.clone();

        blocking(move || {
            let results = view
                .results(&run.stored())
                .map_err(|error| PlanError::Unavailable(error.to_string()))?;
            let step = step.unwrap_or(results.last_step);
            match results.steps.get(&step) {
                Some(Value::Directory(_)) => Err(PlanError::Conflict(format!(
                    "the result of {step} is a directory; save it with file.write"
                ))),
                Some(value) => run
                    .context
                    .content(value)
                    .map_err(|failure| PlanError::Conflict(failure.to_string())),
                None => {
                    let shown = format!("{step:.80}");
                    let names = results.steps.into_keys().take(20).collect::<Vec<_>>();
                    let state = view.detail.run.state;
                    Err(PlanError::NotFound(format!(
                        "step {shown:?} has no result in this {state} run; the steps with results \
                         are: {}",
                        if names.is_empty() {
                            "none".to_owned()
                        } else {
                            names.join(", ")
                        }
                    )))
                }
            }
        })
        .await
    }

    /// Stops new calls. Running calls continue.
    ///
    /// # Errors
    /// Fails if the run has ended, or if its journal cannot be written.
    pub async fn pause(&self) -> Result<RunRow, PlanError> {
        self.command(Command::Pause).await
    }

    /// Ends a pause, retries the failed steps and optionally changes the budget.
    ///
    /// # Errors
    /// As for [`Self::pause`]. Also fails if the budget is already spent, or if the run waits for
    /// something else.
    pub(crate) async fn resume(&self, request: ResumeRequest) -> Result<RunRow, PlanError> {
        self.command(Command::Resume(request.budget_uftns)).await
    }

    /// Answers a question.
    ///
    /// # Errors
    /// As for [`Self::pause`]. Also fails if the question is not open, or the answer is not one of
    /// its choices.
    pub async fn answer(&self, request: AnswerRequest) -> Result<RunRow, PlanError> {
        self.command(Command::Answer(request)).await
    }

    /// Ends the run and cancels its calls. The cost may still rise by results that hosts have
    /// already delivered.
    ///
    /// # Errors
    /// Fails if the run is done, or if its journal cannot be written.
    pub async fn cancel(&self) -> Result<RunRow, PlanError> {
        self.cancel.cancel();
        let flushed = self.command(Command::Flush).await;
        let mut view = self.view.borrow().clone();
        let stored = self.stored();

        match view.detail.run.state {
            RunState::Cancelled => Ok(view.detail.run),
            RunState::Done => Err(PlanError::Conflict("the run is already done".to_owned())),
            // The run cannot be resumed, so it has no driver.
            RunState::Failed => {
                view.detail.run.state = RunState::Cancelled;
                view.detail.run.version += 1;
                let saved = blocking(move || view.save(&stored)).await;
                self.view.send_replace(
                    saved.map_err(|error| PlanError::Unavailable(error.to_string()))?,
                );
                Ok(self.row())
            }
            _ => flushed,
        }
    }

    /// Makes the jobs that this run stops, or has already stopped, end without a grace period.
    pub(crate) fn deny_grace(&self) {
        self.revocation.cancel();
    }

    pub(super) fn new(
        context: Arc<Context>,
        view: watch::Sender<View>,
        driver: mpsc::Sender<Message>,
        cancel: CancellationToken,
        revocation: CancellationToken,
    ) -> Self {
        let id = view.borrow().detail.run.id;
        let cursor = Arc::new(Mutex::new(Cursor::start(&context.stored(id))));
        Self {
            id,
            context,
            view,
            driver,
            cancel,
            revocation,
            cursor,
        }
    }

    /// See [`View::order`].
    pub(super) fn order(&self) -> (u64, TimeMs) {
        self.view.borrow().order()
    }

    pub(super) fn has_driver(&self) -> bool {
        !self.driver.is_closed()
    }

    async fn command(&self, command: Command) -> Result<RunRow, PlanError> {
        let (reply, outcome) = oneshot::channel();
        drop(self.driver.send(Message::Command(command, reply)).await);
        match (outcome.await, self.row()) {
            (Ok(outcome), row) => outcome.map(|()| row),
            (Err(_), RunRow { ended: None, .. }) => {
                Err(PlanError::Unavailable("the node is stopping".to_owned()))
            }
            (Err(_), RunRow { state, reason, .. }) => Err(PlanError::Conflict(
                reason.unwrap_or_else(|| format!("the run is {state}")),
            )),
        }
    }

    fn read_log(&self, after: u64) -> Result<Vec<AuditEntry>, StoreError> {
        let mut cursor = self.cursor.lock();
        let start = if cursor.number() <= after {
            cursor.clone()
        } else {
            Cursor::start(&self.stored())
        };
        let mut reader = AuditReader::new(start);
        let mut entries = Vec::new();
        while entries.len() < PAGE_ENTRIES_MAX {
            match reader.next() {
                Ok(Some(record)) if record.entry.number > after => entries.push(record.entry),
                Ok(Some(_)) => {}
                Err(error) if entries.is_empty() => return Err(error),
                Ok(None) | Err(_) => break,
            }
        }
        *cursor = reader.cursor;
        Ok(entries)
    }

    pub(super) fn stored(&self) -> StoredRun {
        self.context.stored(self.id)
    }
}
