//! The history of each account adds up to its balance, after the ledger's random operations. The
//! oracle is the balance in the driver's own state, which its auditor has predicted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mesh30k_chain_core::{AccountHistoryRow, ArchivedAmount, ArchivedStep, LedgerStore};
use mesh30k_consensus::storage::{FlushMode, MemDisk, StoreError};
use mesh30k_ledger::execute::execute_with;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::movement::{Reason, Step};
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::query;
use mesh30k_ledger::state::ChangeSet;
use mesh30k_ledger::types::{AccountId, Height, Uftns};

use crate::driver::{self, Driver, Trusting};
use crate::export::{account, certify_and_commit, finalise_all, genesis, key, newcomer, pay};
use crate::pruning::sync;

/// Returns the opening balance and all rows, oldest first. It reads them in small pages.
fn whole_history(store: &LedgerStore, id: &AccountId) -> (Uftns, Vec<AccountHistoryRow>) {
    let mut rows = Vec::new();
    let mut cursor = None;
    loop {
        let page = store.account_history(id, cursor, 7).unwrap();
        rows.extend(page.rows);
        cursor = page.next;
        if cursor.is_none() {
            rows.reverse();
            return (page.opening_balance, rows);
        }
    }
}

/// Returns the sum of the history at the end of each block in which money moved, and at its end.
fn add_up(opening: Uftns, rows: &[AccountHistoryRow]) -> (BTreeMap<Height, i128>, i128) {
    let mut sum = i128::from(opening.0);
    let mut sums = BTreeMap::new();
    for row in rows {
        sum += row.amount;
        assert!(row.balance.is_none_or(|it| i128::from(it.0) == sum));
        if let Some(height) = row.height.filter(|_| row.reason.is_some()) {
            sums.insert(height, sum);
        }
    }
    (sums, sum)
}

fn changed_accounts(changes: &ChangeSet) -> Vec<AccountId> {
    let ids = changes.keys().filter_map(|key| key.strip_prefix(b"a"));
    ids.filter_map(|id| id.try_into().ok().map(AccountId))
        .collect()
}

/// A random run, stored by a node that can prune it.
struct Run {
    store: LedgerStore,
    /// The real balance of each account after each block that changed it. The genesis is block 0.
    balances: BTreeMap<AccountId, BTreeMap<Height, i128>>,
}

impl Run {
    fn new(seed: u64, blocks: u64) -> Self {
        let genesis = driver::genesis();
        let mut driver = Driver::new(seed);
        let mut run = Self {
            store: newcomer(&genesis).with_retention(Some(20_000)),
            balances: BTreeMap::new(),
        };
        let accounts = changed_accounts(&genesis.initial_changes().unwrap());
        run.record_balances(&driver, Height(0), accounts);
        for height in (1..=blocks).map(Height) {
            let block = driver.step();
            let execution = execute_with(&run.store, &block, &Trusting).unwrap();
            run.record_balances(&driver, height, changed_accounts(&execution.changes));
            certify_and_commit(&run.store, &genesis, &key(1), block, execution);
        }
        run
    }

    fn record_balances(&mut self, driver: &Driver, height: Height, accounts: Vec<AccountId>) {
        for id in accounts {
            let (balance, _) = driver.account(&id);
            let balances = self.balances.entry(id).or_default();
            balances.insert(height, balance.into());
        }
    }

    fn balance_after(&self, id: &AccountId, height: Height) -> i128 {
        let last = self.balances[id].range(..=height).next_back();
        last.map_or(0, |(_, balance)| *balance)
    }

    fn assert_all_add_up(&self) {
        for id in self.balances.keys() {
            let (opening, rows) = whole_history(&self.store, id);
            let (_, sum) = add_up(opening, &rows);
            assert_eq!(sum, self.balance_after(id, Height(u64::MAX)), "{id}");
        }
    }

    /// Asserts that the history starts at the genesis, and is right after every block.
    fn assert_complete(&self, id: &AccountId) -> Vec<AccountHistoryRow> {
        let (opening, rows) = whole_history(&self.store, id);
        assert_eq!(
            i128::from(opening.0),
            self.balance_after(id, Height(0)),
            "{id}"
        );
        let is_gap = |row: &AccountHistoryRow| row.reason == Some(Reason::MissingBlocks);
        assert!(!rows.iter().any(is_gap), "{id}: {rows:#?}");

        let (sums, _) = add_up(opening, &rows);
        for (height, balance) in &self.balances[id] {
            let last = sums.range(..=*height).next_back();
            let sum = last.map_or(i128::from(opening.0), |(_, sum)| *sum);
            assert_eq!(sum, *balance, "{id} after block {height}");
        }
        rows
    }

    /// Asserts that every locked token belongs to the funds of exactly one account.
    fn assert_funds_match_totals(&self) {
        let mut locked = 0;
        let mut deposits = 0;
        for id in self.balances.keys() {
            let funds = query::funds(&self.store, id, usize::MAX).unwrap();
            assert!(!funds.is_partial);
            deposits += funds.deposits_uftns.0;
            locked += funds.escrows_uftns.0
                + funds.instalments_uftns.0
                + funds.awards_uftns.0
                + query::grant(&self.store, id).unwrap().0;
        }
        let totals = query::totals(&self.store).unwrap();
        assert_eq!((locked, deposits), (totals.escrows.0, totals.deposits.0));
    }
}

#[test]
fn history_adds_up_after_random_operations() {
    let run = Run::new(7, 1_000);
    run.assert_funds_match_totals();
    assert_eq!(run.store.complete_from().unwrap(), Height(1));
    let mut archive = BTreeMap::new();
    for id in run.balances.keys() {
        archive.insert(*id, run.assert_complete(id));
    }

    // Pruning takes nothing from the kept accounts, and the others still add up.
    let mut kept: BTreeSet<AccountId> = run.balances.keys().copied().step_by(3).collect();
    kept.insert(driver::proposer());
    run.store.keep_history_of(&kept).unwrap();
    while run.store.prune(None).unwrap() {}
    assert!(run.store.complete_from().unwrap() > Height(500));
    for id in &kept {
        assert_eq!(run.assert_complete(id), archive[id]);
    }
    run.assert_all_add_up();

    while run.store.trim_history(100_000).unwrap() {}
    run.assert_all_add_up();
    while run.store.trim_history(0).unwrap() {}
    let complete_from = run.store.complete_from().unwrap();
    let (_, rows) = whole_history(&run.store, &driver::proposer());
    assert!(rows.iter().all(|row| row.height >= Some(complete_from)));
}

fn reasons_and_amounts(store: &LedgerStore, id: &AccountId) -> (Uftns, Vec<(Reason, i128)>) {
    let (opening, rows) = whole_history(store, id);
    let rows = rows.iter().map(|row| (row.reason.unwrap(), row.amount));
    (opening, rows.collect())
}

/// Finalises blocks in each of which account 2 receives 500 uFTNS.
fn pay_in(store: &LedgerStore, genesis: &Genesis, blocks: usize) {
    for _ in 0..blocks {
        pay(store, genesis, &key(9), (1, 2));
    }
}

#[test]
fn steps_of_a_large_block_are_read_without_the_rest() {
    let genesis = genesis("history");
    let store = newcomer(&genesis);
    let payments = (1..=200).map(|amount| {
        let transfer = Transfer {
            to: account(2),
            amount: Uftns(amount),
            memo: "m".repeat(amount as usize % 7),
        };
        (1, Operation::Transfer(transfer))
    });
    finalise_all(&store, &genesis, &key(9), payments.collect());
    let stored = store.block(Height(1)).unwrap().unwrap();

    let head = store.block_head(Height(1)).unwrap().unwrap();
    assert_eq!((head.header, head.transactions), (stored.block.header, 200));
    let last_page = store.block_excerpt(Height(1), 190, 25).unwrap().unwrap();
    let ids = stored.block.transactions[190..].iter().map(|it| it.id());
    assert_eq!(last_page.ids, Vec::from_iter(ids));
    assert_eq!(last_page.certificate, stored.certificate);

    let executed = stored.block.transactions.into_iter().zip(stored.outcomes);
    for (index, expected) in executed.map(Some).chain([None]).enumerate() {
        assert_eq!(store.executed(Height(1), index).unwrap(), expected);
    }

    // This includes the block reward, which follows the transactions.
    let accounts: BTreeSet<AccountId> = stored.movements.iter().map(|it| it.account).collect();
    for id in &accounts {
        let movements = stored.movements.iter().filter(|it| it.account == *id);
        let expected: Vec<_> = movements.map(|it| Some(it.after)).collect();
        let (_, rows) = whole_history(&store, id);
        assert_eq!(Vec::from_iter(rows.iter().map(|row| row.balance)), expected);
    }

    pay_in(&store, &genesis, 1);
    let small = store.block_head(Height(2)).unwrap().unwrap();
    assert_eq!((small.header.height, small.transactions), (Height(2), 1));
    assert_eq!(store.block_head(Height(3)).unwrap(), None);
}

#[test]
fn history_says_what_a_snapshot_has_skipped() {
    let genesis = genesis("history");
    let start = Uftns::ftns(1_000);
    let source = newcomer(&genesis);
    pay_in(&source, &genesis, 4);

    let joined = newcomer(&genesis);
    sync(&genesis, &joined, &source).unwrap();
    assert_eq!(joined.complete_from().unwrap(), Height(5));
    assert_eq!(
        reasons_and_amounts(&joined, &account(2)),
        (Uftns(start.0 + 2_000), Vec::new())
    );

    let returned = newcomer(&genesis);
    pay_in(&returned, &genesis, 1);
    sync(&genesis, &returned, &source).unwrap();
    pay_in(&returned, &genesis, 1);
    let rows = vec![
        (Reason::Received, 500),
        (Reason::MissingBlocks, 1_500),
        (Reason::Received, 500),
    ];
    assert_eq!(reasons_and_amounts(&returned, &account(2)), (start, rows));
}

#[test]
fn copy_says_whether_it_has_the_history() {
    let genesis = genesis("history");
    let source = newcomer(&genesis);
    pay_in(&source, &genesis, 2);
    let mut pages = Vec::new();
    let mut emit = |page: &[u8]| {
        pages.push(page.to_vec());
        Ok::<(), StoreError>(())
    };
    source.copy_state::<StoreError>(&mut emit).unwrap();
    let state_pages = pages.len();
    let mut emit = |page: &[u8]| {
        pages.push(page.to_vec());
        Ok::<(), StoreError>(())
    };
    source.copy_history::<StoreError>(&mut emit).unwrap();

    for (count, complete_from) in [(state_pages, 3), (pages.len(), 1)] {
        let copy = LedgerStore::new(Arc::new(MemDisk::new(FlushMode::Immediate).open()));
        // The first record is the height.
        for page in &pages[1..count] {
            copy.put_page(page).unwrap();
        }
        assert_eq!(copy.complete_from().unwrap(), Height(complete_from));
    }
}

#[test]
fn archived_rows_add_up_although_they_omit_movements() {
    let run = Run::new(1, 0);
    let id = *run.balances.keys().next().unwrap();
    let balance = run.balance_after(&id, Height(0));

    // The account received more than it has, so it must have spent some in unlisted ways.
    let amounts = [-5, balance + 100, -7, 3, -1, 2 * balance, -9, 4, 1];
    for (index, uftns) in amounts.into_iter().enumerate() {
        let archived = ArchivedStep {
            transaction: None,
            amounts: vec![ArchivedAmount {
                account: id,
                reason: Reason::Received,
                uftns,
            }],
        };
        let step = Step::of_transaction(index);
        run.store.archive(Height(0), &[(step, archived)]).unwrap();
    }

    let (opening, rows) = whole_history(&run.store, &id);
    assert_eq!(opening, Uftns::ZERO);
    assert_eq!(add_up(opening, &rows).1, balance);
    let listed = rows.iter().filter(|row| row.height.is_some());
    assert!(listed.clone().all(|row| row.balance.is_none()));
    assert_eq!(Vec::from_iter(listed.map(|row| row.amount)), amounts);
}
