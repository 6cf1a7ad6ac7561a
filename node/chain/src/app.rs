//! The ledger as the application of the global Raft group.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use borsh::BorshDeserialize as _;
use mesh30k_consensus::app::{AppSnapshot, Application, EntryPolicy, LogPosition, RestoreRefused, Room};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::execute::execute_with;
use mesh30k_ledger::finality::{Certificate, Header};
use mesh30k_ledger::types::{BlockId, Height, NodeId, TimeMs};

use crate::core::{Applied, Core, StorageFailed};
use crate::store::LedgerStore;

/// A validator follows no leader whose block lies further ahead of its clock than this, ms, nor further after the last executed
/// block where that is later. Twice the pause of an idle chain, so that a validator whose own clock is behind goes on by the
/// blocks it has; a vote waits for at most this less [`MAX_AHEAD_MS`](mesh30k_consensus::finality::chain::MAX_AHEAD_MS).
pub const MAX_ORDER_AHEAD_MS: u64 = 10_000;

/// Does a piece of work before it returns, on whatever thread.
pub type Worker = Box<dyn Fn(&mut dyn FnMut()) + Send + Sync>;

/// What a validator's core needs of the process around it.
pub struct Hooks {
    pub now: Box<dyn Fn() -> TimeMs + Send + Sync>,
    /// Tells the validator's loop that there is something to carry out.
    pub wake: Box<dyn Fn() + Send + Sync>,
    /// Does what takes long where nobody else has to wait for the thread it runs on: those that answer Raft have others.
    pub work: Worker,
    /// Storage failed: ends the process. Where it returns, the core does nothing any more.
    pub storage_failed: Box<dyn Fn(&StorageFailed) + Send + Sync>,
}

/// A validator's core with what wakes those who wait for it.
pub struct Shared {
    core: Mutex<Core>,
    /// Held while a block is carried out, one after the other; the core is free meanwhile.
    executing: Mutex<()>,
    hooks: Hooks,
    /// Time of the last executed block, ms: known without waiting for a block that is being executed.
    tip_ms: AtomicU64,
}

impl Shared {
    /// A core in its process.
    #[must_use]
    pub fn new(core: Core, hooks: Hooks) -> Self {
        let tip_ms = AtomicU64::new(core.tip_header().1.0);
        Self { core: Mutex::new(core), executing: Mutex::default(), hooks, tip_ms }
    }

    /// The core; never held across an await.
    ///
    /// # Panics
    /// After a panic of somebody who held it: nothing may be signed by a core that was changed by halves.
    #[expect(clippy::expect_used, reason = "goes on with a panic, never begins one")]
    pub fn core(&self) -> MutexGuard<'_, Core> {
        self.core.lock().expect("no panic while the core was held")
    }

    /// Takes certified blocks that a peer sent, in order, as far as they are what is missing here.
    pub fn adopt(&self, from: NodeId, blocks: Vec<(Block, Certificate)>) {
        for (block, certificate) in blocks {
            let _turn = self.turn();
            let adopts = self.core().adopts(self.now(), from, &block, certificate);
            if adopts && let Err(error) = self.carry_out(None, block) {
                return self.storage_failed(&error);
            }
        }
        self.wake();
    }

    /// Raft ordered `entry`.
    ///
    /// # Errors
    /// Storage that fails: the process must end.
    pub fn apply(&self, position: LogPosition, entry: &[u8]) -> Result<Applied, StorageFailed> {
        let _turn = self.turn();
        let block = self.core().ordered_block(self.now(), position, entry);
        block.map_or_else(
            || Ok(Applied::NoOp("the entry is no block that this program knows".to_owned())),
            |block| self.carry_out(Some(position), block),
        )
    }

    fn turn(&self) -> MutexGuard<'_, ()> {
        self.executing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Carries out a block on the last one; whoever calls has the turn.
    fn carry_out(&self, position: Option<LogPosition>, block: Block) -> Result<Applied, StorageFailed> {
        let (state, signatures) = {
            let core = self.core();
            (core.state().clone(), Arc::clone(&core.signatures))
        };
        let executed = self.work(|| execute_with(&state, &block, signatures.as_ref()));
        let applied = self.core().settle(self.now(), position, block, executed)?;
        self.note_tip();
        Ok(applied)
    }

    /// Does what takes long where nobody waits for this thread.
    ///
    /// # Panics
    /// If the process did not do the work it was given.
    #[expect(clippy::expect_used, reason = "the hook calls what it is given")]
    pub(crate) fn work<T>(&self, work: impl FnOnce() -> T) -> T {
        let (mut work, mut done) = (Some(work), None);
        (self.hooks.work)(&mut || done = work.take().map(|work| work()));
        done.expect("the work is done")
    }

    /// Whether a leader may have this entry ordered, as far as this validator is concerned: nobody would vote for a block of
    /// tomorrow before tomorrow, and everything after it would wait as long.
    ///
    /// # Errors
    /// A sentence that names the block, its proposer and its time.
    pub fn admits(&self, entry: &[u8]) -> Result<(), String> {
        // What is no block changes nothing when its turn comes.
        let Ok(header) = Header::deserialize(&mut &*entry) else { return Ok(()) };
        let from = self.now().max(TimeMs(self.tip_ms.load(Ordering::Relaxed)));
        if header.time <= from.plus_ms(MAX_ORDER_AHEAD_MS) {
            return Ok(());
        }
        let Header { height, proposer, time, .. } = header;
        Err(format!(
            "block {height} of validator {proposer} has the time {time:#}, more than {MAX_ORDER_AHEAD_MS} ms ahead of \
             this validator's clock; check the clock of validator {proposer}"
        ))
    }

    fn note_tip(&self) {
        let tip = self.core().tip_header().1;
        self.tip_ms.store(tip.0, Ordering::Relaxed);
    }

    /// Tells the validator's loop that there is something to do.
    pub fn wake(&self) {
        (self.hooks.wake)();
    }

    #[must_use]
    pub fn now(&self) -> TimeMs {
        (self.hooks.now)()
    }

    /// Ends the process: nothing must be built upon state that can't be read or written.
    pub fn storage_failed(&self, error: &StorageFailed) {
        (self.hooks.storage_failed)(error);
    }
}

/// Drives [`Core`] with what Raft orders.
pub struct LedgerApp {
    shared: Arc<Shared>,
    store: LedgerStore,
}

impl LedgerApp {
    /// The application over a core and the store that core writes to.
    #[must_use]
    pub const fn new(shared: Arc<Shared>, store: LedgerStore) -> Self {
        Self { shared, store }
    }

    fn reference(&self) -> io::Result<Option<(LogPosition, Vec<u8>)>> {
        let Some(position) = self.store.final_position()? else { return Ok(None) };
        let (height, block) = {
            let core = self.shared.core();
            (core.tracker.tip().height, core.tracker.tip().block)
        };
        Ok(Some((position, encode(&(height, block)))))
    }
}

impl Application for LedgerApp {
    fn room(&self) -> Option<Room> {
        let shared = Arc::clone(&self.shared);
        Some(Arc::new(move || shared.core().has_room()))
    }

    fn entry_policy(&self) -> Option<EntryPolicy> {
        let shared = Arc::clone(&self.shared);
        Some(Arc::new(move |entry| shared.admits(entry)))
    }

    fn apply(&mut self, position: LogPosition, entry: &[u8]) -> Vec<u8> {
        let applied = self.shared.apply(position, entry);
        self.shared.wake();
        match applied {
            Ok(Applied::Executed(height)) => encode(&Ok::<u64, String>(height.0)),
            Ok(Applied::NoOp(reason)) => {
                tracing::info!(%reason, "an ordered entry changed nothing");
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
        let position = self.store.final_position().map_err(|error| StorageFailed(error.to_string()));
        position.unwrap_or_else(|error| {
            self.shared.storage_failed(&error);
            None
        })
    }

    fn snapshot(&mut self) -> io::Result<AppSnapshot> {
        // Only a reference: state travels as a certified snapshot on the sync lane.
        Ok(match self.reference()? {
            Some((position, bytes)) => AppSnapshot { position: Some(position), bytes },
            None => AppSnapshot { position: None, bytes: Vec::new() },
        })
    }

    fn admits(&self, position: LogPosition, bytes: &[u8]) -> Result<(), RestoreRefused> {
        let refused = |reason: String| RestoreRefused { position, reason };
        let (height, block): (Height, BlockId) =
            decode(bytes, 128).map_err(|error| refused(format!("it does not name a block: {error}")))?;
        let own = self.store.block(height).map_err(|error| refused(error.to_string()))?;
        match own {
            Some(stored) if stored.block.id() == block => Ok(()),
            Some(_) => Err(refused(format!("block {height} is final here and is another one"))),
            None => Err(refused(format!(
                "block {height} is not final here yet; a bare Raft snapshot never replaces certified state"
            ))),
        }
    }

    fn restore(&mut self, position: LogPosition, bytes: &[u8]) -> Result<(), RestoreRefused> {
        self.admits(position, bytes)?;
        let mut core = self.shared.core();
        if core.has_ended() {
            let reason = "the epoch of this group is over".to_owned();
            return Err(RestoreRefused { position, reason });
        }
        // The state is at least as far as the snapshot; from here on the log goes on after it.
        self.store.pass_to(position).map_err(|error| RestoreRefused { position, reason: error.to_string() })?;
        core.skip(position);
        Ok(())
    }
}
