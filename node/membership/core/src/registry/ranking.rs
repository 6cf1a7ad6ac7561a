//! A sorted index of agents, updated incrementally as reports arrive.

use mesh30k_ledger::types::AgentId;

/// An entry in a ranking.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ranked {
    pub(super) key: u64,
    /// Breaks ties, within and across sectors.
    pub(super) agent: AgentId,
    pub(super) slot: u32,
}

/// Agents sorted by (key, agent).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Ranking(Vec<Ranked>);

impl Ranking {
    /// Builds a ranking from scratch.
    pub(super) fn of(ranked: impl Iterator<Item = Ranked>) -> Self {
        let mut ranked: Vec<Ranked> = ranked.collect();
        ranked.sort_unstable();
        Self(ranked)
    }

    /// Returns a copy with new keys for the agents in `changed`. `is_changed` flags the same agents
    /// by record index. The changes are merged in linear time, which avoids a full sort.
    pub(super) fn with(&self, is_changed: &[bool], mut changed: Vec<Ranked>) -> Self {
        changed.sort_unstable();
        let mut changed = changed.into_iter().peekable();
        let mut merged = Vec::with_capacity(self.0.len());

        for ranked in &self.0 {
            if is_changed.get(ranked.slot as usize) == Some(&true) {
                continue;
            }
            while let Some(before) = changed.next_if(|new| new < ranked) {
                merged.push(before);
            }
            merged.push(*ranked);
        }
        merged.extend(changed);
        Self(merged)
    }

    /// Returns all entries in ascending order.
    pub(super) fn all(&self) -> &[Ranked] {
        &self.0
    }

    pub(super) const fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the entries with a key of at most `max`, in ascending order.
    pub(super) fn up_to(&self, max: u64) -> &[Ranked] {
        let end = self.0.partition_point(|ranked| ranked.key <= max);
        self.0.get(..end).unwrap_or_default()
    }
}
