//! Independent audit of a replay.
//!
//! The auditor sees only the client's requests and the ledger's responses, and shares no code with the ledger. It
//! recomputes the emissions, charges, both funds and every balance.

use std::collections::BTreeMap;

use mesh30k_ledger::types::AccountId;
use serde::Serialize;

/// Carbon price per gram of CO2e, in uFTNS. This constant and the percentages below follow the documented pricing
/// rules. The percentages apply to the base price.
const UFTNS_PER_GRAM: i128 = 100_000;
const PREMIUM_PERCENT: i128 = 20;
const DISCOUNT_PERCENT: i128 = 30;
const GREEN_PERCENT: i128 = 15;
/// Maximum number of mismatches reported.
const FAILURES_MAX: usize = 20;

/// The client's inputs for one part.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sent {
    pub(super) requester: AccountId,
    pub(super) worker: AccountId,
    pub(super) has_access: bool,
    pub(super) energy_mj: u64,
    pub(super) mg_per_kwh: u64,
    pub(super) renewable_ppm: u32,
    /// Amount reserved in escrow for the part.
    pub(super) locked: u64,
}

/// The ledger's price breakdown for one part: `[base price, carbon charge, premium, access discount, green discount,
/// total, refund]`.
#[derive(Debug, Clone, Copy)]
pub(super) struct PriceResponse(pub(super) [u64; 7]);

/// The auditor's independent copy of the ledger's balances and totals.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Audit {
    /// Maps each account to its spendable balance.
    #[serde(skip)]
    pub(super) accounts: BTreeMap<AccountId, i128>,
    /// Balance of the carbon pool, in uFTNS.
    pub carbon_pool: i128,
    /// Balance of the access fund, in uFTNS.
    pub access_fund: i128,
    /// Amount held in escrows, in uFTNS.
    pub locked: i128,
    /// Total transaction fees, in uFTNS.
    pub fees: i128,
    /// Number of parts paid.
    pub parts: i128,
    /// Total energy, in millijoules.
    pub energy_mj: i128,
    /// Total emissions, in micrograms.
    pub carbon_ug: i128,
    /// Total paid by requesters, in uFTNS.
    pub paid: i128,
    /// Number of comparisons made.
    pub checks: u64,
    /// Mismatches between the auditor and the ledger.
    pub failures: Vec<String>,
}

fn up(dividend: i128, divisor: i128) -> i128 {
    (dividend + divisor - 1) / divisor
}

impl Audit {
    pub(super) fn owns(&mut self, account: AccountId, amount: u64) {
        *self.accounts.entry(account).or_default() += i128::from(amount);
    }

    pub(super) fn paid_fee(&mut self, account: AccountId, fee: u64) {
        *self.accounts.entry(account).or_default() -= i128::from(fee);
        self.fees += i128::from(fee);
    }

    pub(super) fn locked(&mut self, account: AccountId, amount: i128) {
        *self.accounts.entry(account).or_default() -= amount;
        self.locked += amount;
    }

    /// Recomputes one payment and compares it with the ledger's response. Only the base price is taken from the
    /// response, because the host sets it.
    pub(super) fn paid_part(&mut self, sent: &Sent, answered: &PriceResponse) {
        let [base, carbon, premium, discount, green, total, returned] = answered.0.map(i128::from);
        let contracted = i128::from(sent.renewable_ppm);
        let footprint_ug = up(
            i128::from(sent.energy_mj) * i128::from(sent.mg_per_kwh) * (1_000_000 - contracted),
            3_600_000 * 1_000_000,
        );
        let charge = up(footprint_ug * UFTNS_PER_GRAM, 1_000_000);
        let (due_premium, due_discount) =
            if sent.has_access { (0, base * DISCOUNT_PERCENT / 100) } else { (up(base * PREMIUM_PERCENT, 100), 0) };
        let due_discount = due_discount.min(self.access_fund);
        // Round the rate to whole parts per million before applying it.
        let rate_ppm = GREEN_PERCENT * 10_000 * contracted / 1_000_000;
        let due_green = (base * rate_ppm / 1_000_000).min(self.carbon_pool).min(base - due_discount);
        let due_total = base + charge + due_premium - due_discount - due_green;
        self.same("carbon charge", charge, carbon);
        self.same("premium", due_premium, premium);
        self.same("access discount", due_discount, discount);
        self.same("green discount", due_green, green);
        self.same("price", due_total, total);
        self.same("refund", i128::from(sent.locked) - due_total, returned);
        self.carbon_pool += charge - due_green;
        self.access_fund += due_premium - due_discount;
        self.locked -= i128::from(sent.locked);
        *self.accounts.entry(sent.requester).or_default() += i128::from(sent.locked) - due_total;
        *self.accounts.entry(sent.worker).or_default() += base;
        self.parts += 1;
        self.energy_mj += i128::from(sent.energy_mj);
        self.carbon_ug += footprint_ug;
        self.paid += due_total;
    }

    /// Compares an expected value with the ledger's and records any mismatch.
    pub(super) fn same(&mut self, what: &str, predicted: i128, found: i128) {
        self.checks += 1;
        if predicted != found && self.failures.len() < FAILURES_MAX {
            self.failures.push(format!("{what}: the auditor expects {predicted}, but the ledger has {found}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(base: u64, answered: [u64; 6], locked: u64) -> (Audit, Sent) {
        let (requester, worker) = (AccountId([1; 20]), AccountId([2; 20]));
        let sent = Sent {
            requester,
            worker,
            has_access: true,
            energy_mj: 90_000,
            mg_per_kwh: 380_000,
            renewable_ppm: 250_000,
            locked,
        };
        let mut audit =
            Audit { carbon_pool: 1_000, access_fund: 10_000, locked: i128::from(locked), ..Audit::default() };
        let [carbon, premium, discount, green, total, returned] = answered;
        audit.paid_part(&sent, &PriceResponse([base, carbon, premium, discount, green, total, returned]));
        (audit, sent)
    }

    #[test]
    fn matches_documented_example_exactly() {
        let (audit, sent) = part(5_000, [713, 0, 1_500, 187, 4_026, 10_974], 15_000);
        assert!(audit.failures.is_empty(), "{:?}", audit.failures);
        assert_eq!((audit.carbon_ug, audit.carbon_pool, audit.access_fund, audit.locked), (7_125, 1_526, 8_500, 0));
        assert_eq!((audit.accounts[&sent.worker], audit.accounts[&sent.requester]), (5_000, 10_974));
    }

    #[test]
    fn detects_off_by_one_in_any_field() {
        for place in 0..6 {
            let mut answered = [713, 0, 1_500, 187, 4_026, 10_974];
            answered[place] += 1;
            assert_eq!(part(5_000, answered, 15_000).0.failures.len(), 1, "{place}");
        }
    }
}
