//! The history of an account: its transactions, and every movement of its money.
//!
//! A node may lack blocks, because it has pruned them or a snapshot has skipped them. Each
//! [`Movement`] has the balance before and after it, so the reader sees where movements are missing,
//! and inserts a row with their net amount. The rows therefore always add up to the balance.
//!
//! The rows of the [archive](super::archive) have no balance. The net amount of what they leave out
//! is the oldest row.

use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_consensus::storage::{ScanLimit, StoreError, Table};
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::movement::{Movement, Reason, Step};
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AccountId, Height, Uftns};

use super::archive::ArchivedStep;
use super::carbon::bad_state;
use super::index::{ACCOUNT_PREFIX, AUTOMATIC_PREFIX, history_key, history_place};
use super::outline::BlockReader;
use super::summary::TransactionSummary;
use super::{LedgerStore, SKIPPED_KEY, corrupt, prefixed};

/// A page of an account's history.
#[derive(Debug)]
pub struct AccountHistory {
    /// Newest first.
    pub rows: Vec<AccountHistoryRow>,
    /// The balance before the oldest of the listed movements.
    pub opening_balance: Uftns,
    /// Where the older rows continue, if there are any.
    pub next: Option<HistoryCursor>,
}

/// A movement of money, or a transaction that moved none of the account's money.
#[derive(Debug, PartialEq, Eq)]
pub struct AccountHistoryRow {
    /// `None` for [`Reason::MissingBlocks`].
    pub height: Option<Height>,
    /// `None` unless a transaction caused the row.
    pub transaction: Option<Arc<TransactionSummary>>,
    /// `None` if no money moved.
    pub reason: Option<Reason>,
    /// The change of the balance, in uFTNS.
    pub amount: i128,
    /// The balance afterwards. `None` if no money moved, or if the row is archived.
    pub balance: Option<Uftns>,
}

/// The position at which a page starts: its newest step, and the balance after that step.
#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
pub struct HistoryCursor {
    height: Height,
    step: Step,
    balance: Uftns,
}

impl AccountHistory {
    /// Appends the rows of the next older step.
    fn add_step(
        &mut self,
        account: &AccountId,
        height: Height,
        transaction: Option<TransactionSummary>,
        mut movements: Vec<Movement>,
    ) {
        let transaction = transaction.map(Arc::new);
        movements.retain(|movement| movement.account == *account);
        if movements.is_empty() {
            return self.add_row_without_money(height, transaction);
        }

        for movement in movements.iter().rev() {
            self.add_gap(movement.after, Some(self.opening_balance));
            self.rows.push(AccountHistoryRow {
                height: Some(height),
                transaction: transaction.clone(),
                reason: Some(movement.reason),
                amount: change(movement.before, movement.after),
                balance: Some(movement.after),
            });
            self.opening_balance = movement.before;
        }
    }

    /// Like [`Self::add_step`], for an archived step.
    fn add_archived(&mut self, account: &AccountId, height: Height, archived: ArchivedStep) {
        let transaction = archived.transaction.map(Arc::new);
        let mut amounts = archived.amounts;
        amounts.retain(|amount| amount.account == *account);
        if amounts.is_empty() {
            return self.add_row_without_money(height, transaction);
        }

        for amount in amounts.iter().rev() {
            // An account held at least what it has just received, so unlisted spending follows.
            self.add_gap(self.opening_balance.max(clamp(amount.uftns)), None);
            self.rows.push(AccountHistoryRow {
                height: Some(height),
                transaction: transaction.clone(),
                reason: Some(amount.reason),
                amount: amount.uftns,
                balance: None,
            });
            self.opening_balance = clamp(i128::from(self.opening_balance.0) - amount.uftns);
        }
    }

    fn add_row_without_money(
        &mut self,
        height: Height,
        transaction: Option<Arc<TransactionSummary>>,
    ) {
        if transaction.is_some() {
            self.rows.push(AccountHistoryRow {
                height: Some(height),
                transaction,
                reason: None,
                amount: 0,
                balance: None,
            });
        }
    }

    /// Appends the net amount of the missing movements, if the balance `before` them is not the
    /// opening balance. The row shows the balance `after` them, if that is known.
    fn add_gap(&mut self, before: Uftns, after: Option<Uftns>) {
        if before == self.opening_balance {
            return;
        }
        self.rows.push(AccountHistoryRow {
            height: None,
            transaction: None,
            reason: Some(Reason::MissingBlocks),
            amount: change(before, self.opening_balance),
            balance: after,
        });
        self.opening_balance = before;
    }
}

impl LedgerStore {
    /// Returns a page of an account's history, starting at `cursor` or at the last final block. The
    /// page ends with the step that brings it to `limit` rows. Blocks may be committed and pruned
    /// meanwhile.
    pub fn account_history(
        &self,
        account: &AccountId,
        cursor: Option<HistoryCursor>,
        limit: usize,
    ) -> Result<AccountHistory, StoreError> {
        let from = match cursor {
            Some(cursor) => cursor,
            None => self.newest_cursor(account)?,
        };
        let mut places = Vec::new();
        for prefix in [ACCOUNT_PREFIX, AUTOMATIC_PREFIX] {
            let newest = (from.height, from.step);
            places.extend(self.places(prefix, account, newest, limit.saturating_add(1))?);
        }
        places.sort_unstable();

        let mut page = AccountHistory {
            rows: Vec::new(),
            opening_balance: from.balance,
            next: None,
        };
        let mut block: Option<BlockReader> = None;
        let mut has_reached_archive = false;
        for (steps, (height, step)) in places.into_iter().rev().enumerate() {
            // Count steps as well as rows. A step that was pruned meanwhile adds no row, and the
            // scans above returned only `limit + 1` steps each.
            if page.rows.len().max(steps) >= limit {
                page.next = Some(HistoryCursor {
                    height,
                    step,
                    balance: page.opening_balance,
                });
                break;
            }

            if block.as_ref().map(BlockReader::height) != Some(height) {
                block = self.block_reader(height)?;
            }
            if let Some(block) = &block {
                let summary = summary_at(block, step)?;
                page.add_step(account, height, summary, block.movements(step)?);
            } else if let Some(archived) = self.archived_step(height, step)? {
                page.add_archived(account, height, archived);
                has_reached_archive = true;
            } else {
                let (receipt, movements) = self.kept_step(height, step)?;
                let summary =
                    receipt.map(|it| TransactionSummary::of(&it.transaction, &it.outcome));
                page.add_step(account, height, summary, movements);
            }
        }

        if has_reached_archive && page.next.is_none() {
            page.add_gap(Uftns::ZERO, None);
        }
        Ok(page)
    }

    /// Returns the positions of the last `limit` transactions in an account's history, newest
    /// first.
    pub fn history(
        &self,
        account: &AccountId,
        limit: usize,
    ) -> Result<Vec<(Height, usize)>, StoreError> {
        let newest = (Height(u64::MAX), Step::END);
        let places = self.places(ACCOUNT_PREFIX, account, newest, limit)?;
        Ok(places
            .into_iter()
            .filter_map(|(height, step)| Some((height, step.transaction()?)))
            .collect())
    }

    /// Returns the height from which this node has every block. It is 1 if none was pruned or
    /// skipped.
    pub fn complete_from(&self) -> Result<Height, StoreError> {
        Ok(self.skipped_until()?.next().max(self.pruned_below()?))
    }

    /// Returns the height of the last state that this node installed without its blocks, or 0.
    pub(super) fn skipped_until(&self) -> Result<Height, StoreError> {
        let Some(bytes) = self.kv.get(Table::Blocks, SKIPPED_KEY)? else {
            return Ok(Height(0));
        };
        decode(&bytes, 64).map_err(|error| corrupt("the last skipped height", &error))
    }

    fn newest_cursor(&self, account: &AccountId) -> Result<HistoryCursor, StoreError> {
        let cursor = self.read(|state| {
            Ok::<_, StateError>(HistoryCursor {
                height: query::tip(state)?.height,
                step: Step::END,
                balance: query::account(state, account)?.unwrap_or_default().balance,
            })
        });
        cursor.map_err(bad_state)
    }

    /// Lists an account's entries in one index, from a step backwards.
    pub(super) fn places(
        &self,
        prefix: u8,
        account: &AccountId,
        (height, step): (Height, Step),
        limit: usize,
    ) -> Result<Vec<(Height, Step)>, StoreError> {
        let found = self.kv.scan_prefix(
            Table::Blocks,
            &prefixed(prefix, &account.0),
            &history_key(prefix, account, height, step),
            ScanLimit {
                entries: limit,
                bytes: usize::MAX,
            },
        )?;
        Ok(found
            .iter()
            .filter_map(|(key, _)| history_place(key))
            .collect())
    }
}

fn summary_at(block: &BlockReader, step: Step) -> Result<Option<TransactionSummary>, StoreError> {
    let Some(index) = step.transaction() else {
        return Ok(None);
    };
    let executed = block.executed(index)?;
    Ok(executed.map(|(signed, outcome)| TransactionSummary::of(&signed, &outcome)))
}

fn change(before: Uftns, after: Uftns) -> i128 {
    i128::from(after.0) - i128::from(before.0)
}

/// Returns the amount that is nearest to `uftns`.
fn clamp(uftns: i128) -> Uftns {
    Uftns(u64::try_from(uftns.max(0)).unwrap_or(u64::MAX))
}
