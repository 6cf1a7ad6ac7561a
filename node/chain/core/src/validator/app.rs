//! Raft state machine adapter: applies the entries of the global Raft group to the ledger.
//!
//! Each entry is one encoded block. Raft asks [`SharedCore::admits`] before it appends an entry to
//! the log, and calls [`SharedCore::apply`] once the entry is committed. That executes the block on
//! top of the last executed one, and hands the result to [`Core`]. A committed block is not final
//! yet, and an invalid one is a no-op.

use std::io;
use std::sync::Arc;

use borsh::BorshDeserialize as _;
use mesh30k_consensus::app::{
    AppSnapshot, Application, CapacityCheck, EntryPolicy, LogPosition, RestoreRefused,
};
use mesh30k_ledger::block::{Block, MAX_BLOCK_BYTES};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::execute::execute_with;
use mesh30k_ledger::finality::{Certificate, Header};
use mesh30k_ledger::types::{BlockId, Height, NodeId, TimeMs};
use parking_lot::{Mutex, MutexGuard};

use super::core::{AgreementMessage, Applied, Core, StorageFailed};
use crate::block_time::{TimeGate, WrongBlockTime};
use crate::store::LedgerStore;

/// Runs a closure to completion, on any thread, before returning.
pub type Worker = Box<dyn Fn(&mut dyn FnMut()) + Send + Sync>;

/// Callbacks that the node process provides to the validator core.
pub struct Hooks {
    pub now: Box<dyn Fn() -> TimeMs + Send + Sync>,
    /// Wakes the validator's event loop because actions are pending.
    pub wake: Box<dyn Fn() + Send + Sync>,
    /// Runs long computations without blocking other tasks, in particular those that answer Raft
    /// messages.
    pub work: Worker,
    /// Called on a storage failure; should terminate the process. If it returns, the core does no
    /// further work.
    pub storage_failed: Box<dyn Fn(&StorageFailed) + Send + Sync>,
}

/// A thread-safe handle to the validator [`Core`] and its [`Hooks`].
pub struct SharedCore {
    core: std::sync::Mutex<Core>,
    /// Serialises block execution. The core itself stays unlocked while a block executes.
    executing: Mutex<()>,
    hooks: Hooks,
    /// Has its own lock, so that Raft never waits for the core.
    time_gate: Mutex<TimeGate>,
}

impl SharedCore {
    /// Wraps `core` for shared use.
    pub fn new(core: Core, hooks: Hooks) -> Self {
        let tip = core.tracker.tip();
        let time_gate = Mutex::new(TimeGate::new(core.faulty_max(), tip.height, tip.time));
        Self {
            core: std::sync::Mutex::new(core),
            executing: Mutex::default(),
            hooks,
            time_gate,
        }
    }

    /// Locks the core. Do not hold the guard across an `await`.
    ///
    /// # Panics
    /// Panics if the lock is poisoned, because a partially updated core must not sign anything.
    #[expect(clippy::expect_used, reason = "only propagates an earlier panic")]
    pub fn core(&self) -> std::sync::MutexGuard<'_, Core> {
        if let Some(core) = self.try_core() {
            return core;
        }
        // The holder may be writing to disk.
        self.work(|| self.core.lock())
            .expect("the core lock is poisoned")
    }

    /// Locks the core if that needs no wait.
    pub fn try_core(&self) -> Option<std::sync::MutexGuard<'_, Core>> {
        self.core.try_lock().ok()
    }

    /// Executes certified blocks from a peer in order. Skips any block that does not extend the
    /// local chain.
    pub fn adopt(&self, from: NodeId, blocks: Vec<(Block, Certificate)>) {
        for (block, certificate) in blocks {
            let _executing = self.executing.lock();
            let is_accepted = self
                .core()
                .on_certified_block(self.now(), from, &block, certificate);
            if is_accepted && let Err(error) = self.execute_block(None, block) {
                return self.storage_failed(&error);
            }
        }
        self.wake();
    }

    /// Advances the agreement that precedes each vote, and returns the messages to send. Call it
    /// after each input and several times a second, and then execute the queued actions.
    ///
    /// # Errors
    /// Fails on a storage error, after which the process must exit.
    pub fn agree(self: &Arc<Self>) -> Result<Vec<AgreementMessage>, StorageFailed> {
        let now = self.now();
        let mut core = self.core();
        let shared = Arc::downgrade(self);
        let wake = move || {
            if let Some(shared) = shared.upgrade() {
                shared.wake();
            }
        };

        let mut messages = core.agree(now, &wake)?;

        // Use `try_lock`, because the event loop must not wait for a block that is executing. The
        // loop is woken when that execution ends.
        if let Some(decided) = core.replacement()
            && let Some(_executing) = self.executing.try_lock()
        {
            core.replace(now, decided, &wake)?;
            messages.extend(core.agree(now, &wake)?);
        }
        Ok(messages)
    }

    /// Handles the response to an [`AgreementMessage::Fetch`]. The block must pass the same checks
    /// as one from Raft.
    pub fn on_candidate(&self, block: Block) {
        let executing = self.executing.lock();
        let state = self.core().state_for_candidate(&block);
        let signatures = Arc::clone(&self.core().signatures);
        let Header { height, time, .. } = block.header;

        if let Some(state) = state
            && encode(&block).len() <= MAX_BLOCK_BYTES
            && self.is_timely(None, height, time)
        {
            let executed = self.work(|| execute_with(&state, &block, signatures.as_ref()));
            match executed {
                Ok(execution) => self.core().add_candidate(block, execution),
                Err(error) => {
                    tracing::warn!(%height, %error, "cannot execute a block that a validator has proposed")
                }
            }
        }

        drop(executing);
        self.wake();
    }

    /// Applies a committed Raft entry.
    ///
    /// # Errors
    /// Fails on a storage error, after which the process must exit.
    pub fn apply(&self, position: LogPosition, entry: &[u8]) -> Result<Applied, StorageFailed> {
        let _executing = self.executing.lock();
        let Some(block) = self.core().ordered_block(self.now(), position, entry) else {
            return Ok(Applied::NoOp(
                "the entry is not a block that this version can decode".to_owned(),
            ));
        };

        let conduct = self.core().conduct(self.now(), &block, entry.len());
        let applied = self.execute_block(Some(position), block)?;
        // Report only valid blocks to the censorship detector. An invalid block costs its proposer
        // nothing, so it must not excuse a delay.
        if matches!(applied, Applied::Executed(_)) {
            self.core().censorship.on_block(conduct);
        }
        Ok(applied)
    }

    /// Executes `block` on top of the last executed block. The caller must hold the execution lock.
    fn execute_block(
        &self,
        position: Option<LogPosition>,
        block: Block,
    ) -> Result<Applied, StorageFailed> {
        let _span = crate::block_span(block.header.height, block.header.id()).entered();
        let (state, signatures) = {
            let core = self.core();
            (core.state().clone(), Arc::clone(&core.signatures))
        };

        // Other calls may use the core while the block executes.
        let executed = self.work(|| execute_with(&state, &block, signatures.as_ref()));
        self.core().settle(self.now(), position, block, executed)
    }

    /// Runs a long computation through the `work` hook, so that it blocks no other task.
    ///
    /// # Panics
    /// Panics if the hook did not call the closure.
    #[expect(clippy::expect_used, reason = "the hook always calls its closure")]
    pub(crate) fn work<T>(&self, work: impl FnOnce() -> T) -> T {
        let mut work = Some(work);
        let mut done = None;
        (self.hooks.work)(&mut || done = work.take().map(|work| work()));
        done.expect("the work hook did not call its closure")
    }

    /// Checks whether this validator accepts `entry` from a Raft leader.
    ///
    /// # Errors
    /// Fails if the block's timestamp is too far from this validator's clock.
    pub fn admits(&self, leader: NodeId, entry: &[u8]) -> Result<(), WrongBlockTime> {
        // An entry that is not a block is harmless: it is applied as a no-op.
        let Ok(header) = Header::deserialize(&mut &*entry) else {
            return Ok(());
        };
        let Header {
            height,
            proposer,
            time,
            ..
        } = header;
        if self.is_timely(Some(leader), height, time) {
            Ok(())
        } else {
            Err(WrongBlockTime {
                height,
                proposer,
                time,
            })
        }
    }

    fn is_timely(&self, leader: Option<NodeId>, height: Height, time: TimeMs) -> bool {
        self.time_gate().admits(self.now(), leader, height, time)
    }

    pub(crate) fn time_gate(&self) -> MutexGuard<'_, TimeGate> {
        self.time_gate.lock()
    }

    /// Wakes the validator's event loop.
    pub fn wake(&self) {
        (self.hooks.wake)();
    }

    pub fn now(&self) -> TimeMs {
        (self.hooks.now)()
    }

    /// Reports a fatal storage error. The hook is expected to terminate the process.
    pub fn storage_failed(&self, error: &StorageFailed) {
        (self.hooks.storage_failed)(error);
    }
}

/// The Raft application that feeds committed entries to [`Core`].
pub struct LedgerApp {
    shared: Arc<SharedCore>,
    store: LedgerStore,
}

impl LedgerApp {
    /// Creates the application from a core and the store that the core writes to.
    pub const fn new(shared: Arc<SharedCore>, store: LedgerStore) -> Self {
        Self { shared, store }
    }

    /// Returns the log position of the last final block, and its encoded height and id.
    fn reference(&self) -> io::Result<Option<(LogPosition, Vec<u8>)>> {
        let Some(position) = self.store.final_position()? else {
            return Ok(None);
        };
        let (height, block) = {
            let core = self.shared.core();
            (core.tracker.tip().height, core.tracker.tip().block)
        };
        Ok(Some((position, encode(&(height, block)))))
    }
}

impl Application for LedgerApp {
    fn capacity_check(&self) -> Option<CapacityCheck> {
        let shared = Arc::clone(&self.shared);
        Some(Arc::new(move || shared.core().has_room()))
    }

    fn entry_policy(&self) -> Option<EntryPolicy> {
        let shared = Arc::clone(&self.shared);
        Some(Arc::new(move |leader, entry| {
            Ok(shared.admits(NodeId(leader), entry)?)
        }))
    }

    fn apply(&mut self, position: LogPosition, entry: &[u8]) -> Vec<u8> {
        let applied = self.shared.apply(position, entry);
        self.shared.wake();
        match applied {
            Ok(Applied::Executed(height)) => encode(&Ok::<u64, String>(height.0)),
            Ok(Applied::NoOp(reason)) => {
                tracing::info!(%reason, "committed entry applied as a no-op");
                encode(&Err::<u64, String>(reason))
            }
            Err(error) => {
                self.shared.storage_failed(&error);
                Vec::new()
            }
        }
    }

    fn skip(&mut self, position: LogPosition) {
        self.shared.core().skip(position);
        self.shared.wake();
    }

    fn durable_position(&self) -> Option<LogPosition> {
        let position = self.store.final_position().map_err(StorageFailed::from);
        position.unwrap_or_else(|error| {
            self.shared.storage_failed(&error);
            None
        })
    }

    fn snapshot(&mut self) -> io::Result<AppSnapshot> {
        // The Raft snapshot contains only a block height and id. The state itself is transferred by
        // the ledger's sync protocol, as a certified snapshot.
        Ok(match self.reference()? {
            Some((position, bytes)) => AppSnapshot {
                position: Some(position),
                bytes,
            },
            None => AppSnapshot {
                position: None,
                bytes: Vec::new(),
            },
        })
    }

    fn admits(&self, position: LogPosition, bytes: &[u8]) -> Result<(), RestoreRefused> {
        let refused = |reason: String| RestoreRefused { position, reason };
        let (height, block): (Height, BlockId) = decode(bytes, 128).map_err(|error| {
            refused(format!(
                "the snapshot is not a valid block reference: {error}"
            ))
        })?;

        let own = self
            .store
            .block(height)
            .map_err(|error| refused(error.to_string()))?;
        let tip = self
            .store
            .final_tip()
            .map_err(|error| refused(error.to_string()))?;

        match own {
            Some(stored) if stored.block.id() == block => Ok(()),
            Some(_) => Err(refused(format!(
                "a different block is final on this node at height {height}"
            ))),
            // The block was pruned or skipped, but the certified state includes it.
            None if tip.is_some_and(|tip| {
                height < tip.height || (height, block) == (tip.height, tip.block)
            }) =>
            {
                Ok(())
            }
            None => Err(refused(format!(
                "block {height} is not final on this node yet; an uncertified Raft snapshot cannot \
                 replace certified state"
            ))),
        }
    }

    fn restore(&mut self, position: LogPosition, bytes: &[u8]) -> Result<(), RestoreRefused> {
        self.admits(position, bytes)?;
        let mut core = self.shared.core();
        if core.has_ended() {
            let reason = "the epoch of this Raft group has ended".to_owned();
            return Err(RestoreRefused { position, reason });
        }

        // The state already includes the snapshot's block, so resume the log after the snapshot.
        self.store
            .advance_position(position)
            .map_err(|error| RestoreRefused {
                position,
                reason: error.to_string(),
            })?;
        core.skip(position);
        Ok(())
    }
}
