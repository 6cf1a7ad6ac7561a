//! Independent audit of a scenario.
//!
//! The auditor shares no arithmetic with the ledger. It recomputes every charge, credit and balance
//! from the documented rules, and the emissions from the grid data and the tasks' run times.

use std::collections::BTreeMap;

use mesh30k_ledger::operation::PartReleased;
use mesh30k_ledger::types::{AccountId, TimeMs, Uftns};

use super::data::{HOUR_MS, Task};

// The documented defaults.
const UFTNS_PER_GRAM: u128 = 100_000;
const PREMIUM_PERCENT: u128 = 20;
const CORE_WATTS: f64 = 10.0;
const TOKEN_JOULES: f64 = 0.3;
/// Accepted error of the ledger's total emissions. The ledger's intensity lags if a grid's doubles
/// or halves in an hour.
const TOLERANCE: f64 = 0.01;
const MISMATCHES_MAX: usize = 5;

/// What a requester knows about a part that it pays for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Payment {
    pub(super) requester: AccountId,
    pub(super) host: AccountId,
    pub(super) has_access: bool,
    pub(super) price: Uftns,
    pub(super) reserve: Uftns,
}

/// The auditor's own books. Amounts are in uFTNS.
#[derive(Debug, Default)]
pub(super) struct Audit {
    /// The net change of each account's balance.
    pub(super) changes: BTreeMap<AccountId, i128>,
    /// Balances of the carbon pool and the treasury.
    pub(super) funds: [u128; 2],
    /// Emissions in the hours with grid data, in micrograms.
    pub(super) carbon_ug: f64,
    pub(super) mismatches: Vec<String>,
}

impl Audit {
    /// Adds the emissions of a task that starts at `start` on a grid with these hourly intensities
    /// in g/kWh.
    pub(super) fn on_start(&mut self, task: &Task, start: TimeMs, grid: &BTreeMap<TimeMs, f64>) {
        let end = start.plus_ms(task.run_ms);
        let watts = match task.tokens {
            0 => f64::from(task.cores) * CORE_WATTS,
            tokens => tokens as f64 * TOKEN_JOULES * 1e3 / task.run_ms as f64,
        };
        for (hour, grams) in grid.range(TimeMs(start.0 / HOUR_MS * HOUR_MS)..end) {
            let hours =
                hour.plus_ms(HOUR_MS).min(end).since_ms(start.max(*hour)) as f64 / HOUR_MS as f64;
            self.carbon_ug += watts / 1e3 * hours * grams * 1e6;
        }
    }

    /// Recomputes the charges and credits of a part from its footprint, and compares them with the
    /// ledger's.
    pub(super) fn on_payment(&mut self, payment: &Payment, released: &PartReleased) {
        let PartReleased {
            price, footprint, ..
        } = released;
        let [base, reserve, carbon_ug, baseline_ug] = [
            payment.price.0,
            payment.reserve.0,
            footprint.carbon_ug,
            footprint.baseline_ug,
        ]
        .map(u128::from);
        let [carbon_pool, treasury] = &mut self.funds;

        let premium = if payment.has_access {
            0
        } else {
            (base * PREMIUM_PERCENT).div_ceil(100)
        };
        let carbon = (carbon_ug * UFTNS_PER_GRAM)
            .div_ceil(1_000_000)
            .min(reserve.saturating_sub(premium));
        let cap_ug = (carbon + premium) * 1_000_000 / UFTNS_PER_GRAM / 2;

        *treasury += premium;
        *carbon_pool += carbon;
        self.add(payment.requester, -((base + carbon + premium) as i128));
        self.add(payment.host, base as i128);

        self.compare("carbon charge", carbon, price.carbon.0.into());
        self.compare("premium", premium, price.premium.0.into());
        self.compare(
            "credits",
            baseline_ug.saturating_sub(carbon_ug).min(cap_ug),
            released.credits_ug.into(),
        );
    }

    pub(super) fn add(&mut self, account: AccountId, uftns: i128) {
        *self.changes.entry(account).or_default() += uftns;
    }

    /// Compares the ledger's emissions in the hours with grid data, in micrograms.
    pub(super) fn compare_emissions(&mut self, ledger_ug: u64) {
        if (ledger_ug as f64 - self.carbon_ug).abs() > self.carbon_ug * TOLERANCE {
            self.compare("emissions in micrograms", self.carbon_ug as u64, ledger_ug);
        }
    }

    pub(super) fn compare<T: PartialEq + std::fmt::Debug>(
        &mut self,
        what: &str,
        expected: T,
        found: T,
    ) {
        if expected != found && self.mismatches.len() < MISMATCHES_MAX {
            self.mismatches.push(format!(
                "{what}: the auditor expects {expected:?}, but the ledger has {found:?}"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_emissions_that_differ_by_more_than_one_percent() {
        let mut audit = Audit {
            carbon_ug: 1_000.0,
            ..Audit::default()
        };
        for ug in [989, 991, 1_009, 1_011] {
            audit.compare_emissions(ug);
        }
        assert_eq!(audit.mismatches.len(), 2);
    }
}
