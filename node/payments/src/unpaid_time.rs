//! A host's limit on work whose result is never collected.
//!
//! A requester can waste a host's time by cancelling jobs, or by never paying for a withheld result.
//! The host therefore counts the unpaid time of each account in a leaky bucket, and refuses jobs
//! while the bucket is full.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{AccountId, TimeMs};

/// The unpaid time that every account is allowed. It covers cancelled tasks and hedged parts.
const ALLOWANCE_MS: u64 = 300_000;
/// The leak rate: every 10 s that pass, and every 10 s of paid work, forgive 1 s of unpaid time.
const FORGIVE_ONE_IN: u64 = 10;
/// Maximum number of accounts with unpaid time. The account with the least is forgotten first.
const ACCOUNTS_MAX: usize = 4_096;

/// The unpaid work that a host has done, by account.
#[derive(Debug, Default)]
pub struct UnpaidTime {
    /// The time at which each account's bucket is empty.
    forgiven: BTreeMap<AccountId, TimeMs>,
}

impl UnpaidTime {
    /// Returns how long `account` must wait before the host accepts another job, in milliseconds. 0
    /// means now.
    pub fn wait_ms(&self, account: &AccountId, now: TimeMs) -> u64 {
        self.forgiven.get(account).map_or(0, |at| {
            at.since_ms(now.plus_ms(ALLOWANCE_MS * FORGIVE_ONE_IN))
        })
    }

    /// Records a run that took `work_ms` and ended without payment.
    pub fn on_unpaid(&mut self, account: AccountId, work_ms: u64, now: TimeMs) {
        self.forgiven.retain(|_, at| *at > now);
        let at = self.forgiven.entry(account).or_insert(now);
        *at = at.plus_ms(work_ms.saturating_mul(FORGIVE_ONE_IN));
        if self.forgiven.len() > ACCOUNTS_MAX
            && let Some((&least, _)) = self.forgiven.iter().min_by_key(|(_, at)| **at)
        {
            self.forgiven.remove(&least);
        }
    }

    /// Records a run that took `work_ms` and was paid.
    pub fn on_paid(&mut self, account: &AccountId, work_ms: u64) {
        if let Some(at) = self.forgiven.get_mut(account) {
            *at = TimeMs(at.0.saturating_sub(work_ms));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_that_never_pays_gets_a_tenth_of_one_core() {
        let mut unpaid = UnpaidTime::default();
        let [cheat, other] = [1, 2].map(|byte| AccountId([byte; 20]));
        let day_ms = 86_400_000;
        let mut worked_ms = 0;
        for now in (0..day_ms).step_by(10_000).map(TimeMs) {
            if unpaid.wait_ms(&cheat, now) == 0 {
                worked_ms += 10_000;
                unpaid.on_unpaid(cheat, 10_000, now);
            }
            assert_eq!(unpaid.wait_ms(&other, now), 0);
        }
        assert!(
            (day_ms / 10..=day_ms / 10 + ALLOWANCE_MS + 10_000).contains(&worked_ms),
            "{worked_ms}"
        );
    }
}
