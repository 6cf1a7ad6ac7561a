//! A task's record together with its journal and its files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use mesh30k_agents_core::CallChain;
use mesh30k_blobs::{BlobLease, Protection};
use mesh30k_home::store::{Batch, Store, StoreError};
use mesh30k_home::tokens::{TokenError, Tokens};
use mesh30k_ledger::types::{Hash, NodeId, Uftns};
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::record::{Event, LiveRuns, Submission, TaskRecord};
use mesh30k_tasks_core::retention::Size;
use mesh30k_tasks_core::spec::secrets::Secrets;
use mesh30k_tasks_core::status::{Stage, TaskState, TaskStatus};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::caller::Payer;
use mesh30k_types::failure::Failure;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tracing::debug;

use super::journal::TaskJournal;
use super::queue_state::QueueState;
use super::secret_file::SecretFile;
use super::spool::LogSpools;
use crate::requester::dependencies::Dependency;
use crate::requester::error::TaskError;
use crate::requester::stdin::StdinStream;
use crate::services::{blocking, now};

/// Clients are told why a task is queued once it has waited for this long, so that an idle pool
/// prints nothing.
pub(crate) const QUIET_MS: u64 = 1_000;

/// The shared state of one task. Every change to the record goes through the journal.
pub(crate) struct StoredTask {
    submission: Mutex<Arc<Submission>>,
    pub(crate) size: Size,
    pub(crate) journal: TaskJournal,
    pub(crate) secret_file: SecretFile,
    /// Held while a retry is prepared, so that only one of two begins.
    pub(crate) retrying: tokio::sync::Mutex<()>,
    /// The dependencies of a blocked task, until it begins to wait for them.
    pub(crate) dependencies: Mutex<Vec<Arc<Dependency>>>,
    /// This task as a dependency. It is alive while other tasks wait for this one.
    pub(crate) awaited: Mutex<Weak<Dependency>>,
    /// The output of the running parts that clients have read. Lock it before the record.
    pub(crate) log_spools: Mutex<LogSpools>,
    /// A streamed stdin, from the submission until the task ends.
    pub(crate) stdin: Mutex<Option<Arc<StdinStream>>>,
    /// The runs of the driver's attempts, as of its last tick.
    live_runs: Mutex<Arc<LiveRuns>>,
    record: Mutex<TaskRecord>,
    /// The emissions of extra runs that have been reported to the ledger, in micrograms. After a
    /// restart, all earlier ones count as reported, so that none is reported twice.
    reported_extra_ug: AtomicU64,
    queue_state: Mutex<QueueState>,
    version: watch::Sender<u64>,
    /// The version up to which [`Self::sync`] has made the events durable.
    synced: tokio::sync::Mutex<u64>,
    last_sync_ms: AtomicU64,
    /// The outputs that no client has read yet, by part. The leases protect them from eviction.
    outputs: Mutex<BTreeMap<u32, BlobLease>>,
    /// Protects the checkpoints of each part from eviction, by the hashes of their trees.
    checkpoints: Mutex<BTreeMap<u32, BTreeMap<Hash, Protection>>>,
    /// For an at-most-once task, the parts that were sent and not refused. The timeline may be too
    /// short to tell.
    sent: Mutex<BTreeSet<u32>>,
}

impl StoredTask {
    /// Stores a new task durably, and charges its token in the same write. The values of its
    /// secrets go to a file in `dir`, and the store gets only their names.
    pub(crate) fn create(
        store: &Store,
        tokens: &Tokens,
        dir: &Path,
        mut submission: Submission,
    ) -> Result<Self, TaskError> {
        let secret_file = SecretFile::new(dir, submission.spec.id);
        let secrets = submission.spec.options.secrets.take_values();
        let written = secret_file.write(secrets).map_err(not_accepted);
        let created = written.and_then(|()| create_journal(store, tokens, &mut submission));
        let journal = created.inspect_err(|_| secret_file.remove())?;
        let record = TaskRecord::new(&submission);
        Ok(Self::new(
            dir,
            journal,
            Arc::new(submission),
            record,
            BTreeSet::new(),
        ))
    }

    pub(crate) fn read(store: &Store, dir: &Path, id: Hash) -> Result<Self, StoreError> {
        let start = |submission: &Submission| (TaskRecord::new(submission), BTreeSet::new());
        let (journal, submission, (record, mut sent)) =
            TaskJournal::replay(store, id, start, |(record, sent), (at, event)| {
                match &event {
                    Event::Sending { part } => _ = sent.insert(*part),
                    Event::NotStarted { part, .. } => _ = sent.remove(part),
                    _ => {}
                }
                record.apply(at, event);
            })?;

        // The lost records may have been the only evidence that a part was sent.
        if submission.spec.options.at_most_once && journal.has_lost_records() {
            sent.extend((0..=u32::MAX).take(submission.spec.parts.len()));
        }
        Ok(Self::new(dir, journal, submission, record, sent))
    }

    fn new(
        dir: &Path,
        journal: TaskJournal,
        submission: Arc<Submission>,
        record: TaskRecord,
        sent: BTreeSet<u32>,
    ) -> Self {
        Self {
            size: Size::of(&submission.spec),
            secret_file: SecretFile::new(dir, submission.spec.id),
            submission: Mutex::new(submission),
            journal,
            retrying: tokio::sync::Mutex::default(),
            dependencies: Mutex::default(),
            awaited: Mutex::default(),
            log_spools: Mutex::default(),
            stdin: Mutex::default(),
            live_runs: Mutex::default(),
            reported_extra_ug: AtomicU64::new(record.bill().extra_carbon_ug),
            record: Mutex::new(record),
            queue_state: Mutex::default(),
            // Starting from the time makes the version increase across restarts, too.
            version: watch::Sender::new(now().0.saturating_mul(1_000)),
            synced: tokio::sync::Mutex::default(),
            last_sync_ms: AtomicU64::new(0),
            outputs: Mutex::default(),
            checkpoints: Mutex::default(),
            sent: Mutex::new(sent),
        }
    }

    /// Returns the submission with its amendments. Apart from a streamed stdin, it changes only
    /// while the task is not queued and has no driver.
    pub(crate) fn submission(&self) -> Arc<Submission> {
        Arc::clone(&self.submission.lock())
    }

    pub(crate) fn id(&self) -> Hash {
        self.submission().spec.id
    }

    /// Returns the emissions of the extra runs since the last call, in micrograms, for the ledger's
    /// carbon report.
    pub(crate) fn take_extra_ug(&self) -> u64 {
        let total_ug = self.record().bill().extra_carbon_ug;
        total_ug.saturating_sub(
            self.reported_extra_ug
                .fetch_max(total_ug, Ordering::Relaxed),
        )
    }

    /// Returns who waits for this task, and for how much longer.
    pub(crate) fn chain(&self) -> CallChain {
        let options = &self.submission().spec.options;
        let elapsed_ms = self.record().elapsed_ms(now());
        let remaining_ms = options
            .timeout_ms
            .map(|timeout_ms| timeout_ms.saturating_sub(elapsed_ms));
        let at_most_once = options.at_most_once || options.is_group();
        CallChain {
            remaining_ms,
            callers: options.callers.clone(),
            at_most_once,
            must_not_queue: options.at_most_once,
            caller: self.submission().submitter.kind(),
        }
    }

    pub(crate) fn record(&self) -> MutexGuard<'_, TaskRecord> {
        self.record.lock()
    }

    /// Returns the host on which a part was placed last, or else the one to which it is pinned.
    pub(crate) fn host_of(&self, record: &TaskRecord, part: u32) -> Option<NodeId> {
        record.host_of(part).or_else(|| {
            self.submission()
                .pins
                .get(part as usize)
                .map(|pin| pin.host)
        })
    }

    pub(crate) fn live_runs(&self) -> Arc<LiveRuns> {
        Arc::clone(&self.live_runs.lock())
    }

    pub(crate) fn set_live_runs(&self, runs: LiveRuns) {
        *self.live_runs.lock() = Arc::new(runs);
    }

    pub(crate) fn outputs(&self) -> MutexGuard<'_, BTreeMap<u32, BlobLease>> {
        self.outputs.lock()
    }

    /// Returns this task as a dependency, if others wait for it.
    pub(crate) fn as_dependency(&self) -> Option<Arc<Dependency>> {
        self.awaited.lock().upgrade()
    }

    pub(crate) fn inherited_tree(&self) -> Option<BlobRef> {
        self.record().inherited()?.tree
    }

    pub(crate) fn protect_checkpoint(&self, part: u32, tree: BlobRef, protection: Protection) {
        let mut checkpoints = self.checkpoints.lock();
        let protected = checkpoints.entry(part).or_default();
        protected.insert(tree.hash, protection);
    }

    /// Ends the protection of the checkpoints that a part no longer keeps.
    pub(crate) fn release_old_checkpoints(&self, part: u32) {
        let current: Vec<_> = self.record().checkpoints_of(part).collect();
        if let Some(protected) = self.checkpoints.lock().get_mut(&part) {
            protected.retain(|hash, _| current.iter().any(|it| it.tree.hash == *hash));
        }
    }

    pub(super) fn release_all_checkpoints(&self) {
        self.checkpoints.lock().clear();
    }

    pub(crate) fn sent(&self) -> MutexGuard<'_, BTreeSet<u32>> {
        self.sent.lock()
    }

    pub(crate) fn is_at_most_once(&self) -> bool {
        self.submission().spec.options.at_most_once
    }

    /// Fails if the journal may have lost a payment. The ledger cannot replace it: its state shows
    /// neither which runs an escrow has paid, nor which escrows belong to a task.
    pub(crate) fn check_may_pay(&self) -> Result<(), Failure> {
        if self.journal.has_lost_records() {
            return Err(Failure::declined(
                "the node's store was repaired or restored from a backup, so the task's parts may \
                 be paid already, and it pays no more hosts; submit the remaining parts as a new \
                 task",
            ));
        }
        Ok(())
    }

    /// Records that a part of an at-most-once task is about to be sent.
    pub(crate) fn mark_sent(&self, part: u32) {
        if self.sent().insert(part) {
            self.log(Event::Sending { part });
        }
    }

    /// Records that a part has certainly not started. Once the timeline is full, the part stays
    /// marked as sent, so that the journal does not grow while an agent is busy.
    pub(crate) fn mark_refused(&self, part: u32, failure: &Failure) {
        if !self.record().is_timeline_full() && self.sent().remove(&part) {
            self.log(Event::NotStarted {
                part,
                failure: failure.clone(),
            });
        }
    }

    pub(crate) fn status(&self) -> TaskStatus {
        let version = *self.version.borrow();
        let live = self.live_runs();
        let mut status = {
            let record = self.record();
            TaskStatus {
                progress: record.progress(&live, now()),
                ..record.status(&self.submission(), version)
            }
        };
        status.state = self.shown(status.state);
        if status.state == TaskState::Queued {
            status.reason = self.backlog_reason().or(status.reason);
        }
        status
    }

    /// Returns the state that clients see while the record has `state`.
    pub(crate) fn shown(&self, state: TaskState) -> TaskState {
        if state.has_ended() || matches!(*self.queue_state.lock(), QueueState::Started) {
            state
        } else {
            TaskState::Queued
        }
    }

    /// Returns what the task waits for, if it is in the backlog.
    pub(crate) fn backlog_reason(&self) -> Option<String> {
        let QueueState::Waiting(reason) = self.queue_state.lock().clone() else {
            return None;
        };
        (now().since_ms(self.record().started()) >= QUIET_MS).then(|| reason.get())
    }

    pub(crate) fn set_queue_state(&self, state: QueueState) {
        *self.queue_state.lock() = state;
    }

    /// Records that a part has been seen to start. Returns `true` the first time.
    pub(crate) fn mark_started(&self) -> bool {
        let is_first = !matches!(
            std::mem::replace(&mut *self.queue_state.lock(), QueueState::Started),
            QueueState::Started
        );
        if is_first {
            self.notify();
        }
        is_first
    }

    /// Wakes the clients that wait for a change.
    pub(crate) fn notify(&self) {
        self.version.send_modify(|version| *version += 1);
    }

    /// Reads the task's secrets, which exist only until it ends.
    pub(crate) async fn secrets(&self) -> Result<Secrets, Failure> {
        if !self.submission().has_secrets() {
            return Ok(Secrets::default());
        }
        let file = self.secret_file.clone();
        blocking(move || file.read()).await
    }

    /// Records the freeze that holds up the task, or that none does.
    pub(crate) fn record_freeze(&self, freeze: Option<&Failure>) {
        let change = self.record().change_of_freeze(freeze);
        if let Some(change) = change {
            self.log(change);
        }
    }

    /// Returns a receiver that wakes up after every later change.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    /// Waits until `select` returns a value for the record.
    pub(crate) async fn wait_for<T>(&self, select: impl Fn(&TaskRecord) -> Option<T>) -> T {
        let mut changes = self.changes();
        loop {
            let value = select(&self.record());
            match value {
                Some(value) => return value,
                // The sender is part of `self`, so the channel cannot close.
                None => _ = changes.changed().await,
            }
        }
    }

    /// Waits until a client asks to cancel the task.
    pub(crate) async fn cancelled(&self) {
        self.wait_for(|record| record.is_cancelling().then_some(()))
            .await;
    }

    /// Applies an event, even if the journal cannot be written now. After a restart, the task may
    /// then repeat that step.
    pub(crate) fn log(&self, event: Event) {
        tracing::debug_span!("journal", task = %self.id().short())
            .in_scope(|| log_decision(&event));
        self.change(|record| {
            let at = now();
            if record.must_store(&event)
                && let Err(error) = self.journal.append_eventually(at, &event)
            {
                tracing::warn!(task = %self.id().short(), %error, "cannot write a task's journal");
            }
            if matches!(event, Event::Ended { .. }) && self.submission().has_secrets() {
                self.secret_file.remove();
            }
            self.submission.lock().amend(&event);
            record.apply(at, event);
        });
    }

    /// Applies an event only once it is on disk.
    pub(crate) async fn log_durably(&self, event: Event) -> Result<(), StoreError> {
        let at = now();
        self.journal.append(at, &event)?;
        let store = self.journal.store().clone();
        blocking(move || store.sync()).await?;
        self.change(|record| record.apply(at, event));
        Ok(())
    }

    /// Waits until all events so far are on disk. Concurrent callers share one sync (group commit).
    pub(crate) async fn sync(self: &Arc<Self>) -> Result<(), StoreError> {
        let wanted = *self.version.borrow();
        let mut synced = self.synced.lock().await;
        if *synced < wanted {
            let covered = *self.version.borrow();
            let task = Arc::clone(self);
            let started = monotonic();
            blocking(move || task.journal.sync()).await?;
            *synced = covered;

            let took_ms = monotonic().since_ms(started);
            self.last_sync_ms.store(took_ms, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Returns how long the last [`Self::sync`] waited for the disk.
    pub(crate) fn last_sync_ms(&self) -> u64 {
        self.last_sync_ms.load(Ordering::Relaxed)
    }

    /// Adds a timeline entry for a part.
    pub(crate) fn note(&self, part: u32, stage: Stage, detail: String) {
        debug!(part, %stage, %detail, "a part has reached a stage");
        if self.record().has_room_for(stage) {
            self.log(Event::Note {
                part: Some(part),
                stage,
                detail,
            });
        }
    }

    /// Tells clients why the task is waiting, or that it no longer is.
    pub(crate) fn set_reason(&self, reason: Option<String>) {
        if self.record().reason != reason {
            debug!(task = %self.id().short(), ?reason, "the reason to wait has changed");
            self.change(|record| record.reason = reason);
        }
    }

    /// Changes the part of the record that is not stored, and notifies waiters.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut TaskRecord) -> T) -> T {
        let value = change(&mut self.record());
        self.notify();
        value
    }
}

/// Writes the debug log of a task. The driver has no I/O, so its decisions appear here as events.
fn log_decision(event: &Event) {
    match event {
        Event::Started { detail } => debug!(reason = %detail, "ended the deferral"),
        Event::Frozen { detail } => debug!(reason = %detail, "waiting for a thaw"),
        Event::Cached { part, .. } => debug!(part, "took a result from the cache"),
        Event::Placed {
            part,
            on,
            attempt,
            detail,
            choice,
            ..
        } => {
            debug!(part, host = %on.host, attempt, reason = %detail, ?choice, "placed a part");
        }
        Event::NotStarted { part, failure } => {
            debug!(part, reason = %failure, "a call was refused")
        }
        Event::Abandoned { part, on } => debug!(part, host = %on.host, "gave up a run"),
        Event::Doubted { part, result } => {
            debug!(
                part,
                exit_code = result.exit.code(),
                "a failure waits for a second run"
            );
        }
        Event::PartFailed { part, failure } => debug!(part, reason = %failure, "gave up a part"),
        Event::Refuted { part, receipt, .. } => {
            debug!(part, host = %receipt.report.host, "a receipt has failed verification");
        }
        Event::Charged(charge) => {
            let report = &charge.receipt.report;
            debug!(
                part = charge.part,
                host = %report.host,
                price = %report.price,
                is_prepaid = charge.is_prepaid,
                "charged a run to a tab"
            );
        }
        Event::Invoiced { tab, invoice } => {
            let report = &invoice.receipt.report;
            debug!(host = %tab.host, runs = report.runs, price = %report.price, "a tab is due");
        }
        Event::Paid { tab, .. } => debug!(host = %tab.host, "paid a tab"),
        Event::PaymentFailed { tab, failure } => {
            debug!(host = %tab.host, reason = %failure, "a payment has failed");
        }
        Event::StdinCut(reason) => debug!(%reason, "ending a task whose stdin was cut off"),
        Event::Revoked { reason } => debug!(%reason, "cancelling a task whose right was withdrawn"),
        _ => {}
    }
}

/// Stores a new task's journal, and takes the advance from its token.
fn create_journal(
    store: &Store,
    tokens: &Tokens,
    submission: &mut Submission,
) -> Result<TaskJournal, TaskError> {
    let id = submission.spec.id;

    // The journal and the charge to a token go into one batch, so a crash keeps both or neither.
    let mut batch = Batch::default();
    let journal = TaskJournal::stage(store, &mut batch, submission).map_err(not_accepted)?;
    let written = match submission.submitter.payer() {
        Payer::Token(token) => tokens.charge_task(token, id, submission.advance, batch),
        Payer::NodeAccount => store.write(batch).map_err(TokenError::Store),
    };
    match written {
        Ok(()) => {}
        Err(TokenError::Store(error)) => return Err(not_accepted(error)),
        Err(error) => return Err(error.into()),
    }

    let Err(error) = store.sync() else {
        return Ok(journal);
    };

    // A task that was refused should not start after a restart. If it does, it must still have its
    // advance.
    if journal.remove().is_err() {
        return Err(TaskError::Unavailable(format!(
            "task {} may or may not be stored: {error}; it can start when the node restarts, so \
             fix the disk, restart the node, and submit the task again only if `mesh30k task list` \
             does not show it",
            id.short()
        )));
    }

    if let Payer::Token(token) = submission.submitter.payer()
        && let Err(error) = tokens.settle_task(token, id, Uftns::ZERO)
    {
        tracing::warn!(task = %id.short(), %error, "cannot return the advance of a task that was not accepted");
    }
    Err(not_accepted(error))
}

fn not_accepted(error: impl std::error::Error) -> TaskError {
    TaskError::Unavailable(format!(
        "the task was not accepted: {error}; check the node's disk with `mesh30k doctor`, and \
         submit the task again"
    ))
}
