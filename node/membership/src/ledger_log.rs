//! Follows the final blocks, and writes their changes of governance to the event log.
//!
//! Proposals and votes come from the blocks themselves, in `blocks`. The members, validators,
//! roles, operators and parameters can change without a transaction, so `snapshot` compares two
//! states, and `saved` keeps the last one across a restart. Freezes are logged where they are
//! enforced, because they need no block.

mod blocks;
mod saved;
mod snapshot;

use std::sync::Arc;

use mesh30k_chain::{LedgerReader, StoredBlock};
use mesh30k_consensus::storage::StoreError;
use mesh30k_home::store::Store;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Height, TimeMs};
use mesh30k_runtime::supervise::{spawn_blocking, spawn_restarted};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use self::blocks::Event;
use self::saved::SavedSnapshot;
use self::snapshot::Snapshot;
use crate::event_log::{Entry, EventLog};

struct Follower {
    ledger: LedgerReader,
    log: EventLog,
    stop: CancellationToken,
    /// The last block whose entries are in the log.
    height: Height,
    /// `None` until the ledger has been read.
    previous: Option<Snapshot>,
    saved: SavedSnapshot,
}

#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Block(#[from] StoreError),
    #[error(transparent)]
    State(#[from] StateError),
}

/// Follows the ledger until `stop` is cancelled. Begins with the blocks that the node has
/// downloaded since it started, so that the log has the proposals from while it was down.
pub fn start(ledger: &LedgerReader, log: &EventLog, store: Store, stop: &CancellationToken) {
    let follower = Arc::new(Mutex::new(Follower {
        ledger: ledger.clone(),
        log: log.clone(),
        stop: stop.clone(),
        height: ledger.complete_above(),
        previous: None,
        saved: SavedSnapshot::new(store, ledger.context().genesis),
    }));
    spawn_restarted(
        "ledger-log",
        (ledger.clone(), follower, stop.clone()),
        |(ledger, follower, stop)| {
            Box::pin(async move {
                stop.run_until_cancelled(follow(ledger, follower)).await;
            })
        },
    );
}

async fn follow(ledger: &LedgerReader, follower: &Arc<Mutex<Follower>>) {
    let mut finals = ledger.finals();
    loop {
        let follower = Arc::clone(follower);
        let logged = spawn_blocking("ledger-log-read", move || follower.lock().catch_up()).await;
        if let Ok(Err(error)) = logged {
            tracing::warn!(%error, "cannot read the ledger for the event log");
        }
        if finals.changed().await.is_err() {
            return;
        }
    }
}

impl Follower {
    /// Logs everything up to the last final block. After an error, the next call continues at the
    /// same block.
    fn catch_up(&mut self) -> Result<(), ReadError> {
        let snapshot = self.ledger.read(Snapshot::read)?;

        while self.height < snapshot.height {
            if self.stop.is_cancelled() {
                return Ok(());
            }

            let height = self.height.next();
            if let Some(stored) = self.ledger.store().block(height)? {
                let entries = self.entries_of(&stored, &snapshot)?;
                self.record(stored.block.header.time, &entries);
                self.height = height;
            } else {
                // The node has installed a snapshot of the state, or has pruned the block.
                let last_missing = self.ledger.store().complete_from()?.0.saturating_sub(1);
                self.height = Height(last_missing).clamp(height, snapshot.height);
                self.record(snapshot.time, &[blocks::missing(height, self.height)]);
            }
        }

        let previous = self.previous.take();
        if let Some(previous) = previous.or_else(|| self.saved.load(snapshot.height)) {
            self.record(snapshot.time, &snapshot.changes_since(&previous));
        }
        if let Err(error) = self.saved.update(&snapshot) {
            tracing::debug!(%error, "cannot save the event log's snapshot yet");
        }
        self.height = snapshot.height;
        self.previous = Some(snapshot);
        Ok(())
    }

    fn entries_of(
        &self,
        stored: &StoredBlock,
        snapshot: &Snapshot,
    ) -> Result<Vec<Entry>, StateError> {
        let mut entries = Vec::new();
        for event in blocks::events(stored, snapshot) {
            match event {
                Event::Entry(entry) => entries.push(entry),
                Event::Status(id, status) => {
                    let proposal = self.ledger.read(|state| query::proposal(state, id))?;
                    entries.extend(proposal.map(|it| blocks::status_entry(&it, status)));
                }
            }
        }
        Ok(entries)
    }

    fn record(&self, at: TimeMs, entries: &[Entry]) {
        for entry in entries {
            self.log.record(at, entry);
        }
    }
}
