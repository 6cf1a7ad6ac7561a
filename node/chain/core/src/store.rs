//! Persistent storage of the final state, blocks and indexes. Non-final state is never written
//! here.

pub(crate) mod account_history;
pub(crate) mod archive;
mod candidate;
pub(crate) mod carbon;
mod conversion;
mod copy;
pub(crate) mod export;
mod history;
mod index;
pub(crate) mod outline;
mod pruning;
mod recovery;
mod set_changes;
mod sign_log;
mod state_cache;
pub(crate) mod summary;
mod undo;
mod votes;

use std::sync::atomic::AtomicI64;
use std::sync::{Arc, OnceLock};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_consensus::app::LogPosition;
use mesh30k_consensus::finality::FinalTip;
use mesh30k_consensus::storage::{KvStore, ScanLimit, StoreError, Table, WriteBatch};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::features::validators::{ends_epoch, next_validators};
use mesh30k_ledger::finality::{Certificate, Commitment};
use mesh30k_ledger::movement::{Movement, Step};
use mesh30k_ledger::outcome::{DueEvent, Outcome};
use mesh30k_ledger::query;
use mesh30k_ledger::smt::is_page;
use mesh30k_ledger::state::{ChangeSet, Entry, Overlay, StateError, StateRead};
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{Hash, Height, TxId};
use mesh30k_ledger::validator_set_change::{ValidatorSetChange, VotedSetChange};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use self::state_cache::{RECORDS_BYTES, StateCache};
use crate::restart::{SignedRestart, SignedStatement};
use index::index_entries;
use outline::put_outline;
use set_changes::put_set_change;
use undo::Undo;

const BLOCK_PREFIX: u8 = b'b';
const TRANSACTION_PREFIX: u8 = b't';
/// Height of the last state that was installed from a snapshot or an import, without its blocks.
/// The key is in `Table::Blocks`, because it records a gap in that table.
const SKIPPED_KEY: &[u8] = b"g";
/// Raft log position of the last final block, from which the node resumes after a restart.
const POSITION_KEY: &[u8] = b"ledger/final-position";
/// Height, id, commitment and timestamp of the last final block.
const TIP_KEY: &[u8] = b"ledger/final-tip";
/// Maximum size of a stored block with its outcomes, in bytes.
const STORED_BLOCK_BYTES_MAX: usize = 16 * 1_024 * 1_024;

/// Marker that is set when the sign log is created. If the marker exists but the sign log does not,
/// the sign log was lost.
const SIGNED_KEY: &[u8] = b"ledger/has-signed";
/// Present while this node must not sign, because it has lost its voting history.
const FENCE_KEY: &[u8] = b"ledger/fence";
/// This validator's most recent recovery statement.
const STATEMENT_KEY: &[u8] = b"ledger/statement";
/// The most recently applied restart command.
const RESTART_KEY: &[u8] = b"ledger/restart";
/// Maximum size of a restart command with its statements, in bytes.
const RESTART_BYTES_MAX: usize = 256 * 1_024 * 1_024;
/// The freezes and thaws that this node holds until a block records them.
const COMMANDS_KEY: &[u8] = b"ledger/pending-commands";
/// The signed and missed blocks of each validator, as this node has counted them.
const SIGNING_RECORDS_KEY: &[u8] = b"ledger/signing-records";
/// Number of state entries per scan.
const STATE_PAGE: usize = 2_048;

/// A final block with all data needed to prove its results.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
pub struct StoredBlock {
    pub block: Block,
    /// The proof of finality.
    pub certificate: Certificate,
    /// The outcome of each transaction.
    pub outcomes: Vec<Outcome>,
    /// The events emitted by scheduled ledger actions in this block.
    pub due: Vec<DueEvent>,
    /// Every change of a balance, sorted by step. The certificate does not cover them.
    pub movements: Vec<Movement>,
    /// The execution result. Validators sign it in their votes.
    pub commitment: Commitment,
}

impl StoredBlock {
    fn movements_at(&self, step: Step) -> &[Movement] {
        let start = self.movements.partition_point(|it| it.step < step);
        let end = self.movements.partition_point(|it| it.step <= step);
        self.movements.get(start..end).unwrap_or_default()
    }
}

/// A final block to be committed to storage.
pub struct FinalBlock<'a> {
    /// The block and its certificate.
    pub stored: &'a StoredBlock,
    /// The state changes to write.
    pub changes: &'a ChangeSet,
    pub transactions: &'a [TxId],
    /// The block's Raft log position. `None` on observers.
    pub position: Option<LogPosition>,
}

/// The final ledger state, stored in the node's shared database.
///
/// Each block is committed as one batch under a lock, so readers never see part of a block. Clones
/// share the in-memory cache.
#[derive(Clone)]
pub struct LedgerStore {
    kv: Arc<dyn KvStore>,
    commit: Arc<RwLock<()>>,
    /// Lets readers see the previous state during a commit. A writer must hold `commit` to change
    /// it.
    undo: Arc<Undo>,
    cache: Arc<StateCache>,
    retention_ms: Option<u64>,
    retained_blocks_min: u64,
    retained_bytes_max: u64,
    growth_bytes: Arc<AtomicI64>,
    /// Size of `Table::Blocks` when the store was opened. Measured lazily by pruning.
    opening_bytes: Arc<OnceLock<i64>>,
    /// The signing records that the next commit stores.
    staged_signing_records: Arc<Mutex<Option<Vec<u8>>>>,
}

impl LedgerStore {
    /// Opens the state in `kv` with a record cache of `records_bytes` bytes.
    pub fn with_records(kv: Arc<dyn KvStore>, records_bytes: usize) -> Self {
        let cache = Arc::new(StateCache::new(records_bytes));
        Self {
            kv,
            commit: Arc::default(),
            undo: Arc::default(),
            cache,
            retention_ms: None,
            retained_blocks_min: 0,
            retained_bytes_max: u64::MAX,
            growth_bytes: Arc::default(),
            opening_bytes: Arc::default(),
            staged_signing_records: Arc::default(),
        }
    }

    /// Opens the state in `kv` with a small record cache.
    pub fn new(kv: Arc<dyn KvStore>) -> Self {
        Self::with_records(kv, RECORDS_BYTES)
    }

    pub(crate) fn kv(&self) -> &dyn KvStore {
        &*self.kv
    }

    /// Rebuilds the in-memory Merkle tree pages and verifies them against the stored roots.
    ///
    /// Calling this is optional: the first read that needs a page does the same.
    ///
    /// # Errors
    /// Fails on a storage error, or if a tree does not match its root.
    pub fn prepare(&self) -> Result<(), StateError> {
        self.cache.prepare(self)
    }

    /// Replaces the whole state with the genesis state, or with a verified snapshot taken at block
    /// `tip`.
    pub fn replace_state(
        &self,
        changes: &ChangeSet,
        tip: Option<&FinalTip>,
    ) -> Result<(), StoreError> {
        self.replace_state_at(changes, tip, None)
    }

    /// Like [`Self::replace_state`], but the Raft log continues after `position`.
    pub(crate) fn replace_state_at(
        &self,
        changes: &ChangeSet,
        tip: Option<&FinalTip>,
        position: Option<LogPosition>,
    ) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        self.delete_state(&mut batch)?;
        put_changes(&mut batch, changes);
        if let Some(tip) = tip {
            put_tip(&mut batch, tip);
            batch.put(Table::Blocks, SKIPPED_KEY.to_vec(), encode(&tip.height));
            if let Some(position) = position {
                put_position(&mut batch, position);
            } else {
                // A former validator's log position belongs to the Raft group of an earlier epoch.
                batch.delete(Table::Misc, POSITION_KEY.to_vec());
            }
        }

        let _writing = self.commit.write();
        self.undo
            .without_readers(|| self.cache.replace(changes, || self.kv.write(&batch)))
    }

    /// Atomically replaces the genesis state with an imported state and its validator-set changes.
    pub(crate) fn write_import(
        &self,
        changes: &ChangeSet,
        tip: &FinalTip,
        validator_set_changes: &[ValidatorSetChange],
    ) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        self.delete_state(&mut batch)?;
        put_changes(&mut batch, changes);
        put_tip(&mut batch, tip);
        batch.put(Table::Blocks, SKIPPED_KEY.to_vec(), encode(&tip.height));
        for handover in validator_set_changes {
            put_set_change(&mut batch, handover);
        }
        let _writing = self.commit.write();
        self.undo
            .without_readers(|| self.cache.replace(changes, || self.kv.write(&batch)))
    }

    fn delete_state(&self, batch: &mut WriteBatch) -> Result<(), StoreError> {
        let mut from = Vec::new();
        loop {
            let page = self
                .kv
                .scan(Table::State, &from, None, ScanLimit::entries(STATE_PAGE))?;
            let Some((last, _)) = page.last() else {
                return Ok(());
            };
            from = [last.as_slice(), &[0]].concat();
            for (key, _) in page {
                batch.delete(Table::State, key);
            }
        }
    }

    /// Atomically writes a final block and its state changes.
    ///
    /// The write is not fsynced. The block can be recovered from the Raft log or from peers, and
    /// the single WAL keeps writes in order.
    pub fn commit(&self, block: &FinalBlock<'_>) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        put_changes(&mut batch, block.changes);
        self.commit_with(batch, block)
    }

    /// Like [`Self::commit`], but with an injected bug: it writes the state and the tip separately,
    /// so a crash can tear the commit.
    pub(crate) fn commit_torn(&self, block: &FinalBlock<'_>) -> Result<(), StoreError> {
        let mut state = WriteBatch::new();
        put_changes(&mut state, block.changes);
        self.kv.write(&state)?;
        self.commit_with(WriteBatch::new(), block)
    }

    fn commit_with(&self, mut batch: WriteBatch, block: &FinalBlock<'_>) -> Result<(), StoreError> {
        put_block(&mut batch, block.stored, block.transactions);
        self.count_growth(&batch);
        put_tip(
            &mut batch,
            &FinalTip::of(&block.stored.block.header, &block.stored.certificate),
        );

        if let Some(records) = self.staged_signing_records.lock().take() {
            batch.put(Table::Misc, SIGNING_RECORDS_KEY.to_vec(), records);
        }

        if ends_epoch(block.changes) {
            // The next epoch has its own Raft group, whose log starts with the next block.
            batch.delete(Table::Misc, POSITION_KEY.to_vec());
            if let Some(handover) = self.voted_set_change(block)? {
                put_set_change(&mut batch, &handover);
            }
        } else if let Some(position) = block.position {
            put_position(&mut batch, position);
        }

        // Readers keep seeing the previous values until the write has completed.
        let _writing = self.commit.write();
        let previous = self.values_before(block.changes)?;
        self.undo.set(Some(Arc::new(previous)));
        let written = self.cache.change(block.changes, || self.kv.write(&batch));
        self.undo.set(None);
        written
    }

    fn values_before(&self, changes: &ChangeSet) -> Result<ChangeSet, StoreError> {
        let keys: Vec<&[u8]> = changes.keys().map(Vec::as_slice).collect();
        let mut values = vec![None; keys.len()];
        let read = self.view_many(&keys, &mut |index, value| {
            if let Some(slot) = values.get_mut(index) {
                *slot = Some(value.to_vec());
            }
        });
        read.map_err(|error| StoreError::Io {
            action: "read",
            reason: error.to_string(),
        })?;
        Ok(changes.keys().cloned().zip(values).collect())
    }

    /// Runs `read` on a consistent view of the state at one final block. Does not wait for a commit
    /// or for another reader, either of which may be blocked on the disk.
    pub fn read<T>(&self, read: impl FnOnce(&dyn StateRead) -> T) -> T {
        self.undo.read(|previous| {
            let Some(previous) = previous else {
                return read(self);
            };
            let mut state = Overlay::new(self.clone());
            state.push(Arc::clone(previous));
            read(&state)
        })
    }

    /// Returns the validator-set change made by the last block of an epoch.
    ///
    /// Returns `None` if the block's certificate lacks a quorum. Such a block was finalised by a
    /// restart command, and that command is stored as the validator-set change instead.
    fn voted_set_change(
        &self,
        block: &FinalBlock<'_>,
    ) -> Result<Option<ValidatorSetChange>, StoreError> {
        let header = block.stored.block.header;
        let certificate = &block.stored.certificate;
        let next = next_validators(block.changes)
            .map_err(|error| corrupt("the next validator set", &error))?;

        let unread = |error: StateError| StoreError::Corrupt {
            reason: error.to_string(),
        };
        let before = query::validators_of(self, header.epoch)
            .map_err(unread)?
            .unwrap_or_default();
        let is_certified = certificate.signatures.len() >= before.quorum();
        if !is_certified {
            return Ok(None);
        }

        Ok(next.map(|validators| {
            ValidatorSetChange::Voted(VotedSetChange {
                header,
                certificate: certificate.clone(),
                validators,
            })
        }))
    }

    /// Returns a guard that blocks commits, so that several reads see the same height.
    pub fn reading(&self) -> RwLockReadGuard<'_, ()> {
        self.commit.read()
    }

    /// Returns the height, id, commitment and timestamp of the last final block, or `None` at
    /// genesis.
    pub fn final_tip(&self) -> Result<Option<FinalTip>, StoreError> {
        let Some(bytes) = self.kv.get(Table::Misc, TIP_KEY)? else {
            return Ok(None);
        };
        let (height, block, commitment, time) =
            decode(&bytes, 256).map_err(|error| corrupt("the last final block", &error))?;
        Ok(Some(FinalTip {
            height,
            block,
            commitment,
            time,
        }))
    }

    /// Returns the Raft log position of the last final block.
    pub fn final_position(&self) -> Result<Option<LogPosition>, StoreError> {
        let Some(bytes) = self.kv.get(Table::Misc, POSITION_KEY)? else {
            return Ok(None);
        };
        let (term, index) = decode(&bytes, 64)
            .map_err(|error| corrupt("the log position of the last block", &error))?;
        Ok(Some(LogPosition { term, index }))
    }

    /// Advances the position from which the Raft log is replayed after a restart. Used when the
    /// state has advanced through block sync instead of the log.
    pub fn advance_position(&self, position: LogPosition) -> Result<(), StoreError> {
        if self.final_position()? >= Some(position) {
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        put_position(&mut batch, position);
        self.kv.write(&batch)
    }

    /// Returns whether this node has ever created a sign log.
    pub fn has_signed(&self) -> Result<bool, StoreError> {
        Ok(self.kv.get(Table::Misc, SIGNED_KEY)?.is_some())
    }

    /// Records that the sign log has been created.
    pub fn mark_signed(&self) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        batch.put(Table::Misc, SIGNED_KEY.to_vec(), Vec::new());
        self.kv.write(&batch)
    }

    /// Replaces the stored freezes and thaws that wait for a block, and starts an fsync.
    pub fn store_pending_commands(&self, commands: &[SignedTransaction]) -> Result<(), StoreError> {
        self.put_misc(COMMANDS_KEY, encode(commands))?;
        self.kv.flush(Box::new(drop));
        Ok(())
    }

    /// Returns the stored freezes and thaws. A block may have recorded them since.
    pub fn pending_commands(&self) -> Result<Vec<SignedTransaction>, StoreError> {
        let Some(bytes) = self.kv.get(Table::Misc, COMMANDS_KEY)? else {
            return Ok(Vec::new());
        };
        decode(&bytes, bytes.len()).map_err(|error| corrupt("the pending commands", &error))
    }

    /// Adds the encoded signing records to the next block's commit, so that they need no write of
    /// their own.
    pub fn stage_signing_records(&self, records: Vec<u8>) {
        *self.staged_signing_records.lock() = Some(records);
    }

    /// Returns the signing records that a commit has stored.
    pub fn signing_records(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.kv.get(Table::Misc, SIGNING_RECORDS_KEY)
    }

    /// Stores this validator's recovery statement.
    pub(crate) fn store_statement(&self, statement: &SignedStatement) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        batch.put(Table::Misc, STATEMENT_KEY.to_vec(), encode(statement));
        self.kv.write(&batch)
    }

    /// Returns this validator's most recent recovery statement.
    pub fn statement(&self) -> Result<Option<SignedStatement>, StoreError> {
        let Some(bytes) = self.kv.get(Table::Misc, STATEMENT_KEY)? else {
            return Ok(None);
        };
        decode(&bytes, RESTART_BYTES_MAX)
            .map(Some)
            .map_err(|error| corrupt("the recovery statement", &error))
    }

    /// Atomically writes a validator-set change and its state changes. Also stores the restart
    /// command, if one is given.
    ///
    /// The stored log position is cleared, because the new round has its own Raft group and log.
    pub(crate) fn write_set_change(
        &self,
        changes: &ChangeSet,
        handover: &ValidatorSetChange,
        restart: Option<&SignedRestart>,
    ) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        put_changes(&mut batch, changes);
        batch.delete(Table::Misc, POSITION_KEY.to_vec());
        put_set_change(&mut batch, handover);
        if let Some(restart) = restart {
            batch.put(Table::Misc, RESTART_KEY.to_vec(), encode(restart));
        }
        let _writing = self.commit.write();
        self.undo
            .without_readers(|| self.cache.change(changes, || self.kv.write(&batch)))
    }

    /// Returns the restart command most recently applied on this node.
    pub fn last_restart(&self) -> Result<Option<SignedRestart>, StoreError> {
        let Some(bytes) = self.kv.get(Table::Misc, RESTART_KEY)? else {
            return Ok(None);
        };
        decode(&bytes, RESTART_BYTES_MAX)
            .map(Some)
            .map_err(|error| corrupt("the restart command", &error))
    }

    /// Returns the final block at `height`, if it is stored.
    pub fn block(&self, height: Height) -> Result<Option<StoredBlock>, StoreError> {
        let Some(bytes) = self.kv.get(Table::Blocks, &block_key(height))? else {
            return Ok(None);
        };
        decode(&bytes, STORED_BLOCK_BYTES_MAX)
            .map(Some)
            .map_err(|error| corrupt("a block", &error))
    }

    /// Returns up to `limit` ids of final transactions that begin with these bytes.
    pub fn transactions_starting(
        &self,
        start: &[u8],
        limit: usize,
    ) -> Result<Vec<TxId>, StoreError> {
        let prefix = prefixed(TRANSACTION_PREFIX, start);
        let found =
            self.kv
                .scan_prefix(Table::Blocks, &prefix, &prefix, ScanLimit::entries(limit))?;
        let ids = found.iter().filter_map(|(key, _)| key.last_chunk());
        Ok(ids.map(|id| Hash(*id)).collect())
    }

    /// Returns the block height and the index within the block of a final transaction.
    pub fn transaction(&self, id: &TxId) -> Result<Option<(Height, usize)>, StoreError> {
        let Some(bytes) = self
            .kv
            .get(Table::Blocks, &prefixed(TRANSACTION_PREFIX, id.as_bytes()))?
        else {
            return Ok(None);
        };
        let (height, index): (u64, u32) =
            decode(&bytes, 64).map_err(|error| corrupt("an index entry", &error))?;
        Ok(Some((Height(height), index as usize)))
    }
}

/// Logs a failed read of the state and converts the error. It logs here, because a caller that only
/// displays a value may ignore the error.
fn unreadable(error: impl std::fmt::Display) -> StateError {
    tracing::error!(rate_limited = true, %error, "cannot read the ledger; check this node's disk");
    StateError::Storage(format!(
        "{error}; check the disk, stop the node, and run `mesh30k join`"
    ))
}

impl StateRead for LedgerStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        let mut found = None;
        self.view(key, &mut |value| found = Some(value.to_vec()))?;
        Ok(found)
    }

    fn view(&self, key: &[u8], see: &mut dyn FnMut(&[u8])) -> Result<(), StateError> {
        if is_page(key) {
            return self.cache.view_page(self, key, see);
        }
        let stored = || self.kv.get(Table::State, key).map_err(unreadable);
        self.cache.view_record(key, see, stored)
    }

    fn view_many(
        &self,
        keys: &[&[u8]],
        see: &mut dyn FnMut(usize, &[u8]),
    ) -> Result<(), StateError> {
        let mut records = Vec::with_capacity(keys.len());
        let mut places = Vec::with_capacity(keys.len());
        for (place, key) in keys.iter().enumerate() {
            if is_page(key) {
                self.view(key, &mut |page| see(place, page))?;
            } else {
                records.push(*key);
                places.push(place);
            }
        }
        let see = &mut |at: usize, value: &[u8]| {
            if let Some(place) = places.get(at) {
                see(*place, value);
            }
        };
        self.cache.view_records(&records, see, |missing| {
            self.kv.get_many(Table::State, missing).map_err(unreadable)
        })
    }

    fn scan(&self, prefix: &[u8], from: &[u8], limit: usize) -> Result<Vec<Entry>, StateError> {
        let from = if from > prefix { from } else { prefix };
        // Set no byte limit, because callers treat a short result as the end of the range.
        self.kv
            .scan_prefix(
                Table::State,
                prefix,
                from,
                ScanLimit {
                    entries: limit,
                    bytes: usize::MAX,
                },
            )
            .map_err(unreadable)
    }
}

/// Adds `changes` to the batch, except for tree pages, which are not persisted.
fn put_changes(batch: &mut WriteBatch, changes: &ChangeSet) {
    for (key, value) in changes.iter().filter(|(key, _)| !is_page(key)) {
        match value {
            Some(value) => batch.put(Table::State, key.clone(), value.clone()),
            None => batch.delete(Table::State, key.clone()),
        };
    }
}

fn put_tip(batch: &mut WriteBatch, tip: &FinalTip) {
    batch.put(
        Table::Misc,
        TIP_KEY.to_vec(),
        encode(&(tip.height, tip.block, tip.commitment, tip.time)),
    );
}

fn put_position(batch: &mut WriteBatch, position: LogPosition) {
    batch.put(
        Table::Misc,
        POSITION_KEY.to_vec(),
        encode(&(position.term, position.index)),
    );
}

fn put_block(batch: &mut WriteBatch, stored: &StoredBlock, transactions: &[TxId]) {
    let height = stored.block.header.height;
    let bytes = encode(stored);
    put_outline(batch, stored, bytes.len());
    batch.put(Table::Blocks, block_key(height), bytes);

    let mut entries = Vec::new();
    for (index, (id, signed)) in transactions
        .iter()
        .zip(&stored.block.transactions)
        .enumerate()
    {
        let step = Step::of_transaction(index);
        let movements = stored.movements_at(step);
        entries.extend(index_entries(height, step, Some((signed, *id)), movements));
    }
    for step in [Step::START, Step::END] {
        entries.extend(index_entries(height, step, None, stored.movements_at(step)));
    }

    // RocksDB inserts sorted keys faster, because it can place each key after the previous one
    // without a search.
    entries.sort_unstable();
    for (key, value) in entries {
        batch.put(Table::Blocks, key, value);
    }
}

fn prefixed(prefix: u8, rest: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(rest.len() + 1);
    key.push(prefix);
    key.extend_from_slice(rest);
    key
}

fn block_key(height: Height) -> Vec<u8> {
    prefixed(BLOCK_PREFIX, &height.0.to_be_bytes())
}

fn corrupt(what: &str, error: &mesh30k_ledger::codec::CodecError) -> StoreError {
    StoreError::Corrupt {
        reason: format!("cannot decode {what}: {error}"),
    }
}
