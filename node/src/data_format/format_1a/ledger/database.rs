//! Builds a database of format 2 from the rows of an old ledger.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use mesh30k_chain_core::{Fence, LedgerStore, Share};
use mesh30k_consensus::group::GroupId;
use mesh30k_consensus::raft::{Durability, RaftLog};
use mesh30k_consensus::storage::{KvStore, RocksStore, Table, WriteBatch};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::movement::Step;
use mesh30k_ledger::query;
use mesh30k_ledger::types::Height;

use super::block::{Executed, OldBlock};
use super::converter::{Archiver, convert_state};
use super::source::Source;
use super::{history, keys};

/// The number of rows that are copied in one write.
const BATCH_ROWS: usize = 2_048;
/// The first byte of an entry of the eviction queue that stands for a receipt.
const QUEUED_RECEIPT: u8 = 0;
/// The size of the two kinds of index entries of a receipt.
const BY_ID_BYTES: usize = 45;
const BY_ACCOUNT_BYTES: usize = 33;

/// A converted ledger, which is on disk.
pub(super) struct Built {
    pub(super) store: LedgerStore,
    pub(super) notices: Vec<String>,
}

/// Converts the ledger of `source`, whose last block is `height`, into the new directory `path`.
pub(super) fn build(source: &Source, height: Height, path: &Path) -> io::Result<Built> {
    // A failed sync needs no handler, because `sync` reports it.
    let rocks = RocksStore::open(path, Arc::new(|_| ())).map_err(io::Error::other)?;
    let kv: Arc<dyn KvStore> = Arc::new(rocks);

    // The validators keep their Raft log and votes, so that no term or block is signed twice. An
    // old entry never executes, because it names an unconverted state root.
    copy_rows(source, &*kv, Table::RaftLog, keys::GLOBAL_GROUPS, |_, _| {
        true
    })?;
    copy_rows(
        source,
        &*kv,
        Table::RaftMeta,
        keys::GLOBAL_GROUPS,
        |_, _| true,
    )?;
    copy_rows(source, &*kv, Table::State, &[], |_, _| true)?;
    copy_rows(source, &*kv, Table::Misc, b"ledger/", |key, _| {
        !keys::OBSOLETE.iter().any(|prefix| key.starts_with(prefix))
    })?;

    let store = LedgerStore::new(Arc::clone(&kv));
    let last_block = source.get(Table::Blocks, &keys::block(height))?;
    let last_block = last_block.as_deref().map(OldBlock::decode).transpose()?;
    let proof = last_block
        .as_ref()
        .map(|block| (&block.certificate, block.commitment));
    let mut notices = convert_state(&store, proof)?;

    convert_kept_history(source, &*kv, &store)?;
    let mut archiver = Archiver::new(&store);
    source.visit(Table::Blocks, keys::BLOCKS, &mut |_, bytes| {
        let block = OldBlock::decode(bytes)?;
        if block.header.height < height {
            archiver.add(block)?;
        }
        Ok(())
    })?;
    if let Some(block) = last_block {
        archiver.add(block)?;
    }
    archiver.flush()?;

    notices.extend(handle_unfinal_block(&kv, &store).map_err(io::Error::other)?);
    super::sync(&store)?;
    Ok(Built { store, notices })
}

fn copy_rows(
    source: &Source,
    target: &dyn KvStore,
    table: Table,
    prefix: &[u8],
    is_kept: fn(&[u8], &[u8]) -> bool,
) -> io::Result<()> {
    let mut batch = WriteBatch::new();
    source.visit(table, prefix, &mut |key, value| {
        if is_kept(key, value) {
            batch.put(table, key, value);
        }
        if batch.writes().len() == BATCH_ROWS {
            let full = std::mem::replace(&mut batch, WriteBatch::new());
            target.write(&full).map_err(io::Error::other)?;
        }
        Ok(())
    })?;
    target.write(&batch).map_err(io::Error::other)
}

/// Converts what is left of pruned blocks. Carbon totals stay, and receipts move to the archive.
fn convert_kept_history(source: &Source, kv: &dyn KvStore, store: &LedgerStore) -> io::Result<()> {
    copy_rows(source, kv, Table::Blocks, keys::CARBON_TOTALS, |_, _| true)?;
    copy_rows(
        source,
        kv,
        Table::Blocks,
        keys::EVICTION_QUEUE,
        |_, value| value.first() != Some(&QUEUED_RECEIPT),
    )?;

    let mut receipt_bytes: BTreeMap<(Height, u32), usize> = BTreeMap::new();
    source.visit(Table::Blocks, keys::RECEIPTS, &mut |key, receipt| {
        let (height, index) = place_in(key)?;
        let executed = Executed::of_receipt(receipt)?;
        let index_bytes = BY_ID_BYTES + BY_ACCOUNT_BYTES * executed.transaction.tx.accounts().len();
        receipt_bytes.insert((height, index), key.len() + receipt.len() + index_bytes);

        let step = Step::of_transaction(index as usize);
        store
            .archive(height, &[(step, history::step_of(&executed))])
            .map_err(io::Error::other)
    })?;

    // The receipts no longer count against their share, or they would evict its carbon totals.
    let Some(sizes) = source.get(Table::Blocks, keys::KEPT_SIZES)? else {
        return Ok(());
    };
    let mut sizes: BTreeMap<Share, u64> = borsh::from_slice(&sizes)?;
    source.visit(Table::Blocks, keys::EVICTION_QUEUE, &mut |key, value| {
        if value.first() == Some(&QUEUED_RECEIPT) {
            let mut rest = key.strip_prefix(keys::EVICTION_QUEUE).unwrap_or_default();
            let share = borsh::BorshDeserialize::deserialize(&mut rest)?;
            let bytes = receipt_bytes.get(&place_in(key)?).copied().unwrap_or(0);
            let size = sizes.entry(share).or_default();
            *size = size.saturating_sub((bytes + key.len() + value.len()) as u64);
        }
        Ok(())
    })?;
    let mut batch = WriteBatch::new();
    batch.put(Table::Blocks, keys::KEPT_SIZES, encode(&sizes));
    kv.write(&batch).map_err(io::Error::other)
}

/// Returns the height and the index at the end of a key.
fn place_in(key: &[u8]) -> io::Result<(Height, u32)> {
    let too_short = || io::Error::from(io::ErrorKind::InvalidData);
    let (rest, index) = key.split_last_chunk().ok_or_else(too_short)?;
    let height = rest.last_chunk().ok_or_else(too_short)?;
    Ok((
        Height(u64::from_be_bytes(*height)),
        u32::from_be_bytes(*index),
    ))
}

/// Handles a validator that stopped between ordering a block and storing it. It may have voted for
/// that block, and can then sign no other at its height until a new round begins. Returns a
/// sentence for the owner, if that may need a command.
fn handle_unfinal_block(
    kv: &Arc<dyn KvStore>,
    store: &LedgerStore,
) -> anyhow::Result<Option<String>> {
    let tip = query::tip(store)?;
    let group = GroupId::global(query::epoch(store)?.0, tip.round.0);
    let log = RaftLog::open(Arc::clone(kv), group, Durability::Synced)?;
    let first_unfinal = store.final_position()?.map_or(0, |at| at.index + 1);
    if log.entries_from(first_unfinal)?.is_empty() || store.fence()?.is_some() {
        return Ok(None);
    }

    // The only validator starts a new round by itself once it is fenced. With several, the block
    // may be final on another one, so only the owners can decide.
    if query::validator_set(store)?.len() == 1 {
        store.set_fence(Some(Fence::Votes))?;
        return Ok(None);
    }
    Ok(Some(format!(
        "This validator stopped after block {}, while the next was not yet final. If no block \
         follows once all validators run this version, see `mesh30k node recover --help`, and \
         recover on the one with the highest block.",
        tip.height
    )))
}
