//! Auditor model of workers' obligations to retire credits.

use super::Auditor;
use mesh30k_ledger::types::AccountId;

/// Length of a retirement period. It is short, so that a run of a few hours spans many periods.
pub const RETIREMENT_PERIOD_MS: u64 = 600_000;

#[derive(Default)]
pub struct Owed {
    period: u64,
    running: i128,
    due: i128,
    spent: i128,
    paid: i128,
}

impl Auditor {
    /// Returns the worker's obligation: accrued this period, due from earlier periods, settled by retirement and
    /// settled by payment.
    pub fn owed_credits(&self, worker: &AccountId) -> [i128; 4] {
        self.owed.get(worker).map_or([0; 4], |owed| [owed.running, owed.due, owed.spent, owed.paid])
    }

    /// Returns the amount withheld from a payment: 1 uFTNS per 10 ug that is due and available as credits.
    ///
    /// The renewable target is 70 %. For each percentage point below it, a worker owes credits for 1 % of its
    /// footprint.
    pub(super) fn kept_back(&mut self, worker: AccountId, footprint_ug: i128, renewable: u32, wage: i128) -> i128 {
        let period = self.now.0 / RETIREMENT_PERIOD_MS;
        let supply: i128 = self.books.values().map(|book| book.credits).sum();
        let retired = self.books.get(&worker).map_or(0, |book| book.retired);
        let owed = self.owed.entry(worker).or_default();
        if owed.period < period {
            owed.due += std::mem::take(&mut owed.running);
            owed.period = period;
        }
        let fresh = owed.due.min(retired - owed.spent);
        owed.spent += fresh;
        let paid = (owed.due - fresh).min(supply).min(wage * 10);
        owed.due -= fresh + paid;
        owed.paid += paid;
        let lacks = (700_000 - i128::from(renewable)).max(0);
        owed.running += (footprint_ug * lacks + 999_999) / 1_000_000;
        let kept = (paid + 9) / 10;
        self.carbon_pool += kept;
        kept
    }
}
