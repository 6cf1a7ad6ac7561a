//! A task's record together with its journal and its files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use mesh30k_blobs::Lease;
use mesh30k_files::journal::JournalError;
use mesh30k_ledger::types::Hash;
use mesh30k_tasks_core::attached::CallChain;
use mesh30k_tasks_core::payer::waiting_reason;
use mesh30k_tasks_core::record::{Event, Submission, TaskRecord};
use mesh30k_tasks_core::status::{Stage, TaskStatus};
use mesh30k_types::failure::Failure;
use tokio::sync::watch;

use super::journal::TaskJournal;
use crate::payer::Owner;
use crate::services::{blocking, now};

/// The shared state of one task. Every change to the record goes through the journal.
pub(super) struct StoredTask {
    pub(super) submission: Submission,
    pub(super) journal: TaskJournal,
    /// Serialises opening and closing escrows.
    pub(super) funding: tokio::sync::Mutex<()>,
    record: Mutex<TaskRecord>,
    version: watch::Sender<u64>,
    /// The outputs that no client has read yet, by part. The leases protect them from eviction.
    outputs: Mutex<BTreeMap<u32, Lease>>,
    /// For an at-most-once task, the parts that were sent and not refused. The timeline may be too short to tell.
    sent: Mutex<BTreeSet<u32>>,
}

impl StoredTask {
    /// Stores a new task in `dir`.
    pub(super) fn create(dir: &Path, submission: Submission) -> Result<Self, JournalError> {
        let (journal, submission) = TaskJournal::create(dir, submission)?;
        let record = TaskRecord::new(&submission);
        Ok(Self::new(journal, submission, record, BTreeSet::new()))
    }

    pub(super) fn read(path: PathBuf) -> Result<Self, JournalError> {
        let start = |submission: &Submission| (TaskRecord::new(submission), BTreeSet::new());
        let (journal, submission, (record, sent)) = TaskJournal::replay(path, start, |(record, sent), (at, event)| {
            match &event {
                Event::Sending { part } => _ = sent.insert(*part),
                Event::NotStarted { part, .. } => _ = sent.remove(part),
                _ => {}
            }
            record.apply(at, event);
        })?;
        Ok(Self::new(journal, submission, record, sent))
    }

    fn new(journal: TaskJournal, submission: Submission, record: TaskRecord, sent: BTreeSet<u32>) -> Self {
        Self {
            submission,
            journal,
            funding: tokio::sync::Mutex::default(),
            record: Mutex::new(record),
            // Starting from the time makes the version increase across restarts, too.
            version: watch::Sender::new(now().0.saturating_mul(1_000)),
            outputs: Mutex::default(),
            sent: Mutex::new(sent),
        }
    }

    pub(super) const fn id(&self) -> Hash {
        self.submission.spec.id
    }

    /// Returns who waits for this task, and for how much longer.
    pub(super) fn chain(&self) -> CallChain {
        let options = &self.submission.spec.options;
        let elapsed_ms = now().since_ms(self.record().started());
        let remaining_ms = options.timeout_ms.map(|timeout_ms| timeout_ms.saturating_sub(elapsed_ms));
        CallChain { remaining_ms, callers: options.callers.clone(), at_most_once: options.at_most_once }
    }

    pub(super) fn record(&self) -> MutexGuard<'_, TaskRecord> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn outputs(&self) -> MutexGuard<'_, BTreeMap<u32, Lease>> {
        self.outputs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn sent(&self) -> MutexGuard<'_, BTreeSet<u32>> {
        self.sent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) const fn is_at_most_once(&self) -> bool {
        self.submission.spec.options.at_most_once
    }

    /// For an at-most-once task, records on disk that a part is about to be sent.
    pub(super) async fn mark_sent(&self, part: u32) -> Result<(), Failure> {
        if self.is_at_most_once() && !self.sent().contains(&part) {
            let logged = self.log_durably(Event::Sending { part }).await;
            logged.map_err(|error| Failure::internal(error.to_string()))?;
            self.sent().insert(part);
        }
        Ok(())
    }

    /// Records that a part has certainly not started. Once the timeline is full, the part stays marked as sent, so that
    /// the journal does not grow while an agent is busy.
    pub(super) fn mark_refused(&self, part: u32, failure: &Failure) {
        if !self.record().is_timeline_full() && self.sent().remove(&part) {
            self.log(Event::NotStarted { part, failure: failure.clone() });
        }
    }

    pub(super) fn status(&self) -> TaskStatus {
        let version = *self.version.borrow();
        self.record().status(&self.submission, version)
    }

    /// Returns a receiver that wakes up after every later change.
    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    /// Waits until `found` returns a value for the record.
    pub(super) async fn wait_for<T>(&self, found: impl Fn(&TaskRecord) -> Option<T>) -> T {
        let mut changes = self.changes();
        loop {
            let value = found(&self.record());
            match value {
                Some(value) => return value,
                // The sender is part of `self`, so the channel cannot close.
                None => _ = changes.changed().await,
            }
        }
    }

    /// Waits until a client asks to cancel the task.
    pub(super) async fn cancelled(&self) {
        self.wait_for(|record| record.is_cancelling().then_some(())).await;
    }

    /// Applies an event, even if the journal cannot be written now. After a restart, the task may then repeat that step.
    pub(super) fn log(&self, event: Event) {
        self.change(|record| {
            let at = now();
            if let Err(error) = self.journal.append_eventually(at, &event) {
                tracing::warn!(task = %self.id().short(), %error, "cannot write a task's journal");
            }
            record.apply(at, event);
        });
    }

    /// Applies an event only once it is on disk.
    pub(super) async fn log_durably(&self, event: Event) -> Result<(), JournalError> {
        let at = now();
        let written = self.journal.append(at, &event)?;
        blocking(move || written.sync()).await?;
        self.change(|record| record.apply(at, event));
        Ok(())
    }

    /// Adds a timeline entry for a part.
    pub(super) fn note(&self, part: u32, stage: Stage, detail: String) {
        tracing::debug!(part, %stage, %detail);
        if self.record().has_room_for(stage) {
            self.log(Event::Note { part: Some(part), stage, detail });
        }
    }

    /// Tells clients why the task is waiting, or that it no longer is.
    pub(super) fn set_reason(&self, reason: Option<String>) {
        if self.record().reason != reason {
            self.change(|record| record.reason = reason);
        }
    }

    /// Changes the part of the record that is not stored, and notifies waiters.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut TaskRecord) -> T) -> T {
        let value = change(&mut self.record());
        self.version.send_modify(|version| *version += 1);
        value
    }
}

impl Owner for StoredTask {
    fn write_ahead(&self, event: Event) -> Result<(), Failure> {
        self.change(|record| {
            let at = now();
            self.journal.append(at, &event).map_err(|error| Failure::internal(error.to_string()))?;
            record.apply(at, event);
            Ok(())
        })
    }

    fn on_event(&self, event: Event) {
        self.log(event);
    }

    fn on_wait(&self, cause: Failure) {
        self.set_reason(Some(waiting_reason(&cause)));
    }

    fn is_cancelling(&self) -> bool {
        self.record().is_cancelling()
    }
}
