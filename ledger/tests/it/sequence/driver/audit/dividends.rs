//! Auditor model of dividends. Unlike the ledger, it tracks every account's lowest balance and
//! computes all shares at the end of each quarter.

use super::Auditor;
use mesh30k_ledger::outcome::DueEvent;
use mesh30k_ledger::types::{AccountId, TimeMs};
use std::collections::{BTreeMap, BTreeSet};

/// The length of a dividend quarter in the driver's genesis.
pub const QUARTER_MS: u64 = 300_000;
const QUARTERS_KEPT: u32 = 8;

/// An ended quarter: its unpaid pool and the amount owed to each account.
struct Owed {
    left: i128,
    to: BTreeMap<AccountId, i128>,
}

#[derive(Default)]
pub struct Dividends {
    lows: BTreeMap<AccountId, i128>,
    ends: TimeMs,
    number: u32,
    owed: BTreeMap<u32, Owed>,
    /// Maps each account to its holdings just before the quarter's closing block.
    opening: BTreeMap<AccountId, i128>,
    pub touched: BTreeSet<AccountId>,
}

impl Auditor {
    pub(super) fn quarters_begin(&mut self, start: TimeMs) {
        self.dividends.ends = start.plus_ms(QUARTER_MS);
        self.dividends.lows = self
            .books
            .iter()
            .map(|(id, book)| (*id, book.free))
            .collect();
    }

    pub(super) fn keep_opening(&mut self) {
        if self.now >= self.dividends.ends {
            let held =
                |(id, book): (&AccountId, &super::AccountModel)| (*id, book.free + book.staked);
            self.dividends.opening = self.books.iter().map(held).collect();
        }
    }

    /// Handles the end of a quarter, or the expiry of its unpaid dividends.
    pub(super) fn quarter(&mut self, event: &DueEvent) {
        match event {
            DueEvent::QuarterEnded { quarter, .. } => {
                assert_eq!(
                    *quarter, self.dividends.number,
                    "audit: quarters out of order"
                );
                assert!(
                    self.now >= self.dividends.ends,
                    "audit: a quarter ended early"
                );
                self.end_quarter();
            }
            DueEvent::DividendLapsed { quarter, .. } => {
                assert_eq!(
                    quarter + QUARTERS_KEPT,
                    self.dividends.number,
                    "audit: a dividend lapsed early or late"
                );
                let owed = self
                    .dividends
                    .owed
                    .remove(quarter)
                    .expect("audit: an unknown dividend lapsed");
                self.treasury += owed.left;
            }
            _ => {}
        }
    }

    fn end_quarter(&mut self) {
        let lows = std::mem::replace(
            &mut self.dividends.lows,
            std::mem::take(&mut self.dividends.opening),
        );
        let pool = self.treasury / 2;
        let total = lows.values().sum::<i128>();
        self.treasury -= pool;
        let to: BTreeMap<AccountId, i128> = lows
            .iter()
            .map(|(id, low)| (*id, pool * low / total))
            .filter(|(_, amount)| *amount > 0)
            .collect();
        assert!(
            to.values().sum::<i128>() <= pool,
            "audit: more is owed than there is"
        );
        if pool > 0 {
            self.dividends
                .owed
                .insert(self.dividends.number, Owed { left: pool, to });
        }
        self.dividends.number += 1;
        self.dividends.ends = self.dividends.ends.plus_ms(QUARTER_MS);
    }

    /// Returns the total unpaid dividends of ended quarters, including rounding remainders.
    pub(super) fn unpaid_dividends(&self) -> i128 {
        self.dividends.owed.values().map(|owed| owed.left).sum()
    }

    /// Returns the dividends owed to an account.
    pub fn owed(&self, id: &AccountId) -> i128 {
        self.dividends
            .owed
            .values()
            .filter_map(|owed| owed.to.get(id))
            .sum()
    }

    pub(super) fn paid_dividend(&mut self, id: AccountId) {
        let mut amount = 0;
        for owed in self.dividends.owed.values_mut() {
            let due = owed.to.remove(&id).unwrap_or(0);
            owed.left -= due;
            amount += due;
        }
        assert!(amount > 0, "audit: a dividend for nothing");
        self.credit(id, amount);
    }

    /// Updates the quarter's minimum balance for each account modified by this block, and returns
    /// those accounts.
    pub(super) fn note_lows(&mut self) -> BTreeSet<AccountId> {
        for id in &self.dividends.touched {
            let low = self.dividends.lows.entry(*id).or_default();
            *low = (*low).min(self.books[id].free + self.books[id].staked);
        }
        std::mem::take(&mut self.dividends.touched)
    }
}
