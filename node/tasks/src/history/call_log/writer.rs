//! Copies the log of model calls to its journal, and compacts the journal.

use std::time::Duration;

use mesh30k_home::store::{Log, Store, StoreError, Table};
use mesh30k_ledger::types::TimeMs;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{CallLog, Numbered};
use crate::services::blocking;

/// A journal of this size is compacted. One write adds at most 2 MiB, so it stays below 6 MiB.
const COMPACT_BYTES: u64 = 4 << 20;
/// Changes are collected for this long, and then written together, unless a call waits for them.
const BATCH_DELAY: Duration = Duration::from_millis(250);
/// The pause after a failed write.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);

/// The only writer of a [`CallLog`]'s journal.
pub(crate) struct Writer {
    log: CallLog,
    store: Store,
    /// `None` at the start and after a failed write. The next write then replaces the journal.
    pub(super) journal: Option<Log>,
    /// The version of the log that the journal has.
    written: u64,
}

/// Returns the start of the journal.
pub(super) fn empty_journal(store: &Store) -> Log {
    Log::new(store, Table::ModelCalls, &[])
}

impl Writer {
    /// Reads the log. An unreadable journal is reported, and the log then starts empty.
    pub(crate) fn open(store: &Store, now: TimeMs) -> (Self, CallLog) {
        let stored = match empty_journal(store).read().remaining_records::<Numbered>() {
            Ok(stored) => stored,
            Err(error) => {
                tracing::error!(%error, "the history of model calls starts empty");
                Vec::new()
            }
        };
        let log = CallLog::restore(stored, now);
        let written = log.0.borrow().version;
        (
            Self {
                log: log.clone(),
                store: store.clone(),
                journal: None,
                written,
            },
            log,
        )
    }

    /// Writes changes until the process ends. After `shutdown`, it writes them without delay.
    pub(crate) async fn run(mut self, shutdown: CancellationToken) {
        let mut changes = self.log.0.subscribe();
        loop {
            drop(changes.wait_for(|calls| calls.version > self.written).await);

            // Collect further changes for a moment, unless a caller waits for the write.
            let written = self.written;
            let awaited = async { drop(changes.wait_for(|calls| calls.awaited > written).await) };
            shutdown
                .run_until_cancelled(timeout(BATCH_DELAY, awaited))
                .await;

            let outcome;
            (outcome, self) = blocking(move || (self.write(), self)).await;
            self.log
                .0
                .send_modify(|calls| calls.stored = outcome.is_ok().then_some(self.written));

            if let Err(error) = outcome {
                tracing::warn!(%error, "cannot write the history of model calls");
                sleep(FAILURE_PAUSE).await;
            }
        }
    }

    /// Brings the journal up to date. This function blocks, but holds no lock while it does.
    pub(super) fn write(&mut self) -> Result<(), StoreError> {
        let Some(mut journal) = self
            .journal
            .take()
            .filter(|journal| journal.bytes() < COMPACT_BYTES)
        else {
            return self.compact();
        };
        let (changed, version) = self.log.changes_after(self.written);
        journal.append(&changed)?;
        self.journal = Some(journal);
        self.written = version;
        Ok(())
    }

    /// Atomically replaces the journal by one that has a single record for each call.
    fn compact(&mut self) -> Result<(), StoreError> {
        let (all, version) = self.log.changes_after(0);
        let mut journal = empty_journal(&self.store);
        journal.replace(&all)?;
        self.journal = Some(journal);
        self.written = version;
        Ok(())
    }
}
