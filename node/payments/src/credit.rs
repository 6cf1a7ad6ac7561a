//! Credit limits: the value that a host delivers to an account before it is paid.
//!
//! An account has two kinds of credit. It *earns* credit worth half of what it has paid this host,
//! so even if it defaults, the host has received two thirds of the total price. It *borrows* the
//! rest from a pool that all accounts share, which bounds the gain of a Sybil attack.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{AccountId, Height, TimeMs, TxId, Uftns};

/// An account is forgotten, with its debt and its earned credit, after a day of inactivity.
const FORGET_MS: u64 = 24 * 3_600_000;
/// Number of recent payments that are remembered for deduplication. Older payments are ignored.
const COUNTED_MAX: usize = 16_384;

/// The limits of a host's credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CreditLimits {
    /// The most that one account may borrow.
    pub borrowed: Uftns,
    /// The most that all accounts together may borrow.
    pub pool: Uftns,
    /// The most credit that one account can earn.
    pub earned: Uftns,
}

/// A final payment to this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Income {
    /// The account that has sent the release.
    pub account: AccountId,
    /// The receipt's price.
    pub amount: Uftns,
    pub release: TxId,
    /// The height of the release's block.
    pub height: Height,
}

/// What each account owes a host. It has entries only for the accounts of registered nodes.
///
/// It is not stored, so a restart of the host forgives all debts.
#[derive(Debug)]
pub struct Credit {
    limits: CreditLimits,
    tabs: BTreeMap<AccountId, Tab>,
    /// The sum of what the accounts have borrowed.
    borrowed: Uftns,
    /// Recent payments, remembered so that none is counted twice.
    counted: BTreeSet<(Height, TxId)>,
    /// Payments at or below this height are ignored.
    counted_until: Height,
}

/// The running totals of one account.
#[derive(Clone, Copy, Debug, Default)]
struct Tab {
    charged: Uftns,
    paid: Uftns,
    changed: TimeMs,
}

impl CreditLimits {
    /// The limits where work is paid. At the reference price, 0.1 FTNS buy about 20 s of one core.
    pub const PUBLIC: Self = Self {
        borrowed: Uftns(100_000),
        pool: Uftns::ftns(1),
        earned: Uftns::ftns(10),
    };
    /// The members of a private mesh trust each other.
    pub const NONE: Self = Self {
        borrowed: Uftns(u64::MAX),
        pool: Uftns(u64::MAX),
        earned: Uftns::ZERO,
    };

    /// Returns the most that an account may owe once it has paid `paid`.
    pub fn for_account(&self, paid: Uftns) -> Uftns {
        self.earned_by(paid).saturating_add(self.borrowed)
    }

    fn earned_by(&self, paid: Uftns) -> Uftns {
        Uftns(paid.0 / 2).min(self.earned)
    }

    /// Returns how much a tab may be charged in all, without borrowing.
    fn covered(&self, tab: &Tab) -> Uftns {
        tab.paid.saturating_add(self.earned_by(tab.paid))
    }

    fn borrowed_by(&self, tab: &Tab) -> Uftns {
        // A model's prompt is charged after the work, so a tab can exceed its limit. Cap the
        // excess, so that one account cannot empty the pool.
        let uncovered = tab.charged.saturating_sub(self.covered(tab));
        uncovered.min(self.borrowed)
    }
}

impl Credit {
    /// Creates the credit of a host whose ledger is at `height`. Earlier payments do not count,
    /// because they were for debts that the host has forgotten.
    pub const fn new(limits: CreditLimits, height: Height) -> Self {
        Self {
            limits,
            tabs: BTreeMap::new(),
            borrowed: Uftns::ZERO,
            counted: BTreeSet::new(),
            counted_until: height,
        }
    }

    /// Returns the value that `account` may still get before it pays.
    pub fn available(&self, account: &AccountId) -> Uftns {
        let limits = &self.limits;
        let tab = self.tabs.get(account).copied().unwrap_or_default();
        let left_of_own = limits.borrowed.saturating_sub(limits.borrowed_by(&tab));
        let left_of_pool = limits.pool.saturating_sub(self.borrowed);

        limits
            .covered(&tab)
            .saturating_sub(tab.charged)
            .saturating_add(left_of_own.min(left_of_pool))
    }

    /// Records a delivery. The caller has compared its price with [`Self::available`].
    pub fn charge(&mut self, account: AccountId, price: Uftns, now: TimeMs) {
        self.change(account, now, |tab| {
            tab.charged = tab.charged.saturating_add(price);
        });
    }

    /// Records a payment, unless it was counted before. `prepaid` is the price of the withheld
    /// results that the host delivers for it now.
    pub fn on_paid(&mut self, income: Income, prepaid: Uftns, now: TimeMs) {
        if income.height <= self.counted_until {
            return;
        }
        let is_new = self.counted.insert((income.height, income.release));
        if self.counted.len() > COUNTED_MAX
            && let Some((height, _)) = self.counted.pop_first()
        {
            self.counted_until = self.counted_until.max(height);
        }

        self.change(income.account, now, |tab| {
            if is_new {
                tab.paid = tab.paid.saturating_add(income.amount);
            }
            tab.charged = tab.charged.saturating_add(prepaid);
        });
    }

    /// Forgets the accounts that have been inactive for a day, which refills the pool.
    pub fn expire(&mut self, now: TimeMs) {
        let is_old = |_: &AccountId, tab: &mut Tab| now.since_ms(tab.changed) >= FORGET_MS;
        for (_, tab) in self.tabs.extract_if(.., is_old) {
            self.borrowed = self.borrowed.saturating_sub(self.limits.borrowed_by(&tab));
        }
    }

    /// Returns the accounts that owe something, with the amounts.
    pub fn debts(&self) -> impl Iterator<Item = (AccountId, Uftns)> {
        self.tabs
            .iter()
            .map(|(account, tab)| (*account, tab.charged.saturating_sub(tab.paid)))
            .filter(|(_, owed)| !owed.is_zero())
    }

    /// Applies `change` to an account's tab, and updates the total borrowed from the pool.
    fn change(&mut self, account: AccountId, now: TimeMs, change: impl FnOnce(&mut Tab)) {
        let tab = self.tabs.entry(account).or_default();
        let by_others = self.borrowed.saturating_sub(self.limits.borrowed_by(tab));
        change(tab);
        tab.changed = now;
        self.borrowed = by_others.saturating_add(self.limits.borrowed_by(tab));
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::Hash;
    use proptest::prelude::*;

    use super::*;

    const LIMITS: CreditLimits = CreditLimits::PUBLIC;
    const PRICE: Uftns = Uftns(1_000);
    const NOW: TimeMs = TimeMs(0);

    fn account(number: u8) -> AccountId {
        AccountId([number; 20])
    }

    fn income(from: u8, amount: Uftns, height: u64) -> Income {
        Income {
            account: account(from),
            amount,
            release: Hash::of(&height.to_le_bytes()),
            height: Height(height),
        }
    }

    /// Takes results until the host withholds one, and returns their value.
    fn take_all(credit: &mut Credit, from: u8, now: TimeMs) -> u64 {
        let mut taken = 0;
        while PRICE <= credit.available(&account(from)) {
            credit.charge(account(from), PRICE, now);
            taken += PRICE.0;
        }
        taken
    }

    #[test]
    fn hundred_new_accounts_get_one_pool_a_day() {
        let mut credit = Credit::new(LIMITS, Height(0));
        let mut taken = 0;
        for hour in 0..48 {
            let now = TimeMs(hour * 3_600_000);
            credit.expire(now);
            for sybil in 0..100 {
                let by_one = take_all(&mut credit, sybil, now);
                assert!(by_one <= LIMITS.borrowed.0);
                taken += by_one;
            }
        }
        assert_eq!(taken, 2 * LIMITS.pool.0);
    }

    #[test]
    fn newcomer_earns_credit_by_paying_first_when_the_pool_is_empty() {
        let mut credit = Credit::new(LIMITS, Height(0));
        for sybil in 0..100 {
            take_all(&mut credit, sybil, NOW);
        }
        assert_eq!(credit.available(&account(200)), Uftns::ZERO);

        credit.on_paid(income(200, PRICE, 1), PRICE, NOW);
        assert_eq!(credit.available(&account(200)), Uftns(PRICE.0 / 2));
    }

    #[test]
    fn payment_counts_once_and_not_after_a_restart() {
        let mut credit = Credit::new(LIMITS, Height(5));
        take_all(&mut credit, 1, NOW);
        credit.on_paid(income(1, PRICE, 5), Uftns::ZERO, NOW);
        assert_eq!(credit.available(&account(1)), Uftns::ZERO);

        for _ in 0..2 {
            credit.on_paid(income(1, PRICE, 6), Uftns::ZERO, NOW);
            assert_eq!(credit.available(&account(1)), Uftns(PRICE.0 * 3 / 2));
        }

        // The payment is forgotten, but still does not count again.
        for height in 7..7 + COUNTED_MAX as u64 {
            credit.on_paid(income(2, Uftns::ZERO, height), Uftns::ZERO, NOW);
        }
        credit.on_paid(income(1, PRICE, 6), Uftns::ZERO, NOW);
        assert_eq!(credit.available(&account(1)), Uftns(PRICE.0 * 3 / 2));
    }

    #[test]
    fn payment_that_has_restored_credit_does_not_also_buy_a_withheld_result() {
        let [mut once, mut twice] = [(); 2].map(|()| Credit::new(LIMITS, Height(0)));
        once.on_paid(income(1, PRICE, 1), PRICE, NOW);
        twice.on_paid(income(1, PRICE, 1), Uftns::ZERO, NOW);
        twice.on_paid(income(1, PRICE, 1), PRICE, NOW);
        assert_eq!(twice.available(&account(1)), once.available(&account(1)));
    }

    #[test]
    fn debt_above_the_limit_takes_no_credit_from_others() {
        let mut credit = Credit::new(LIMITS, Height(0));
        credit.charge(account(1), LIMITS.pool, NOW);
        assert_eq!(credit.available(&account(1)), Uftns::ZERO);
        assert_eq!(credit.available(&account(2)), LIMITS.borrowed);
    }

    proptest! {
        #[test]
        fn host_loses_at_most_the_pool_and_half_of_its_income(
            steps in prop::collection::vec((0..30_u8, 0..400_000_u64, any::<bool>()), 0..300),
        ) {
            let mut credit = Credit::new(LIMITS, Height(0));
            let mut totals = [(0, 0); 30];
            for (height, (from, amount, pays)) in (1..).zip(steps) {
                let (delivered, paid) = &mut totals[usize::from(from)];
                if pays {
                    credit.on_paid(income(from, Uftns(amount), height), Uftns::ZERO, NOW);
                    *paid += amount;
                } else {
                    let price = credit.available(&account(from)).min(Uftns(amount));
                    credit.charge(account(from), price, NOW);
                    *delivered += price.0;
                }

                prop_assert!(*delivered <= *paid + *paid / 2 + LIMITS.borrowed.0);
                let beyond_earned = totals.iter().map(|(delivered, paid): &(u64, u64)| {
                    delivered.saturating_sub(paid + paid / 2)
                });
                prop_assert!(beyond_earned.sum::<u64>() <= LIMITS.pool.0);
            }
        }
    }
}
