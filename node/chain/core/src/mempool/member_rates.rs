//! A rate limit on the transaction bytes of each plain member of a private mesh.
//!
//! Transactions are free there, so nothing else limits how fast a member can grow the ledger. The
//! limit is a leaky bucket that may overflow by one transaction, so that small transactions cannot
//! starve a large one.

use std::collections::BTreeMap;

use mesh30k_ledger::types::TimeMs;

use super::state_quota::StateQuota;
use crate::share::Share;

/// The sustained rate in kB/s, which equals bytes per ms. It is enough for about 20 payments per
/// second.
pub(crate) const RATE_KB_PER_S: u64 = 16;
const BURST_BYTES: u64 = 32_000_000;

/// One leaky bucket per [`Share`]. All times are monotonic.
#[derive(Debug, Default)]
pub struct MemberRates {
    /// When each bucket will have drained completely.
    empty_at: BTreeMap<Share, TimeMs>,
    /// The result of the last scan of the state.
    pub quota: StateQuota,
}

impl MemberRates {
    /// Returns whether the share's bucket has room for another transaction.
    pub fn allows(&self, share: Share, now: TimeMs) -> bool {
        let latest = now.plus_ms(BURST_BYTES / RATE_KB_PER_S);
        self.empty_at
            .get(&share)
            .is_none_or(|empty_at| *empty_at <= latest)
    }

    /// Counts a transaction that has entered the mempool.
    pub fn charge(&mut self, share: Share, bytes: usize, now: TimeMs) {
        self.empty_at.retain(|_, empty_at| *empty_at > now);
        let empty_at = self.empty_at.entry(share).or_insert(now);
        *empty_at = empty_at.plus_ms((bytes as u64).div_ceil(RATE_KB_PER_S));
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::AccountId;

    use super::*;

    const ANA: Share = Share::Member(AccountId([1; 20]));
    const BEN: Share = Share::Member(AccountId([2; 20]));

    /// Sends transactions of 16 kB until one is refused, and returns the number accepted.
    fn flood(rates: &mut MemberRates, share: Share, now_ms: u64) -> u64 {
        let mut accepted = 0;
        while rates.allows(share, TimeMs(now_ms)) {
            rates.charge(share, 16_000, TimeMs(now_ms));
            accepted += 1;
        }
        accepted
    }

    #[test]
    fn flood_gets_one_burst_and_then_the_rate() {
        let mut rates = MemberRates::default();
        assert_eq!(flood(&mut rates, ANA, 0), 2_001);
        assert_eq!(flood(&mut rates, ANA, 60_000), 60);
        assert_eq!(
            flood(&mut rates, BEN, 60_000),
            2_001,
            "other members are not affected"
        );
        assert_eq!(
            flood(&mut rates, ANA, 86_400_000),
            2_001,
            "a pause saves up only one burst"
        );
    }
}
