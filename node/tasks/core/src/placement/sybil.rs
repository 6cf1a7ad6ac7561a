//! Sybil resistance: which hosts a requester surveys, and which price it considers normal.
//!
//! Heartbeats state a host's speed, reliability and prices, and one person can register many hosts.
//! These decisions therefore rest on what a host cannot assert: its bond, its attested location and
//! the requester's own checks.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use mesh30k_ledger::types::{NodeId, Uftns};

use super::trust::Trust;
use crate::spec::Prefer;

/// Maximum number of remote candidates of one task.
pub const CANDIDATES_MAX: usize = 32;
/// Shortlist places that are reserved for hosts with neither a bond nor a track record, so that
/// they can build one.
const NEWCOMER_PLACES: usize = 4;
/// The smallest bond with which a host counts as bonded.
const BOND_MIN: Uftns = Uftns::ftns(10);
/// A larger bond gives no further advantage, so that the richest hosts do not get all the work.
pub const BOND_MAX: Uftns = Uftns::ftns(100);

/// What the ledger and the requester know about a host.
#[derive(Clone, Copy, Debug)]
pub struct Standing {
    pub host: NodeId,
    pub bond: Uftns,
    pub trust: Trust,
    /// The carbon intensity of the host's power in mg of CO2e per kWh, if its location is attested.
    pub attested_mg_per_kwh: Option<u64>,
}

impl Standing {
    /// Returns whether the host is bonded, or has passed this requester's probation.
    pub fn is_established(&self) -> bool {
        self.bond >= BOND_MIN || self.trust.has_passed_probation()
    }
}

/// Returns the indices of up to 32 agents to survey. `ranked` has the host of each agent, best
/// agent first.
///
/// The places go round-robin to known-good hosts, to bonded hosts and, with [`Prefer::Green`], to
/// the cleanest attested hosts. Four places are reserved for newcomers. Other hosts get the places
/// that remain, and further agents of the same hosts come last.
pub fn shortlist(ranked: &[Standing], prefer: Prefer) -> Vec<usize> {
    let mut seen = BTreeSet::new();
    let (mut hosts, further): (Vec<_>, Vec<_>) = ranked
        .iter()
        .enumerate()
        .partition(|(_, it)| seen.insert(it.host));
    hosts.sort_by_key(|(_, it)| Reverse(it.bond.min(BOND_MAX)));

    let group = |is_member: &dyn Fn(&Standing) -> bool| -> Vec<_> {
        hosts.iter().filter(|(_, it)| is_member(it)).collect()
    };
    let mut clean = group(&|it| prefer == Prefer::Green && it.attested_mg_per_kwh.is_some());
    clean.sort_by_key(|(_, it)| it.attested_mg_per_kwh);
    let groups = [
        group(&|it| it.trust.has_passed_probation()),
        group(&|it| it.bond >= BOND_MIN),
        clean,
    ];

    let round_robin = (0..CANDIDATES_MAX).flat_map(|turn| {
        groups
            .iter()
            .filter_map(move |group| group.get(turn).copied())
    });
    let newcomers = group(&|it| !it.is_established())
        .into_iter()
        .take(NEWCOMER_PLACES);

    let mut chosen = BTreeSet::new();
    let order = newcomers
        .chain(round_robin)
        .chain(&hosts)
        .chain(&further)
        .map(|(index, _)| *index);
    order
        .filter(|index| chosen.insert(*index))
        .take(CANDIDATES_MAX)
        .collect()
}

/// Returns the weighted median of the sellers' prices, or `None` if there are none.
///
/// Each seller is an account's `(price, stake)`, where the stake is its bond plus the cost of
/// registering its node. Splitting a stake among many accounts gains nothing, and sellers with less
/// than half of the stake cannot move the median outside the range of the others' prices.
pub fn median_price(mut sellers: Vec<(Uftns, Uftns)>) -> Option<Uftns> {
    sellers.sort_unstable();
    // The sellers count equally where nothing is at stake, as in a private mesh.
    let weight = |stake: &Uftns| u128::from(stake.0.max(1));
    let half = sellers.iter().map(|(_, stake)| weight(stake)).sum::<u128>() / 2;
    let mut sum = 0_u128;
    sellers.iter().find_map(|(price, stake)| {
        sum = sum.saturating_add(weight(stake));
        (sum > half).then_some(*price)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn unknown(host: u64) -> Standing {
        Standing {
            host: NodeId(host),
            bond: Uftns::ZERO,
            trust: Trust::default(),
            attested_mg_per_kwh: None,
        }
    }

    fn hosts(ranked: &[Standing], prefer: Prefer) -> BTreeSet<u64> {
        shortlist(ranked, prefer)
            .into_iter()
            .map(|index| ranked[index].host.0)
            .collect()
    }

    #[test]
    fn green_shortlist_has_the_cleanest_attested_host() {
        let attested = |host| Standing {
            attested_mg_per_kwh: Some(1_000 - host),
            ..unknown(host)
        };
        let ranked: Vec<_> = (0..100)
            .map(unknown)
            .chain((100..200).map(attested))
            .collect();
        assert_eq!(
            hosts(&ranked, Prefer::Green),
            (0..4).chain(172..200).collect()
        );
        assert_eq!(hosts(&ranked, Prefer::Fast), (0..32).collect());
    }

    #[test]
    fn many_agents_of_one_host_do_not_hide_another_host() {
        let ranked = [
            vec![
                Standing {
                    bond: BOND_MAX,
                    ..unknown(1)
                };
                100
            ],
            vec![unknown(2)],
        ]
        .concat();
        assert_eq!(
            (
                shortlist(&ranked, Prefer::Fast).len(),
                hosts(&ranked, Prefer::Fast)
            ),
            (32, [1, 2].into())
        );
    }

    #[test]
    fn newcomer_is_surveyed_among_many_bonded_hosts() {
        let ranked: Vec<_> = (0..100)
            .map(|host| Standing {
                bond: BOND_MAX,
                ..unknown(host)
            })
            .chain([unknown(100)])
            .collect();
        assert!(hosts(&ranked, Prefer::Fast).contains(&100));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn sybil_hosts_with_perfect_figures_displace_no_established_host(
            is_bonded in prop::collection::vec(any::<bool>(), 0..=28),
            sybil_bond in 0..BOND_MIN.0,
        ) {
            let honest = (0..).zip(&is_bonded).map(|(host, is_bonded)| match is_bonded {
                true => Standing { bond: BOND_MIN, ..unknown(host) },
                false => Standing { trust: Trust { matches: 10, ..Trust::default() }, ..unknown(host) },
            });
            let sybils = (100..400).map(|host| Standing { bond: Uftns(sybil_bond), ..unknown(host) });
            let chosen = hosts(&sybils.chain(honest).collect::<Vec<_>>(), Prefer::Fast);
            prop_assert_eq!(chosen.len(), 32);
            prop_assert!((0..is_bonded.len() as u64).all(|host| chosen.contains(&host)));
        }

        #[test]
        fn sybil_agents_with_less_stake_keep_the_median_among_honest_prices(
            honest in prop::collection::vec(1_000..2_000_u64, 1..5),
            sybil_price in prop::sample::select(vec![0, u64::MAX]),
        ) {
            let mut sellers: Vec<_> = honest.iter().map(|price| (Uftns(*price), Uftns::ftns(101))).collect();
            sellers.extend(vec![(Uftns(sybil_price), Uftns::ftns(1)); 100 * honest.len()]);
            prop_assert!(honest.contains(&median_price(sellers).unwrap().0));
        }
    }
}
