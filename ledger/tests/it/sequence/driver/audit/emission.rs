//! Auditor model of automatic emission rewards. It detects day boundaries from block times and tracks each host's paid
//! work per day.

use super::{Auditor, EMISSION};
use mesh30k_ledger::types::{AccountId, TimeMs};
use std::collections::BTreeMap;

const DAY_MS: i128 = 86_400_000;

/// The paid work of one day.
#[derive(Default)]
struct Day {
    /// Maps each host to its reward weight: the premiums on its work minus the maximum green discount.
    lost: BTreeMap<AccountId, i128>,
    /// The sum of `lost` over all hosts, including those already paid.
    all_lost: i128,
    /// The total premiums of the day.
    premiums: i128,
    /// Growth of the access fund's net income (`in_fund`) above its high-water mark (`mark`), at the end of the day.
    grown: i128,
}

#[derive(Default)]
pub struct Days {
    /// The time of the latest block.
    last: TimeMs,
    /// The time of the day's first block.
    since: TimeMs,
    works: BTreeMap<i128, Day>,
    /// The access fund's net income: premiums minus discounts, never below zero. Discounts beyond that are paid from
    /// the fund's initial balance.
    in_fund: i128,
    /// High-water mark of `in_fund`, sampled at the end of each day. It decays towards `in_fund` by 1/90 of the gap per
    /// day.
    mark: i128,
}

fn day(time: TimeMs) -> i128 {
    i128::from(time.0) / DAY_MS
}

impl Auditor {
    pub(super) fn days_begin(&mut self, start: TimeMs) {
        (self.days.last, self.days.since) = (start, start);
    }

    /// Pays the four validators in the first block of a day. Each gets 1/21 of the validator budget, which is 10 % of
    /// the emission. The pay is prorated by the chain's uptime during the day.
    pub(super) fn day_passes(&mut self) {
        let (last, since) = (self.days.last, self.days.since);
        self.days.last = self.now;
        if day(last) == day(self.now) {
            return;
        }
        self.days.since = self.now;
        if let Some(work) = self.days.works.get_mut(&day(last)) {
            work.grown = (self.days.in_fund - self.days.mark).max(0);
        }
        let gone = (self.days.mark - self.days.in_fund).max(0);
        self.days.mark = self.days.in_fund + gone - gone / 90;
        let pay = EMISSION / 10 * i128::from(last.0 - since.0) / (21 * DAY_MS);
        for n in 1..=4 {
            let validator = crate::common::id_of(&crate::common::key(n));
            if !self.was_jailed_since(&validator, since) {
                self.emit(validator, pay);
            }
        }
    }

    fn was_jailed_since(&self, id: &AccountId, since: TimeMs) -> bool {
        self.jailed.get(id).is_some_and(|until| *until > since)
    }

    fn emit(&mut self, to: AccountId, amount: i128) {
        let amount = amount.min(self.supply_cap - self.minted);
        if amount > 0 {
            self.minted += amount;
            self.credit(to, amount);
        }
    }

    pub(super) fn hosted(&mut self, host: AccountId, base: i128, premium: i128, discount: i128) {
        let lost = (premium - (base * 15 + 99) / 100).max(0);
        let day = self.days.works.entry(day(self.now)).or_default();
        *day.lost.entry(host).or_default() += lost;
        day.all_lost += lost;
        day.premiums += premium;
        self.days.in_fund = (self.days.in_fund + premium - discount).max(0);
    }

    /// Returns the hosting reward owed to a host for completed days.
    pub fn owed_for_work(&self, host: &AccountId) -> i128 {
        let over = self.days.works.range(..day(self.now));
        let owed = over.map(|(number, day)| {
            let began = TimeMs(u64::try_from(number * DAY_MS).unwrap());
            let own = day.lost.get(host).copied().unwrap_or(0);
            if own == 0 || self.was_jailed_since(host, began) {
                return 0;
            }
            let left = day.all_lost * day.grown.min(day.premiums) / day.premiums;
            let pool = (EMISSION / 10).min(left / 2);
            pool * own / day.all_lost
        });
        owed.sum()
    }

    pub(super) fn paid_for_work(&mut self, host: AccountId) {
        let amount = self.owed_for_work(&host);
        assert!(amount > 0, "audit: {host} was paid for no work");
        let today = day(self.now);
        for (_, day) in self.days.works.range_mut(..today) {
            day.lost.remove(&host);
        }
        self.emit(host, amount);
    }
}
