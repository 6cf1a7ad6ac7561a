//! A rate limit on the transaction bytes of each plain member of a private mesh.
//!
//! Transactions are free there, so nothing else limits how fast a member can grow the ledger. The limit is a leaky
//! bucket that may overflow by one transaction, so that small transactions cannot starve a large one.

use std::collections::BTreeMap;

use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, TimeMs};

/// The sustained rate in kB/s, which equals bytes per ms. It is enough for about 20 payments per second.
pub(crate) const RATE_KB_PER_S: u64 = 16;
const BURST_BYTES: u64 = 32_000_000;

/// The allowance that a transaction counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RateBucket {
    Member(AccountId),
    /// Temporary members share one, because their token lets them join again with a new account.
    Temporary,
}

impl RateBucket {
    /// Returns the bucket of `account`, or `None` unless it is a plain member.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn of(state: &dyn StateRead, account: &AccountId) -> Result<Option<Self>, StateError> {
        let Some(node) = query::node_of_account(state, account)? else { return Ok(None) };
        let Some(member) = query::member(state, node)? else { return Ok(None) };
        if query::operators(state)?.keys.contains(&member.account_key) {
            return Ok(None);
        }
        Ok(Some(if member.is_temporary { Self::Temporary } else { Self::Member(*account) }))
    }
}

/// The recent use of each bucket. All times are monotonic.
#[derive(Debug, Default)]
pub struct MemberRates {
    empty_at: BTreeMap<RateBucket, TimeMs>,
}

impl MemberRates {
    /// Returns whether the bucket has room for another transaction.
    #[must_use]
    pub fn allows(&self, bucket: RateBucket, now: TimeMs) -> bool {
        let latest = now.plus_ms(BURST_BYTES / RATE_KB_PER_S);
        self.empty_at.get(&bucket).is_none_or(|empty_at| *empty_at <= latest)
    }

    /// Counts a transaction that has entered the mempool.
    pub fn charge(&mut self, bucket: RateBucket, bytes: usize, now: TimeMs) {
        self.empty_at.retain(|_, empty_at| *empty_at > now);
        let empty_at = self.empty_at.entry(bucket).or_insert(now);
        *empty_at = empty_at.plus_ms((bytes as u64).div_ceil(RATE_KB_PER_S));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANA: RateBucket = RateBucket::Member(AccountId([1; 20]));
    const BEN: RateBucket = RateBucket::Member(AccountId([2; 20]));

    /// Sends transactions of 16 kB until one is refused, and returns the number accepted.
    fn flood(rates: &mut MemberRates, bucket: RateBucket, now_ms: u64) -> u64 {
        let mut accepted = 0;
        while rates.allows(bucket, TimeMs(now_ms)) {
            rates.charge(bucket, 16_000, TimeMs(now_ms));
            accepted += 1;
        }
        accepted
    }

    #[test]
    fn flood_gets_one_burst_and_then_the_rate() {
        let mut rates = MemberRates::default();
        assert_eq!(flood(&mut rates, ANA, 0), 2_001);
        assert_eq!(flood(&mut rates, ANA, 60_000), 60);
        assert_eq!(flood(&mut rates, BEN, 60_000), 2_001, "other members are not affected");
        assert_eq!(flood(&mut rates, ANA, 86_400_000), 2_001, "a pause saves up only one burst");
    }
}
