//! Passive health checking: the agents that have just failed this node's work.
//!
//! A node has one record, which all its tasks and model calls write and read. A host's sandbox is
//! not recorded, because a job that fails there says little about other jobs.

use hashlink::LruCache;
use mesh30k_ledger::types::{AgentId, TimeMs};

/// An agent that has failed is a last resort for this long.
const PENALTY_MS: u64 = 10_000;
/// Maximum number of agents in the record. The oldest failure is forgotten first.
const AGENTS_MAX: usize = 4_096;

/// The time of each agent's latest failure, on a monotonic clock.
#[derive(Debug)]
pub struct RecentFailures(LruCache<AgentId, TimeMs>);

impl Default for RecentFailures {
    fn default() -> Self {
        Self(LruCache::new(AGENTS_MAX))
    }
}

impl RecentFailures {
    /// Makes the agent a last resort for ten seconds, or until it delivers a result.
    pub fn on_failure(&mut self, agent: AgentId, now: TimeMs) {
        self.0.insert(agent, now);
    }

    /// Records that the agent has delivered a result.
    pub fn on_result(&mut self, agent: AgentId) {
        self.0.remove(&agent);
    }

    /// Returns whether the agent should get work only if no other can take it.
    pub fn is_last_resort(&self, agent: AgentId, now: TimeMs) -> bool {
        self.0
            .peek(&agent)
            .is_some_and(|failed| now.since_ms(*failed) < PENALTY_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn penalty_ends_with_time_or_with_a_result() {
        let agents = [AgentId(1), AgentId(2), AgentId(3)];
        let mut failures = RecentFailures::default();
        failures.on_failure(agents[0], TimeMs(0));
        failures.on_failure(agents[1], TimeMs(0));
        failures.on_result(agents[1]);
        let avoided = |ms| agents.map(|agent| failures.is_last_resort(agent, TimeMs(ms)));
        assert_eq!(avoided(PENALTY_MS - 1), [true, false, false]);
        assert_eq!(avoided(PENALTY_MS), [false; 3]);
    }
}
