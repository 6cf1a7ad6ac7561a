//! Group commit: many results or orders share one sync.
//!
//! Clients see a result at once, but its host keeps a copy until the output and the journal are on
//! this node's disk.

use mesh30k_ledger::types::NodeId;
use mesh30k_types::failure::Failure;

use super::{Driver, Effects};
use crate::order::RunId;
use crate::run::RunCommand;
use crate::safeguard::Safeguard;

/// Numbers the syncs of one kind, of which at most one is in progress.
#[derive(Debug, Default)]
pub(super) struct Syncs {
    started: u64,
    finished: u64,
    requested: u64,
}

/// The results that a power loss could still destroy.
pub(super) struct Unsynced<O> {
    outputs: Vec<O>,
    runs: Vec<(NodeId, RunId)>,
    /// The runs whose outputs are in the sync that is in progress.
    syncing: Vec<(NodeId, RunId)>,
}

impl Syncs {
    /// Returns the number of the sync that will cover all that was written so far.
    pub(super) const fn request(&mut self) -> u64 {
        self.requested = self.started.saturating_add(1);
        self.requested
    }

    /// Marks the requested sync as started if none is in progress. Returns whether the caller must
    /// now perform it.
    const fn start_if_due(&mut self) -> bool {
        let is_due = self.started == self.finished && self.requested > self.started;
        if is_due {
            self.started = self.requested;
        }
        is_due
    }

    /// Returns the number of the sync that has ended.
    const fn finish(&mut self) -> u64 {
        self.finished = self.started;
        self.finished
    }
}

impl<O> Unsynced<O> {
    pub(super) const fn new() -> Self {
        Self {
            outputs: Vec::new(),
            runs: Vec::new(),
            syncing: Vec::new(),
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.runs.is_empty() && self.syncing.is_empty()
    }
}

impl<E: Effects> Driver<'_, E> {
    /// Releases a run once its output is on disk.
    pub(super) fn release_when_synced(&mut self, host: NodeId, run: RunId, output: E::Output) {
        if !Safeguard::SyncBeforeRelease.is_on() {
            self.effects.command(host, run, RunCommand::Release);
        }
        self.unsynced.outputs.push(output);
        self.unsynced.runs.push((host, run));
    }

    pub(super) const fn request_sync_of_results(&mut self) {
        if !self.unsynced.runs.is_empty() {
            self.result_syncs.request();
        }
    }

    /// Starts the requested syncs. Orders have their own, so that no large output delays them.
    pub(super) fn start_syncs(&mut self) {
        if self.journal_syncs.start_if_due() {
            self.effects.sync_journal();
        }
        if self.result_syncs.start_if_due() {
            self.unsynced.syncing = std::mem::take(&mut self.unsynced.runs);
            let outputs = std::mem::take(&mut self.unsynced.outputs);
            self.effects.sync_results(outputs);
        }
    }

    pub(super) fn on_journal_synced(&mut self, synced: &Result<(), Failure>) {
        let sync = self.journal_syncs.finish();
        self.on_placements_synced(sync, synced);
        self.on_start_time_synced(sync, synced);
    }

    pub(super) fn on_results_synced(&mut self, synced: &Result<(), Failure>) {
        // If the disk fails, the hosts keep their copies.
        let command = match synced {
            Ok(()) => RunCommand::Release,
            Err(_) => RunCommand::Forget,
        };
        for (host, run) in std::mem::take(&mut self.unsynced.syncing) {
            self.effects.command(host, run, command);
        }

        let sync = self.result_syncs.finish();
        self.on_escrows_synced(sync, synced);
    }
}
