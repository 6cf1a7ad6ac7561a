//! A validator's persistent agreement state: its stances, and the blocks that may be missing from
//! its Raft log.

use mesh30k_consensus::finality::agreement::Stance;
use mesh30k_consensus::finality::chain::VOTE_WINDOW;
use mesh30k_consensus::storage::{DurableCallback, ScanLimit, StoreError, Table, WriteBatch};
use mesh30k_ledger::block::{Block, MAX_BLOCK_BYTES};
use mesh30k_ledger::codec::{decode, encode};

use super::{LedgerStore, corrupt};

/// The last block that this validator took from the agreement instead of the Raft log. Such a block
/// always follows the last final block, so at most one of them is not final.
const CANDIDATE_KEY: &[u8] = b"ledger/candidate";
/// Key prefix of the stances. The rest of the key is the height modulo [`VOTE_WINDOW`], so new
/// stances overwrite those of final heights.
const STANCE_PREFIX: &[u8] = b"ledger/stance/";
/// Key prefix of the prevoted blocks. The rest of the key is the block's id.
const PREVOTED_PREFIX: &[u8] = b"ledger/prevoted/";
const EVERYTHING: ScanLimit = ScanLimit {
    entries: usize::MAX,
    bytes: usize::MAX,
};

fn prevoted_key(block: &Block) -> Vec<u8> {
    [PREVOTED_PREFIX, encode(&block.id()).as_slice()].concat()
}

impl LedgerStore {
    /// Stores a stance and, if given, the block that it prevotes. Both survive a crash of the
    /// process, and after [`Self::flush`] also a power loss.
    pub(crate) fn store_stance(
        &self,
        stance: &Stance,
        prevoted: Option<&Block>,
    ) -> Result<(), StoreError> {
        let slot = (stance.height.0 % VOTE_WINDOW).to_be_bytes();
        let mut batch = WriteBatch::new();
        batch.put(
            Table::Misc,
            [STANCE_PREFIX, slot.as_slice()].concat(),
            encode(stance),
        );
        if let Some(block) = prevoted {
            batch.put(Table::Misc, prevoted_key(block), encode(block));
        }
        self.kv.write(&batch)
    }

    /// Returns the stored stances, including those of final heights and earlier rounds.
    pub(crate) fn stances(&self) -> Result<Vec<Stance>, StoreError> {
        let rows = self
            .kv
            .scan_prefix(Table::Misc, STANCE_PREFIX, STANCE_PREFIX, EVERYTHING)?;
        rows.iter()
            .map(|(_, bytes)| {
                decode(bytes, bytes.len()).map_err(|error| corrupt("a stance", &error))
            })
            .collect()
    }

    /// Returns the blocks that were stored with stances.
    pub(crate) fn prevoted_blocks(&self) -> Result<Vec<Block>, StoreError> {
        let rows =
            self.kv
                .scan_prefix(Table::Misc, PREVOTED_PREFIX, PREVOTED_PREFIX, EVERYTHING)?;
        rows.iter()
            .map(|(_, bytes)| {
                decode(bytes, MAX_BLOCK_BYTES).map_err(|error| corrupt("a prevoted block", &error))
            })
            .collect()
    }

    /// Deletes a block that was stored with a stance.
    pub(crate) fn forget_prevoted(&self, block: &Block) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        batch.delete(Table::Misc, prevoted_key(block));
        self.kv.write(&batch)
    }

    /// Replaces the stored candidate. Calls `done` once it and all earlier writes are on disk.
    pub(crate) fn store_candidate(&self, block: &Block, done: DurableCallback) {
        let mut batch = WriteBatch::new();
        batch.put(Table::Misc, CANDIDATE_KEY.to_vec(), encode(block));
        self.kv.write_durable(&batch, done);
    }

    /// Returns the stored candidate, which may have become final since.
    pub(crate) fn candidate(&self) -> Result<Option<Block>, StoreError> {
        let Some(bytes) = self.kv.get(Table::Misc, CANDIDATE_KEY)? else {
            return Ok(None);
        };
        decode(&bytes, MAX_BLOCK_BYTES)
            .map(Some)
            .map_err(|error| corrupt("the last agreed block", &error))
    }
}
