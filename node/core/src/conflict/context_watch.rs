//! Finds agents whose context stays another than the one on record.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentId, Hash, NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Observation, Suspicion};
use crate::registry::{AgentState, Record, SectorView};
use crate::time::MeshTimeUs;

/// So long a context may differ: a vote changes it, and neither blocks nor heartbeats come everywhere at once.
pub const CONTEXT_GRACE_US: i64 = 15_000_000;

/// How the living hosts of a sector stand to a context. Each has one voice, however many agents it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ContextPoll {
    pub agreeing: u32,
    pub differing: u32,
}

/// A coordinator's memory of who differs, from which context, since when.
#[derive(Debug, Default)]
pub struct ContextWatch(BTreeMap<(AgentId, Hash), MeshTimeUs>);

impl ContextPoll {
    /// A host agrees if any of its agents has `expected`, which is the context of `coordinator`.
    #[must_use]
    pub fn of(view: &SectorView, coordinator: NodeId, expected: Hash, now: MeshTimeUs) -> Self {
        let mut voices = BTreeMap::from([(coordinator, true)]);
        for record in present(view, now) {
            *voices.entry(record.host).or_default() |= record.context == expected;
        }
        let count = |side| u32::try_from(voices.values().filter(|voice| **voice == side).count()).unwrap_or(u32::MAX);
        Self { agreeing: count(true), differing: count(false) }
    }

    #[must_use]
    pub const fn is_won(self) -> bool {
        self.agreeing > self.differing
    }
}

impl ContextWatch {
    /// Who has differed from `expected` for too long. Nobody, if most hosts do: then it is the coordinator that is behind.
    pub fn look(&mut self, view: &SectorView, coordinator: NodeId, expected: Hash, now: MeshTimeUs) -> Vec<Suspicion> {
        let (before, mut suspicions) = (std::mem::take(&mut self.0), Vec::new());
        let poll = ContextPoll::of(view, coordinator, expected, now);
        if poll.differing > poll.agreeing {
            return suspicions;
        }
        let differs = |record: &&Record| record.context != expected && record.state != AgentState::Quarantined;
        for record in present(view, now).filter(differs) {
            let since = before.get(&(record.agent, expected)).copied().unwrap_or(now);
            self.0.insert((record.agent, expected), since);
            // By its heartbeats, not by the clock: a host that died before a vote contradicts nobody.
            let heard = view.host(record.host).map_or(since, |host| host.last_heartbeat.wall.min(now));
            if heard.since_us(since) >= CONTEXT_GRACE_US {
                suspicions.push(Suspicion::new(record.agent, Observation::Context { expected, found: record.context }));
            }
        }
        suspicions
    }
}

fn present(view: &SectorView, now: MeshTimeUs) -> impl Iterator<Item = &Record> {
    view.iter().map(|record| &**record).filter(move |record| view.state(record, now) != AgentState::Offline)
}
