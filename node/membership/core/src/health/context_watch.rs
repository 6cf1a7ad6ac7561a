//! Detection of agents whose context hash persistently differs from the expected one.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{AgentId, Hash, NodeId};
use mesh30k_types::time::MeshTimeUs;

use crate::agent_state::AgentState;
use crate::conflict::{ContextPoll, Observation, Suspicion};
use crate::registry::{Record, SectorView};

/// Grace period before an agent with an unexpected context hash is suspected. Hashes differ briefly
/// after a governance vote, because blocks and heartbeats take time to propagate.
pub const CONTEXT_GRACE_US: i64 = 15_000_000;

/// Coordinator state that records when each agent first reported an unexpected context hash.
#[derive(Debug, Default)]
pub struct ContextWatch(BTreeMap<(AgentId, Hash), MeshTimeUs>);

impl ContextPoll {
    /// Counts the agreeing and differing hosts. `expected` is the coordinator's own context hash. A
    /// host agrees if any of its agents reports that hash.
    pub fn of(view: &SectorView, coordinator: NodeId, expected: Hash, now: MeshTimeUs) -> Self {
        let mut votes = BTreeMap::from([(coordinator, true)]);
        for record in online_records(view, now) {
            *votes.entry(record.host).or_default() |= record.context == expected;
        }
        let count = |side| {
            u32::try_from(votes.values().filter(|vote| **vote == side).count()).unwrap_or(u32::MAX)
        };
        Self {
            agreeing: count(true),
            differing: count(false),
        }
    }
}

impl ContextWatch {
    /// Returns the agents whose context hash has differed from `expected` for longer than the grace
    /// period. Returns no agents if most hosts differ, because the coordinator itself is then out
    /// of date.
    pub fn look(
        &mut self,
        view: &SectorView,
        coordinator: NodeId,
        expected: Hash,
        now: MeshTimeUs,
    ) -> Vec<Suspicion> {
        let before = std::mem::take(&mut self.0);
        let mut suspicions = Vec::new();
        let poll = ContextPoll::of(view, coordinator, expected, now);
        if poll.differing > poll.agreeing {
            return suspicions;
        }

        for record in online_records(view, now) {
            if record.context == expected || record.state == AgentState::Quarantined {
                continue;
            }

            let since = before
                .get(&(record.agent, expected))
                .copied()
                .unwrap_or(now);
            self.0.insert((record.agent, expected), since);

            // Measure the grace period up to the host's last heartbeat, not up to now. Otherwise a
            // host that crashed before the hash changed would be accused.
            let last_heartbeat_at = view
                .host(record.host)
                .map_or(since, |host| host.last_heartbeat.wall.min(now));
            if last_heartbeat_at.since_us(since) >= CONTEXT_GRACE_US {
                suspicions.push(Suspicion::new(
                    record.agent,
                    Observation::Context {
                        expected,
                        found: record.context,
                    },
                ));
            }
        }
        suspicions
    }
}

fn online_records(view: &SectorView, now: MeshTimeUs) -> impl Iterator<Item = &Record> {
    view.iter()
        .map(|record| &**record)
        .filter(move |record| view.state(record, now) != AgentState::Offline)
}
