//! Search in a large mesh: which sectors to ask for agents, and which hosts a sector returns.
//!
//! Both choices use rendezvous hashing with the requester's node id. Different requesters spread
//! over the mesh, and each one returns to the same hosts, which already have its modules and
//! connections.

use std::collections::BTreeSet;
use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{NodeId, SectorId};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::time::MeshTimeUs;

use super::{Query, Record, RegistryView, SectorSummary, SectorView};
use crate::agent_state::AgentState;

/// With at most this many sectors, a search does not rely on summaries.
pub const FEW_SECTORS: usize = 4;

/// The agents that a requester is looking for.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Search {
    /// The filters and the sort key. The result limit is ignored.
    pub query: Query,
    /// Required agent name.
    pub name: Option<AgentName>,
    /// The nodes whose agents match. If `None`, all nodes match.
    pub hosts: Option<BTreeSet<NodeId>>,
}

impl Search {
    /// Returns the matching agents in `registry`, best first.
    pub fn matches(&self, registry: &RegistryView, now: MeshTimeUs) -> Vec<Arc<Record>> {
        registry.find_where(
            &Query {
                n: usize::MAX,
                ..self.query.clone()
            },
            now,
            |record| {
                (self.name.is_none() || self.name == record.name)
                    && self
                        .hosts
                        .as_ref()
                        .is_none_or(|hosts| hosts.contains(&record.host))
            },
        )
    }

    /// Returns the hosts in `view` that have a matching agent and a current heartbeat. They need
    /// not be checked with another voter.
    ///
    /// A voter can replay an old heartbeat, so an offline match counts only in a search for offline
    /// agents.
    pub fn confirmed_hosts(&self, view: &Arc<SectorView>, now: MeshTimeUs) -> BTreeSet<NodeId> {
        let wants_offline = self.query.state == Some(AgentState::Offline);
        let matches = self.matches(&RegistryView::new().with_sector(Arc::clone(view)), now);
        let hosts = matches.iter().map(|record| record.host);
        hosts
            .filter(|host| wants_offline || view.host(*host).is_some_and(|it| it.is_live(now)))
            .collect()
    }

    /// Returns up to `limit` sectors that may have a matching agent, in the order in which
    /// `requester` should ask them.
    ///
    /// A sector is excluded only if its summary shows no match. Sectors with active agents come
    /// first: `own`, and then the others in a pseudo-random order weighted by their number of
    /// active agents. A lower limit gives a prefix of the same order.
    pub fn choose_sectors<'a>(
        &self,
        sectors: impl IntoIterator<Item = (SectorId, Option<&'a SectorSummary>)>,
        (requester, own): (NodeId, Option<SectorId>),
        limit: usize,
    ) -> Vec<SectorId> {
        let rank = |(sector, summary): (SectorId, Option<&SectorSummary>)| {
            if summary.is_some_and(|summary| !self.may_match(summary)) {
                return None;
            }

            let clusters = summary
                .into_iter()
                .flat_map(|summary| summary.clusters.values());
            let active = clusters
                .map(|cluster| u64::from(cluster.active))
                .fold(0, u64::saturating_add);
            let draw = draw(requester, sector.0.into());
            Some((
                active == 0,
                Some(sector) != own,
                draw.checked_div(active).unwrap_or(draw),
                sector,
            ))
        };

        let mut ranked: Vec<_> = sectors.into_iter().filter_map(rank).collect();
        ranked.sort_unstable();
        ranked
            .into_iter()
            .take(limit)
            .map(|(.., sector)| sector)
            .collect()
    }

    /// Returns up to `limit` hosts with a matching agent. Hosts with an active agent come first,
    /// and among them those that do not report a full queue.
    ///
    /// Within each group, the order is pseudo-random for each `requester`. It ignores speed,
    /// because hosts report their own speed and Sybil hosts could claim to be the fastest.
    pub fn choose_hosts(
        &self,
        registry: &RegistryView,
        requester: NodeId,
        limit: usize,
        now: MeshTimeUs,
    ) -> Vec<NodeId> {
        let is_inactive =
            |record: &Record| registry.state(record.agent, now) != Some(AgentState::Active);
        let matches = self.matches(registry, now);
        let mut hosts: Vec<_> = matches
            .iter()
            .map(|record| {
                let rank = (is_inactive(record), record.impedance.load.is_full());
                (rank, record.host)
            })
            .collect();

        hosts.sort_by_key(|(rank, host)| (*rank, draw(requester, host.0)));
        let mut seen = BTreeSet::new();
        hosts.retain(|(_, host)| seen.insert(*host));
        hosts
            .into_iter()
            .take(limit)
            .map(|(_, host)| host)
            .collect()
    }

    /// Returns whether the summarised sector may have a match. A name is matched even if its agent
    /// is offline, so that the requester can report the agent as offline.
    fn may_match(&self, summary: &SectorSummary) -> bool {
        match self.name {
            Some(name) => summary.names.may_contain(name),
            None if matches!(self.query.state, Some(AgentState::Offline)) => true,
            None => summary.capabilities().contains(self.query.capabilities),
        }
    }
}

/// Returns the place of a host or sector in the requester's own pseudo-random order, using the
/// SplitMix64 finaliser.
pub const fn draw(requester: NodeId, item: u64) -> u64 {
    let mixed = requester
        .0
        .wrapping_add(1)
        .wrapping_mul(0x9e37_79b9_7f4a_7c15)
        .wrapping_add(item);
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use mesh30k_ledger::types::AgentClass;
    use proptest::prelude::*;

    use super::*;
    use crate::fencing::FencingToken;
    use crate::heartbeat::{BatchKind, VerifiedBatch};
    use crate::registry::{Breadth, Capabilities, Registry, Summary};
    use crate::test_support::{batch, context, key, registration, report};

    fn name(number: u32) -> AgentName {
        format!("agent-{number}").parse().unwrap()
    }

    fn summary(names: &[u32], capabilities: u64, active: u32) -> SectorSummary {
        let cluster = Summary {
            active,
            capabilities: Capabilities(capabilities),
            ..Summary::default()
        };
        let names = names.iter().copied().map(name).collect();
        SectorSummary {
            clusters: [(0, cluster)].into(),
            names,
            ..SectorSummary::default()
        }
    }

    fn choose(
        search: &Search,
        summaries: &[Option<SectorSummary>],
        requester: u64,
        breadth: Breadth,
    ) -> Vec<SectorId> {
        let sectors = (0..)
            .map(SectorId)
            .zip(summaries.iter().map(Option::as_ref));
        search.choose_sectors(
            sectors,
            (NodeId(requester), None),
            breadth.sectors_max() as usize,
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn sector_choice_is_bounded_and_widens_to_every_match(
            sectors in prop::sample::select(vec![100_usize, 1_000]).prop_flat_map(|count| {
                let sector = (prop::collection::vec(0..200_u32, 0..4), 0..8_u64, 0..300_u32);
                prop::collection::vec(prop::option::weighted(0.95, sector), count)
            }),
            wanted in prop::option::of(0..200_u32),
            needed in 0..8_u64,
            requester in any::<u64>(),
        ) {
            let summaries: Vec<_> = sectors.iter().map(|it| it.as_ref().map(|it| summary(&it.0, it.1, it.2))).collect();
            let query = Query { capabilities: Capabilities(needed), ..Query::default() };
            let search = Search { query, name: wanted.map(name), hosts: None };
            let fits = |(names, has, _): &(Vec<u32>, u64, u32)| match wanted {
                Some(wanted) => names.contains(&wanted),
                None => has & needed == needed,
            };
            let expected = (0..).zip(&sectors).filter(|(_, it)| it.as_ref().is_none_or(fits));
            let expected: BTreeSet<_> = expected.map(|(sector, _)| SectorId(sector)).collect();
            let all = choose(&search, &summaries, requester, Breadth::Exhaustive);
            prop_assert_eq!(all.iter().copied().collect::<BTreeSet<_>>(), expected);
            for (breadth, most) in [(Breadth::Narrow, 3), (Breadth::Medium, 12), (Breadth::Wide, 48)] {
                prop_assert_eq!(choose(&search, &summaries, requester, breadth), all[..all.len().min(most)].to_vec());
            }
        }
    }

    #[test]
    fn requesters_spread_over_all_sectors() {
        let summaries = vec![Some(summary(&[], 0, 300)); 100];
        let mut asked = BTreeMap::new();
        for requester in 0..3_000 {
            for sector in choose(&Search::default(), &summaries, requester, Breadth::Narrow) {
                *asked.entry(sector).or_insert(0) += 1;
            }
        }
        assert!(
            asked.len() == 100 && asked.values().all(|count| (45..180).contains(count)),
            "{asked:?}"
        );
    }

    /// Returns a voter's answer with the given hosts, each with the second at which it sent its
    /// heartbeat.
    fn answer(hosts: &[(u64, u32)]) -> Arc<SectorView> {
        let mut registry = Registry::new(SectorId(0));
        registry.set_registrations((0..4).map(|host| registration(host, host, AgentClass::C)));
        let batches = hosts.iter().map(|&(host, second)| {
            let sent = MeshTimeUs(i64::from(second) * 1_000_000);
            let batch = batch(
                host,
                second.into(),
                BatchKind::Full,
                sent,
                vec![report(host, 10_000)],
            );
            VerifiedBatch::trusted(batch.sign(&context(), &key(1))).unwrap()
        });
        assert!(registry.apply(FencingToken::new(1, 1), batches).is_empty());
        Arc::clone(registry.view())
    }

    #[test]
    fn one_voter_cannot_hide_hosts_by_replay_or_omission() {
        let search = Search {
            query: Query {
                state: None,
                ..Query::default()
            },
            ..Search::default()
        };
        let confirmed = |view: &Arc<SectorView>| {
            Vec::from_iter(search.confirmed_hosts(view, MeshTimeUs(100_000_000)))
        };
        assert!(
            confirmed(&answer(&[(1, 10)])).is_empty(),
            "a replayed heartbeat does not end the search"
        );
        let liar = answer(&[(1, 10), (3, 99)]);
        let honest = answer(&[(1, 99), (2, 99)]);
        for union in [liar.union(&honest), honest.union(&liar)] {
            assert_eq!(confirmed(&Arc::new(union)), [1, 2, 3].map(NodeId));
        }
    }

    #[test]
    fn saturated_filter_misses_no_name() {
        let names = summary(&Vec::from_iter(0..3_000), 0, 0).names;
        assert!((0..3_000).all(|number| names.may_contain(name(number))));
    }

    #[test]
    fn reported_speed_wins_no_place_in_a_sector_answer() {
        let mut registry = Registry::new(SectorId(0));
        let now = MeshTimeUs(1_000_000_000);
        registry.set_registrations((0..40).map(|host| registration(host, host, AgentClass::C)));
        let batches = (0..40).map(|host| {
            let batch = batch(
                host,
                1,
                BatchKind::Full,
                now,
                vec![report(host, 10_000 * (host + 1))],
            );
            VerifiedBatch::trusted(batch.sign(&context(), &key(1))).unwrap()
        });
        assert!(registry.apply(FencingToken::new(1, 1), batches).is_empty());
        let view = RegistryView::new().with_sector(Arc::clone(registry.view()));
        let mut places = [0; 40];
        for requester in 0..200 {
            for host in Search::default().choose_hosts(&view, NodeId(requester), 8, now) {
                places[host.0 as usize] += 1;
            }
        }
        assert!(
            places.iter().all(|count| (15..80).contains(count)),
            "each host expects 40 places: {places:?}"
        );
    }
}
