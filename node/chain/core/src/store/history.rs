//! The history that a node keeps beyond the retention period.
//!
//! Anyone can add to a node's history and carbon totals at almost no cost. Every retained byte
//! therefore counts against the [`Share`] that caused it. Above the size limit, the largest share
//! loses its oldest entries. The node keeps the receipts of its own transactions instead of their
//! whole blocks, which others could inflate. It also keeps the movements of its own money.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_consensus::storage::{ScanLimit, StoreError, Table, WriteBatch};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::merkle::ListTree;
use mesh30k_ledger::movement::{Movement, Step};
use mesh30k_ledger::outcome::{DueEvent, Outcome};
use mesh30k_ledger::receipt::Receipt;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{Hash, Height, TimeMs};

use super::carbon::hour_of;
use super::index::index_entries;
use super::{LedgerStore, StoredBlock, corrupt, prefixed};
use crate::share::{Share, Shares};

/// The rest of a receipt's key is its height and its index in the block.
const RECEIPT_PREFIX: u8 = b'r';
/// The rest of the key of a step's movements is the height and the step.
const MOVEMENTS_PREFIX: u8 = b'k';
/// Key prefix of the eviction queue of [`HistoryUnit`]s. The rest of the key is the share, height
/// and step, so a scan finds a share's oldest entry first.
const QUEUE_PREFIX: u8 = b'q';
/// The key of the [`Sizes`]. It is in `Table::Blocks`, so that it is copied only together with the
/// history.
const SIZES_KEY: &[u8] = b"s";
/// Maximum number of entries that one call deletes.
const TRIM_STEPS: usize = 64;

/// The kept bytes of each share.
type Sizes = BTreeMap<Share, u64>;
/// Keys and values in the table of blocks.
type Entries = Vec<(Vec<u8>, Vec<u8>)>;

/// A part of the history that is deleted as a whole.
#[derive(Clone, Copy, BorshSerialize, BorshDeserialize)]
enum HistoryUnit {
    /// The movements of a step, with the receipt of its transaction if it has one.
    Step { height: Height, step: Step },
    /// A share's carbon totals of one hour, in the rollup that covers `height`.
    Carbon { height: Height, hour: TimeMs },
}

impl HistoryUnit {
    fn queue_entry(self, share: Share) -> (Vec<u8>, Vec<u8>) {
        let place = match self {
            Self::Step { height, step } => place_key(height, step.0),
            // This sorts after the last step of the block.
            Self::Carbon { height, .. } => height.next().0.to_be_bytes().to_vec(),
        };
        ([queue_prefix(share), place].concat(), encode(&self))
    }
}

impl LedgerStore {
    /// Returns the transaction at `index` of a final block with its outcome, also if only its
    /// receipt is left.
    pub fn executed(
        &self,
        height: Height,
        index: usize,
    ) -> Result<Option<(SignedTransaction, Outcome)>, StoreError> {
        match self.block_reader(height)? {
            Some(block) => block.executed(index),
            None => Ok(self
                .kept_receipt(height, index)?
                .map(|receipt| (receipt.transaction, receipt.outcome))),
        }
    }

    /// Returns the transactions of a final block with their outcomes. Of a pruned block, only those
    /// with a kept receipt are left.
    pub fn executed_in(
        &self,
        height: Height,
    ) -> Result<Vec<(SignedTransaction, Outcome)>, StoreError> {
        if let Some(stored) = self.block(height)? {
            return Ok(stored
                .block
                .transactions
                .into_iter()
                .zip(stored.outcomes)
                .collect());
        }
        let prefix = prefixed(RECEIPT_PREFIX, &height.0.to_be_bytes());
        let all = ScanLimit {
            entries: usize::MAX,
            bytes: usize::MAX,
        };
        let mut executed = Vec::new();
        for (_, bytes) in self.kv.scan_prefix(Table::Blocks, &prefix, &prefix, all)? {
            let receipt = decode_receipt(&bytes)?;
            executed.push((receipt.transaction, receipt.outcome));
        }
        Ok(executed)
    }

    /// Returns the receipt that is left of a pruned block. It lacks the validator-set changes.
    pub fn kept_receipt(
        &self,
        height: Height,
        index: usize,
    ) -> Result<Option<Receipt>, StoreError> {
        let Ok(index) = u32::try_from(index) else {
            return Ok(None);
        };
        let Some(bytes) = self.kv.get(Table::Blocks, &receipt_key(height, index))? else {
            return Ok(None);
        };
        decode_receipt(&bytes).map(Some)
    }

    /// Returns the receipt and the movements that are left of a step of a pruned block.
    pub(super) fn kept_step(
        &self,
        height: Height,
        step: Step,
    ) -> Result<(Option<Receipt>, Vec<Movement>), StoreError> {
        let receipt = match step.transaction() {
            Some(index) => self.kept_receipt(height, index)?,
            None => None,
        };
        let movements = match self.kv.get(Table::Blocks, &movements_key(height, step))? {
            Some(bytes) => {
                decode(&bytes, bytes.len()).map_err(|error| corrupt("kept movements", &error))?
            }
            None => Vec::new(),
        };
        Ok((receipt, movements))
    }

    /// Adds writes to `batch` that preserve part of `blocks` after pruning: their carbon totals,
    /// the automatic movements of the kept accounts, and the transactions whose indexes `own` lists
    /// for each block. The blocks must be the next ones to prune, all from the same hour.
    pub(super) fn keep_history(
        &self,
        batch: &mut WriteBatch,
        blocks: &[StoredBlock],
        own: &[Vec<usize>],
    ) -> Result<(), StoreError> {
        let Some(last) = blocks.last() else {
            return Ok(());
        };

        let shares = self.shares()?;
        let mut sizes = self.kept_sizes()?;
        let mut keep = |batch: &mut WriteBatch, share: Share, entries: Entries, row_bytes: u64| {
            let bytes = size_of_entries(&entries) + row_bytes;
            *sizes.entry(share).or_default() += bytes;
            self.growth_bytes
                .fetch_add(bytes.cast_signed(), Ordering::Relaxed);
            for (key, value) in entries {
                batch.put(Table::Blocks, key, value);
            }
        };

        for (stored, indexes) in blocks
            .iter()
            .zip(own)
            .filter(|(_, indexes)| !indexes.is_empty())
        {
            let height = stored.block.header.height;
            for (step, receipt) in receipts(stored, indexes) {
                let share = shares.of(receipt.transaction.tx.account);
                let mut entries =
                    step_entries(height, step, Some(&receipt), stored.movements_at(step));
                entries.push(HistoryUnit::Step { height, step }.queue_entry(share));
                keep(batch, share, entries, 0);
            }
        }

        for stored in blocks {
            let height = stored.block.header.height;
            for step in [Step::START, Step::END] {
                let movements = self.own_movements(stored, step)?;
                if !movements.is_empty() {
                    // Charge these to `Share::Strangers`. Anyone can cause a block reward, so it
                    // must not evict one of this node's receipts.
                    let mut entries = step_entries(height, step, None, &movements);
                    entries.push(HistoryUnit::Step { height, step }.queue_entry(Share::Strangers));
                    keep(batch, Share::Strangers, entries, 0);
                }
            }
        }

        let carbon = HistoryUnit::Carbon {
            height: last.block.header.height,
            hour: hour_of(last),
        };
        for (share, row_bytes) in self.roll_up_carbon(batch, blocks, &shares)? {
            keep(batch, share, vec![carbon.queue_entry(share)], row_bytes);
        }
        batch.put(Table::Blocks, SIZES_KEY.to_vec(), encode(&sizes));
        Ok(())
    }

    /// Returns the movements of a step that belong to the accounts whose history is kept.
    fn own_movements(&self, stored: &StoredBlock, step: Step) -> Result<Vec<Movement>, StoreError> {
        let mut own = Vec::new();
        for movement in stored.movements_at(step) {
            if self.keeps_history_of(&movement.account)? {
                own.push(*movement);
            }
        }
        Ok(own)
    }

    /// Deletes some of the oldest entries of the largest share, if the kept history exceeds
    /// `bytes_max`. Returns `false` if there was nothing to do.
    pub fn trim_history(&self, bytes_max: u64) -> Result<bool, StoreError> {
        let mut sizes = self.kept_sizes()?;
        if share_to_trim(&sizes, bytes_max).is_none() {
            return Ok(false);
        }

        let shares = self.shares()?;
        for _ in 0..TRIM_STEPS {
            let Some((share, bytes)) = share_to_trim(&sizes, bytes_max) else {
                break;
            };

            let mut batch = WriteBatch::new();
            // If the share has no entry left, reset its size to zero, so that trimming terminates.
            let freed_bytes = self
                .delete_oldest(&mut batch, share, &shares)?
                .unwrap_or(bytes);
            sizes.insert(share, bytes.saturating_sub(freed_bytes));
            sizes.retain(|_, left| *left > 0);
            batch.put(Table::Blocks, SIZES_KEY.to_vec(), encode(&sizes));

            let _writing = self.commit.write();
            self.kv.write(&batch)?;
            self.growth_bytes
                .fetch_sub(freed_bytes.cast_signed(), Ordering::Relaxed);
        }
        Ok(true)
    }

    /// Adds the deletion of a share's oldest entry to `batch`. Returns its size, or `None` if the
    /// share has no entry.
    fn delete_oldest(
        &self,
        batch: &mut WriteBatch,
        share: Share,
        shares: &Shares,
    ) -> Result<Option<u64>, StoreError> {
        let prefix = queue_prefix(share);
        let mut entries =
            self.kv
                .scan_prefix(Table::Blocks, &prefix, &prefix, ScanLimit::entries(1))?;
        let Some((_, bytes)) = entries.first() else {
            return Ok(None);
        };
        let oldest: HistoryUnit = decode(bytes, bytes.len())
            .map_err(|error| corrupt("an entry of the history", &error))?;

        let mut row_bytes = 0;
        match oldest {
            HistoryUnit::Step { height, step } => {
                let (receipt, movements) = self.kept_step(height, step)?;
                entries.extend(step_entries(height, step, receipt.as_ref(), &movements));
            }
            HistoryUnit::Carbon { height, hour } => {
                row_bytes = self.delete_carbon_rows(batch, height, |key| {
                    key.hour == hour && shares.of(key.requester) == share
                })?;
            }
        }

        let freed_bytes = size_of_entries(&entries) + row_bytes;
        for (key, _) in entries {
            batch.delete(Table::Blocks, key);
        }
        Ok(Some(freed_bytes))
    }

    /// Returns the size of the kept receipts and carbon totals.
    pub(super) fn kept_bytes(&self) -> Result<u64, StoreError> {
        Ok(self.kept_sizes()?.values().sum())
    }

    fn kept_sizes(&self) -> Result<Sizes, StoreError> {
        let Some(bytes) = self.kv.get(Table::Blocks, SIZES_KEY)? else {
            return Ok(Sizes::new());
        };
        decode(&bytes, bytes.len()).map_err(|error| corrupt("the size of the kept history", &error))
    }
}

/// Returns the largest share with its size, if all together exceed `bytes_max`.
fn share_to_trim(sizes: &Sizes, bytes_max: u64) -> Option<(Share, u64)> {
    let (share, bytes) = sizes.iter().max_by_key(|(_, bytes)| **bytes)?;
    (sizes.values().sum::<u64>() > bytes_max).then_some((*share, *bytes))
}

/// Builds the receipts of several transactions. Unlike [`Receipt::build`], it hashes the block's
/// contents only once.
fn receipts(stored: &StoredBlock, indexes: &[usize]) -> Vec<(Step, Receipt)> {
    let transactions = &stored.block.transactions;
    let transaction_leaves: Vec<Hash> = transactions.iter().map(SignedTransaction::leaf).collect();
    let outcomes = stored
        .outcomes
        .iter()
        .zip(transactions)
        .map(|(outcome, signed)| outcome.leaf(&signed.id()));
    let outcome_leaves: Vec<Hash> = outcomes
        .chain(stored.due.iter().map(DueEvent::leaf))
        .collect();
    let transaction_tree = ListTree::new(&transaction_leaves);
    let outcome_tree = ListTree::new(&outcome_leaves);

    let build = |index: usize| {
        let receipt = Receipt {
            transaction: transactions.get(index)?.clone(),
            outcome: stored.outcomes.get(index)?.clone(),
            transaction_proof: transaction_tree.prove(index)?,
            outcome_proof: outcome_tree.prove(index)?,
            finality: FinalityProof {
                header: stored.block.header,
                commitment: stored.commitment,
                certificate: stored.certificate.clone(),
                validator_set_changes: Vec::new(),
            },
        };
        Some((Step::of_transaction(index), receipt))
    };
    indexes.iter().copied().filter_map(build).collect()
}

/// Returns the entries that keep a step, with the index entries by which it is found.
fn step_entries(
    height: Height,
    step: Step,
    receipt: Option<&Receipt>,
    movements: &[Movement],
) -> Entries {
    let transaction = receipt.map(|receipt| (&receipt.transaction, receipt.id()));
    let mut entries: Entries = index_entries(height, step, transaction, movements).collect();
    if let Some((receipt, index)) = receipt.zip(step.transaction()) {
        entries.push((receipt_key(height, index as u32), encode(receipt)));
    }
    if !movements.is_empty() {
        entries.push((movements_key(height, step), encode(movements)));
    }
    entries
}

fn decode_receipt(bytes: &[u8]) -> Result<Receipt, StoreError> {
    decode(bytes, bytes.len()).map_err(|error| corrupt("a kept receipt", &error))
}

fn size_of_entries(entries: &[(Vec<u8>, Vec<u8>)]) -> u64 {
    entries
        .iter()
        .map(|(key, value)| (key.len() + value.len()) as u64)
        .sum()
}

pub(super) fn place_key(height: Height, index: u32) -> Vec<u8> {
    [
        height.0.to_be_bytes().as_slice(),
        index.to_be_bytes().as_slice(),
    ]
    .concat()
}

fn receipt_key(height: Height, index: u32) -> Vec<u8> {
    prefixed(RECEIPT_PREFIX, &place_key(height, index))
}

fn movements_key(height: Height, step: Step) -> Vec<u8> {
    prefixed(MOVEMENTS_PREFIX, &place_key(height, step.0))
}

fn queue_prefix(share: Share) -> Vec<u8> {
    prefixed(QUEUE_PREFIX, &encode(&share))
}
