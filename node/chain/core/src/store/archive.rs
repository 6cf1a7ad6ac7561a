//! The history from before a [conversion](mesh30k_ledger::conversion) of the state.
//!
//! Today's rules can neither decode nor execute those blocks, so a migration replaces them with
//! summaries. The archive is shown in the history of accounts. It is never verified, served to
//! peers or pruned, and does not grow.

use std::collections::BTreeSet;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_consensus::storage::{StoreError, Table, WriteBatch};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::movement::{Reason, Step};
use mesh30k_ledger::types::{AccountId, Height, TxId};

use super::history::place_key;
use super::index::index_entries_of;
use super::summary::TransactionSummary;
use super::{LedgerStore, corrupt, prefixed};

/// The rest of the key of an archived step is the height and the step.
const STEP_PREFIX: u8 = b'o';
/// The size of the archive with its indexes.
const BYTES_KEY: &[u8] = b"z";

/// A transaction or the automatic actions of a block from before a conversion.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ArchivedStep {
    pub transaction: Option<TransactionSummary>,
    /// Only the changes that the block states. Others, such as block rewards, are unknown, and so
    /// are the balances.
    pub amounts: Vec<ArchivedAmount>,
}

/// A change of an account's free balance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ArchivedAmount {
    pub account: AccountId,
    pub reason: Reason,
    /// Negative if money left the account.
    pub uftns: i128,
}

impl LedgerStore {
    /// Adds steps of block `height` to the archive. That block must not be stored.
    pub fn archive(
        &self,
        height: Height,
        steps: &[(Step, ArchivedStep)],
    ) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        let mut bytes = self.archived_bytes()?;
        for (step, archived) in steps {
            let transaction = archived.transaction.as_ref();
            let accounts: BTreeSet<AccountId> = archived
                .amounts
                .iter()
                .map(|amount| amount.account)
                .chain(transaction.map(|summary| summary.account))
                .collect();
            let id = transaction.map(|summary| summary.id);

            let index = index_entries_of(height, *step, id, accounts.into_iter().collect());
            let record = (step_key(height, *step), encode(archived));
            for (key, value) in index.chain([record]) {
                bytes += (key.len() + value.len()) as u64;
                batch.put(Table::Blocks, key, value);
            }
        }
        batch.put(Table::Blocks, BYTES_KEY.to_vec(), encode(&bytes));
        self.kv.write(&batch)
    }

    /// Returns an archived transaction, with the height of its block.
    pub fn archived_transaction(
        &self,
        id: &TxId,
    ) -> Result<Option<(Height, TransactionSummary)>, StoreError> {
        let Some((height, index)) = self.transaction(id)? else {
            return Ok(None);
        };
        let archived = self.archived_step(height, Step::of_transaction(index))?;
        Ok(archived
            .and_then(|step| step.transaction)
            .map(|summary| (height, summary)))
    }

    pub(super) fn archived_step(
        &self,
        height: Height,
        step: Step,
    ) -> Result<Option<ArchivedStep>, StoreError> {
        let Some(bytes) = self.kv.get(Table::Blocks, &step_key(height, step))? else {
            return Ok(None);
        };
        decode(&bytes, bytes.len())
            .map(Some)
            .map_err(|error| corrupt("an archived transaction", &error))
    }

    pub(super) fn archived_bytes(&self) -> Result<u64, StoreError> {
        let Some(bytes) = self.kv.get(Table::Blocks, BYTES_KEY)? else {
            return Ok(0);
        };
        decode(&bytes, bytes.len()).map_err(|error| corrupt("the size of the archive", &error))
    }
}

fn step_key(height: Height, step: Step) -> Vec<u8> {
    prefixed(STEP_PREFIX, &place_key(height, step.0))
}
