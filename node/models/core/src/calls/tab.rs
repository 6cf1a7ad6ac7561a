//! Postpaid billing: the tokens that one account owes for one model.

use std::collections::VecDeque;

use mesh30k_ledger::types::TimeMs;

/// A host starts no new answer while a charge has been unpaid for this long.
const GRACE_MS: u64 = 5_000;
/// A debt is written off after this long, so that a requester that lost its records is not locked
/// out.
const WRITE_OFF_MS: u64 = 600_000;
/// Charges within this interval share one due date.
const STEP_MS: u64 = 1_000;

/// The running totals of charged and paid tokens. Payments settle the oldest charges first, and
/// any further tokens pay for later ones.
#[derive(Debug, Default)]
pub struct Tab {
    charged: u64,
    paid: u64,
    /// The unpaid charges, oldest first: when each was made, and the total of charges after it.
    unpaid: VecDeque<(TimeMs, u64)>,
}

impl Tab {
    /// Adds a charge. Returns the value that [`Self::paid`] has once the charge is paid.
    pub fn charge(&mut self, tokens: u64, now: TimeMs) -> u64 {
        self.charged = self.charged.saturating_add(tokens);
        match self.unpaid.back_mut() {
            _ if tokens == 0 || self.charged <= self.paid => {}
            Some((at, total)) if now.since_ms(*at) < STEP_MS => *total = self.charged,
            _ => self.unpaid.push_back((now, self.charged)),
        }
        self.charged
    }

    /// Credits a payment.
    pub fn pay(&mut self, tokens: u64) {
        self.paid = self.paid.saturating_add(tokens);
        self.unpaid.retain(|(_, total)| *total > self.paid);
    }

    /// Writes off the debt if its oldest charge is too old.
    pub fn expire(&mut self, now: TimeMs) {
        if self.age_ms(now) > WRITE_OFF_MS {
            self.pay(self.owed());
        }
    }

    pub const fn paid(&self) -> u64 {
        self.paid
    }

    pub const fn owed(&self) -> u64 {
        self.charged.saturating_sub(self.paid)
    }

    /// Returns the tokens that are paid, but not charged yet.
    pub const fn prepaid(&self) -> u64 {
        self.paid.saturating_sub(self.charged)
    }

    /// Returns whether a charge has been unpaid for more than five seconds.
    pub fn is_overdue(&self, now: TimeMs) -> bool {
        self.age_ms(now) > GRACE_MS
    }

    fn age_ms(&self, now: TimeMs) -> u64 {
        self.unpaid.front().map_or(0, |(at, _)| now.since_ms(*at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_payments_do_not_postpone_an_old_charge() {
        let mut tab = Tab::default();
        tab.charge(100, TimeMs(0));
        tab.charge(100, TimeMs(4_000));
        tab.pay(99);
        assert!(!tab.is_overdue(TimeMs(GRACE_MS)) && tab.is_overdue(TimeMs(GRACE_MS + 1)));
        tab.pay(1);
        assert!(!tab.is_overdue(TimeMs(GRACE_MS + 1)) && tab.is_overdue(TimeMs(GRACE_MS + 4_001)));
        tab.expire(TimeMs(WRITE_OFF_MS + 4_000));
        assert_eq!(tab.owed(), 100);
        tab.expire(TimeMs(WRITE_OFF_MS + 4_001));
        assert_eq!(tab.owed(), 0);
    }
}
