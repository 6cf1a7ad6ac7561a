//! Registry queries: filter agents and return the top N.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentClass, AgentId, ClusterId, Region, SectorId};
use mesh30k_types::time::MeshTimeUs;

use super::ranking::Ranked;
use super::rankings::Candidates;
use super::{Capabilities, Record, RegistryView, SectorView};
use crate::agent_state::AgentState;

/// The sort key for query results. Ties go to the lower agent id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SortKey {
    /// Lowest score first. A lower score means that the agent is ready sooner.
    #[default]
    Score,
    /// Lowest impedance first. Differs from sorting by score if the results mix people and
    /// machines.
    Impedance,
    /// Lowest price first.
    Price,
    /// Highest reliability first.
    Reliability,
    /// Lowest drift first. A lower drift means that the agent's impedance is more stable.
    Drift,
}

/// A registry query: filters, a result limit and a sort key.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Query {
    /// Capabilities that an agent must have.
    pub capabilities: Capabilities,
    /// Maximum number of results.
    pub n: usize,
    /// Maximum score, inclusive.
    pub max_score: Option<u16>,
    pub class: Option<AgentClass>,
    /// Required region of the agent's host.
    pub region: Option<Region>,
    pub sector: Option<SectorId>,
    pub cluster: Option<ClusterId>,
    /// Required state. If `None`, any state matches.
    pub state: Option<AgentState>,
    /// If set, only agents with an energy source other than the grid match.
    pub green: bool,
    /// The sort key.
    pub order: SortKey,
}

impl Default for Query {
    /// Returns a query for the ten active agents with the lowest scores.
    fn default() -> Self {
        Self {
            capabilities: Capabilities(0),
            n: 10,
            max_score: None,
            class: None,
            region: None,
            sector: None,
            cluster: None,
            state: Some(AgentState::Active),
            green: false,
            order: SortKey::Score,
        }
    }
}

/// Iterator over one sector's agents that match a query, best first.
struct Matches<'a> {
    view: &'a SectorView,
    query: &'a Query,
    now: MeshTimeUs,
    candidates: Candidates<'a>,
}

impl<'a> Matches<'a> {
    fn new(view: &'a SectorView, query: &'a Query, now: MeshTimeUs) -> Self {
        Self {
            view,
            query,
            now,
            candidates: view.rankings.candidates(&view.records, query),
        }
    }
}

impl<'a> Iterator for Matches<'a> {
    type Item = (Ranked, &'a Arc<Record>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let ranked = self.candidates.next()?;
            let slot = ranked.slot as usize;
            let row = self.view.rows.get(slot)?;
            let is_wanted = row.fits(self.query)
                && self
                    .query
                    .state
                    .is_none_or(|state| state == self.view.row_state(row, self.now));
            if is_wanted {
                return self.view.records.get(slot).map(|record| (ranked, record));
            }
        }
    }
}

impl RegistryView {
    /// Returns the agents that match `query`, best first.
    pub fn find(&self, query: &Query, now: MeshTimeUs) -> Vec<Arc<Record>> {
        self.find_where(query, now, |_| true)
    }

    /// Returns the agents that match `query` and pass `accept`, best first.
    pub fn find_where(
        &self,
        query: &Query,
        now: MeshTimeUs,
        accept: impl Fn(&Record) -> bool,
    ) -> Vec<Arc<Record>> {
        let sectors = self.sectors().filter(|view| {
            query.sector.is_none_or(|sector| sector == view.sector)
                && query
                    .cluster
                    .is_none_or(|cluster| cluster.sector == view.sector)
                && view.membership.union().contains(query.capabilities)
        });
        let matches =
            sectors.map(|view| Matches::new(view, query, now).filter(|(_, record)| accept(record)));
        merge_sorted(matches, query.n)
    }
}

/// Returns the first `n` items of a k-way merge. Each sequence must be sorted by (key, agent).
fn merge_sorted<'a>(
    sequences: impl Iterator<Item = impl Iterator<Item = (Ranked, &'a Arc<Record>)>>,
    n: usize,
) -> Vec<Arc<Record>> {
    let mut rest: Vec<_> = sequences.collect();
    let head = |at: usize, (ranked, record): (Ranked, &'a Arc<Record>)| {
        Reverse(Head {
            key: (ranked.key, ranked.agent),
            at,
            record,
        })
    };

    let mut heads = BinaryHeap::with_capacity(rest.len());
    for (at, sequence) in rest.iter_mut().enumerate() {
        heads.extend(sequence.next().map(|next| head(at, next)));
    }

    let mut merged = Vec::with_capacity(n.min(64));
    while merged.len() < n
        && let Some(mut best) = heads.peek_mut()
    {
        let Reverse(Head { at, record, .. }) = *best;
        merged.push(Arc::clone(record));
        match rest.get_mut(at).and_then(Iterator::next) {
            Some(next) => *best = head(at, next),
            None => drop(PeekMut::pop(best)),
        }
    }
    merged
}

#[derive(Clone, Copy)]
struct Head<'a> {
    key: (u64, AgentId),
    at: usize,
    record: &'a Arc<Record>,
}

impl PartialEq for Head<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl Eq for Head<'_> {}

impl PartialOrd for Head<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Head<'_> {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.key.cmp(&other.key)
    }
}
