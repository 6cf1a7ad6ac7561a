//! The sorted indexes of a sector. Each sort key has an index of all agents. Each capability has an
//! index sorted by score.

use super::ranking::{Ranked, Ranking};
use super::{Capabilities, Query, Record, SortKey};
use std::sync::Arc;

/// A capability counts as rare if fewer than one in eight agents have it. Sorting those few agents
/// is then cheaper than scanning a full index.
const RARE_ONE_IN: usize = 8;

/// The rankings of one view.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rankings {
    /// Rankings of all agents, indexed by [`SortKey::index`].
    all_agents: [Ranking; SortKey::COUNT],
    /// Per-capability rankings by score, indexed by capability bit. The list ends at the highest
    /// bit in use.
    holders: Vec<Ranking>,
}

impl Rankings {
    /// Builds all rankings from scratch. `records` must be sorted by agent id.
    pub(super) fn of(records: &[Arc<Record>]) -> Self {
        let ranked = |order: SortKey| {
            (0..).zip(records).map(move |(slot, record)| Ranked {
                key: order.key(record),
                agent: record.agent,
                slot,
            })
        };

        let union = records.iter().fold(Capabilities(0), |union, record| {
            union.union(record.capabilities)
        });
        let is_holder = |bit: u32, slot: u32| {
            records
                .get(slot as usize)
                .is_some_and(|r| has(r.capabilities, bit))
        };
        let bits = u64::BITS.saturating_sub(union.0.leading_zeros());
        let holders = (0..bits)
            .map(|bit| Ranking::of(ranked(SortKey::Score).filter(|r| is_holder(bit, r.slot))));

        Self {
            all_agents: SortKey::ALL.map(|order| Ranking::of(ranked(order))),
            holders: holders.collect(),
        }
    }

    /// Updates the rankings after the records at the `changed` indexes were replaced.
    pub(super) fn update(&mut self, records: &[Arc<Record>], changed: &[usize]) {
        if changed.is_empty() {
            return;
        }

        let mut is_changed = vec![false; records.len()];
        for slot in changed {
            if let Some(flag) = is_changed.get_mut(*slot) {
                *flag = true;
            }
        }
        let updated: Vec<(u32, &Record)> = changed
            .iter()
            .filter_map(|slot| Some((u32::try_from(*slot).ok()?, &**records.get(*slot)?)))
            .collect();
        let ranked = |order: SortKey, slot: u32, record: &Record| Ranked {
            key: order.key(record),
            agent: record.agent,
            slot,
        };

        for (order, ranking) in SortKey::ALL.into_iter().zip(&mut self.all_agents) {
            *ranking = ranking.with(
                &is_changed,
                updated
                    .iter()
                    .map(|(slot, record)| ranked(order, *slot, record))
                    .collect(),
            );
        }

        for (bit, ranking) in (0..).zip(&mut self.holders) {
            let holders = updated
                .iter()
                .filter(|(_, record)| has(record.capabilities, bit));
            let holders: Vec<Ranked> = holders
                .map(|(slot, record)| ranked(SortKey::Score, *slot, record))
                .collect();
            if !holders.is_empty() {
                *ranking = ranking.with(&is_changed, holders);
            }
        }
    }

    /// Returns a superset of the agents that match `query`, best first.
    pub(super) fn candidates(&self, records: &[Arc<Record>], query: &Query) -> Candidates<'_> {
        let wanted = (0..)
            .zip(&self.holders)
            .filter(|(bit, _)| has(query.capabilities, *bit));
        let fewest = wanted
            .map(|(_, holders)| holders)
            .min_by_key(|holders| holders.len());

        if query.order == SortKey::Score {
            let limit = query.max_score.map_or(u64::MAX, u64::from);
            let ranking = fewest.or_else(|| self.all_agents.get(SortKey::Score.index()));
            return Candidates::Ranked(
                ranking
                    .map(|ranking| ranking.up_to(limit))
                    .unwrap_or_default()
                    .iter(),
            );
        }

        // Another order has no index per capability. Sort the holders of a rare capability, or else
        // return all agents.
        match fewest.filter(|fewest| fewest.len() < records.len() / RARE_ONE_IN) {
            Some(few) => {
                let key = |r: &Ranked| {
                    records
                        .get(r.slot as usize)
                        .map_or(u64::MAX, |record| query.order.key(record))
                };
                let mut few: Vec<Ranked> = few
                    .all()
                    .iter()
                    .map(|ranked| Ranked {
                        key: key(ranked),
                        ..*ranked
                    })
                    .collect();
                few.sort_unstable();
                Candidates::Sorted(few.into_iter())
            }
            None => {
                let ranking = self.all_agents.get(query.order.index());
                Candidates::Ranked(ranking.map(Ranking::all).unwrap_or_default().iter())
            }
        }
    }
}

/// Iterator over candidate agents in a query's sort order.
pub(super) enum Candidates<'a> {
    /// Iterates over an existing ranking.
    Ranked(std::slice::Iter<'a, Ranked>),
    /// Iterates over the agents with a rare capability, sorted for this query.
    Sorted(std::vec::IntoIter<Ranked>),
}

impl Iterator for Candidates<'_> {
    type Item = Ranked;

    fn next(&mut self) -> Option<Ranked> {
        match self {
            Self::Ranked(ranked) => ranked.next().copied(),
            Self::Sorted(sorted) => sorted.next(),
        }
    }
}

fn has(capabilities: Capabilities, bit: u32) -> bool {
    capabilities.0.checked_shr(bit).unwrap_or(0) & 1 == 1
}
