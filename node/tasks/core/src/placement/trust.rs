//! Sampled verification: how often a requester runs a host's parts again before it pays.
//!
//! The schedule follows BOINC's adaptive replication. A new host is always checked, and less often
//! as its results keep matching. In addition, a part is checked often enough that lying about parts
//! of its price does not pay on average.
//!
//! Only an [operator's host](HostOwner::Operator) is sampled from its first part.

use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::types::{AccountId, TimeMs, Uftns};
use serde::{Deserialize, Serialize};

use crate::spec::Verify;

/// The most fuel that validators spend on checking a receipt: about ten seconds of one core.
pub const PROOF_FUEL_MAX: u64 = 50_000_000_000;
/// A probability of 1, in parts per million.
pub const CERTAIN_PPM: u64 = 1_000_000;
/// Number of matching results after which sampling starts.
const PROBATION_PARTS: u64 = 10;
/// The lowest probability of a check. A host that starts lying is caught after 16 parts on average.
const FLOOR_PPM: u64 = CERTAIN_PPM / 16;
/// The lowest probability for a part that is too large for validators to check.
const UNPROVABLE_FLOOR_PPM: u64 = CERTAIN_PPM / 4;
/// How long a requester avoids a host that it caught lying.
const BAN_MS: u64 = 24 * 3_600 * 1_000;

/// Who runs a host, as far as the ledger proves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostOwner {
    /// The host's account is that of an operator key. A requester relies on each operator anyway,
    /// because each can publish the programs that run by their bare name.
    Operator,
    /// Anyone else. Balances, bonds and past payments prove nothing, because a faucet and paying
    /// oneself create them. Neither does a validator's seat: some validators may be malicious.
    Stranger,
}

impl HostOwner {
    /// Returns the owner of the host that `account` has registered.
    pub fn of(account: AccountId, operators: &Operators) -> Self {
        let mut keys = operators.keys.iter();
        if keys.any(|key| KeyPolicy::single(*key).account() == account) {
            Self::Operator
        } else {
            Self::Stranger
        }
    }
}

/// One requester's experience with one host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trust {
    /// Number of parts that matched since the last lie.
    pub matches: u64,
    /// Total price of those parts.
    pub matched: Uftns,
    /// When the host was last caught lying.
    pub lied: Option<TimeMs>,
}

impl Trust {
    /// Returns the probability of running a part again, in ppm. `price` and `fuel` come from the
    /// receipt, and `bond` is what the host loses if the receipt is proven false.
    pub fn check_ppm(
        &self,
        verify: Verify,
        owner: HostOwner,
        price: Uftns,
        fuel: u64,
        bond: Uftns,
    ) -> u64 {
        match verify {
            Verify::Never => return 0,
            // The remaining checks find a faulty or hijacked machine.
            Verify::Sampled if self.is_vouched_for(owner) => return FLOOR_PPM,
            Verify::Sampled if self.has_passed_probation() => {}
            Verify::Sampled | Verify::Always => return CERTAIN_PPM,
        }

        let is_provable = fuel <= PROOF_FUEL_MAX;
        // A liar gains price / probability on average before it is caught. Keep that below half of
        // its stake. The stake is the trust that it has earned, so cheap honest parts do not cover
        // for one expensive lie. A bond may come from a faucet, so it never raises the stake.
        let earned = self.matched.0 / 2;
        let stake = if is_provable && !bond.is_zero() {
            earned.min(bond.0)
        } else {
            earned
        };

        let by_price = price.0.saturating_mul(2 * CERTAIN_PPM).checked_div(stake);
        let by_price = by_price.unwrap_or(if price.is_zero() { 0 } else { CERTAIN_PPM });
        let by_history = CERTAIN_PPM.checked_div(self.matches).unwrap_or(CERTAIN_PPM);
        let floor = if is_provable {
            FLOOR_PPM
        } else {
            UNPROVABLE_FLOOR_PPM
        };
        by_price.max(by_history).clamp(floor, CERTAIN_PPM)
    }

    /// Returns whether the host needs no probation: it is an operator's, and has never been caught
    /// lying.
    pub fn is_vouched_for(&self, owner: HostOwner) -> bool {
        owner == HostOwner::Operator && self.lied.is_none()
    }

    /// Returns whether enough results have matched for sampling to start.
    pub const fn has_passed_probation(&self) -> bool {
        self.matches >= PROBATION_PARTS
    }

    /// Records a part whose output and fuel matched.
    pub const fn on_match(&mut self, price: Uftns) {
        self.matches = self.matches.saturating_add(1);
        self.matched = Uftns(self.matched.0.saturating_add(price.0));
    }

    /// Records a lie. The host starts again as a new host once its ban ends.
    pub fn on_lie(&mut self, now: TimeMs) {
        *self = Self {
            lied: Some(now),
            ..Self::default()
        };
    }

    /// Returns whether the host gets no work at `now`.
    pub fn is_banned(&self, now: TimeMs) -> bool {
        self.lied.is_some_and(|at| now.since_ms(at) < BAN_MS)
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::Hash;
    use mesh30k_types::test_support::key;
    use proptest::prelude::*;

    use super::HostOwner::{Operator, Stranger};
    use super::*;

    const PRICE: Uftns = Uftns(1_000);

    /// Returns a reproducible draw below one million.
    fn draw(trial: u64, part: u64) -> u64 {
        let hash = Hash::derive("test draw", &[&trial.to_le_bytes(), &part.to_le_bytes()]);
        u64::from_le_bytes(hash.0[..8].try_into().unwrap()) % CERTAIN_PPM
    }

    /// Simulates 2,000 hosts that are honest for 500 parts and then lie at `price`. Returns the
    /// mean number of lies that were paid.
    fn mean_paid_lies(price: Uftns, bond: Uftns) -> f64 {
        let paid = (0..2_000).map(|trial| {
            let mut trust = Trust::default();
            for part in 0..500 {
                if draw(trial, part) < trust.check_ppm(Verify::Sampled, Stranger, PRICE, 0, bond) {
                    trust.on_match(PRICE);
                }
            }
            (500..)
                .take_while(|part| {
                    draw(trial, *part) >= trust.check_ppm(Verify::Sampled, Stranger, price, 0, bond)
                })
                .count()
        });
        paid.sum::<usize>() as f64 / 2_000.0
    }

    #[test]
    fn host_that_turns_liar_is_caught_within_20_parts_on_average() {
        for bond in [Uftns::ZERO, Uftns::ftns(100)] {
            let paid = mean_paid_lies(PRICE, bond);
            assert!(
                (5.0..19.0).contains(&paid),
                "{paid} lies were paid with a bond of {bond}"
            );
        }
    }

    #[test]
    fn bonded_liar_loses_more_than_it_gains() {
        let bond = Uftns::ftns(1);
        for price in [PRICE, Uftns(30_000), Uftns(300_000), Uftns::ftns(3)] {
            assert!(
                mean_paid_lies(price, bond) * (price.0 as f64) < bond.0 as f64,
                "{price}"
            );
        }
    }

    #[test]
    fn cheap_honest_parts_do_not_cover_an_expensive_lie() {
        for bond in [Uftns::ZERO, Uftns::ftns(100)] {
            assert!(mean_paid_lies(Uftns::ftns(1), bond) < f64::EPSILON);
        }
    }

    #[test]
    fn free_parts_are_sampled_too() {
        let trust = Trust {
            matches: 100,
            ..Trust::default()
        };
        assert_eq!(
            trust.check_ppm(Verify::Sampled, Stranger, Uftns::ZERO, 0, Uftns::ZERO),
            FLOOR_PPM
        );
    }

    #[test]
    fn only_the_account_of_an_operator_key_is_an_operators() {
        let account = |number| KeyPolicy::single(key(number).public()).account();
        let operators = Operators {
            threshold: 2,
            keys: vec![key(1).public(), key(2).public()],
        };
        assert_eq!(HostOwner::of(account(2), &operators), Operator);
        for sybil in 3..103 {
            assert_eq!(HostOwner::of(account(sybil), &operators), Stranger);
        }

        // Anyone can create an account that lists an operator's key beside their own.
        let shared = KeyPolicy::new(1, vec![key(1).public(), key(3).public()]);
        assert_eq!(HostOwner::of(shared.account(), &operators), Stranger);
    }

    proptest! {
        #[test]
        fn bond_never_lowers_the_share_of_checks(matches in 0..100_u64, price in 0..10_000_u64, bond: u64) {
            let trust = Trust { matches, matched: Uftns(matches * PRICE.0), lied: None };
            let check_ppm = |bond| trust.check_ppm(Verify::Sampled, Stranger, Uftns(price), 0, bond);
            prop_assert!(check_ppm(Uftns(bond)) >= check_ppm(Uftns::ZERO));
        }

        #[test]
        fn operators_host_is_sampled_from_its_first_part_until_it_lies(price: u64, fuel: u64) {
            let check_ppm = |trust: Trust, verify| trust.check_ppm(verify, Operator, Uftns(price), fuel, Uftns::ZERO);
            let mut trust = Trust::default();
            prop_assert_eq!(check_ppm(trust, Verify::Sampled), FLOOR_PPM);
            prop_assert_eq!(check_ppm(trust, Verify::Always), CERTAIN_PPM);
            trust.on_lie(TimeMs(5));
            prop_assert_eq!(check_ppm(trust, Verify::Sampled), CERTAIN_PPM);
        }

        #[test]
        fn new_or_caught_host_is_always_checked(matches in 0..100_u64, price: u64, fuel: u64, bond: u64) {
            let check_ppm = |trust: Trust| trust.check_ppm(Verify::Sampled, Stranger, Uftns(price), fuel, Uftns(bond));
            let mut trust = Trust::default();
            prop_assert_eq!(check_ppm(trust), CERTAIN_PPM);
            (0..matches).for_each(|_| trust.on_match(PRICE));
            prop_assert_eq!(trust.check_ppm(Verify::Always, Stranger, Uftns(price), fuel, Uftns(bond)), CERTAIN_PPM);
            trust.on_lie(TimeMs(5));
            prop_assert_eq!(check_ppm(trust), CERTAIN_PPM);
            prop_assert!(trust.is_banned(TimeMs(6)) && !trust.is_banned(TimeMs(5 + BAN_MS)));
        }
    }
}
