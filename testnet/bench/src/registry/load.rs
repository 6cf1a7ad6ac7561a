//! The workload of the registry benchmark.

use std::time::Duration;

use mesh30k_ledger::types::AgentId;

use super::population::{AGENTS, CHANGES_PER_ENTRY, SPECIAL_CAPABILITIES};
use crate::tools::SplitMix64;

/// Number of agents that a query requests.
pub const BEST: usize = 50;
/// Maximum score of the agents that a query returns. A lower score means a faster agent.
pub const MAX_SCORE: u16 = 500;

/// An open-loop workload: each operation starts at its scheduled time, even if earlier ones have
/// not finished.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Duration of the run.
    pub duration: Duration,
    /// Record updates per second.
    pub changes_per_s: u32,
    /// Point reads per second.
    pub reads_per_s: u32,
    /// Queries per second.
    pub queries_per_s: u32,
}

/// A read request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadRequest {
    /// Reads one agent's record.
    Read(AgentId),
    /// Finds the lowest-scoring (fastest) agents with the given capability bit.
    Best(u32),
}

impl Load {
    /// Returns the interval between two sector log entries.
    pub fn entry_gap(&self) -> Duration {
        Duration::from_secs(1) * CHANGES_PER_ENTRY as u32 / self.changes_per_s.max(1)
    }

    /// Returns the total number of log entries.
    pub fn entries(&self) -> usize {
        (self.duration.as_nanos() / self.entry_gap().as_nanos().max(1)) as usize
    }

    /// Returns all read requests in order, each with its offset from the start. The sequence is
    /// deterministic.
    pub fn read_requests(&self) -> impl Iterator<Item = (Duration, ReadRequest)> + use<> {
        let per_s = u64::from((self.reads_per_s + self.queries_per_s).max(1));
        let queries_per_s = u64::from(self.queries_per_s);
        let total = per_s * self.duration.as_secs();
        let mut numbers = SplitMix64::new(77);
        (0..total).map(move |at| {
            let due = Duration::from_nanos(at * 1_000_000_000 / per_s);
            let question = if numbers.below(per_s) < queries_per_s {
                ReadRequest::Best(1 + numbers.below(SPECIAL_CAPABILITIES) as u32)
            } else {
                ReadRequest::Read(AgentId(1 + numbers.below(AGENTS)))
            };
            (due, question)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workload_matches_configured_rates() {
        let duration = Duration::from_secs(2);
        let load = Load {
            duration,
            changes_per_s: 6_000,
            reads_per_s: 5_000,
            queries_per_s: 200,
        };
        assert_eq!(
            (load.entries(), load.entry_gap()),
            (800, Duration::from_micros(2_500))
        );
        let read_requests: Vec<_> = load.read_requests().collect();
        assert_eq!(read_requests.len(), 2 * 5_200);
        let queries = read_requests
            .iter()
            .filter(|(_, question)| matches!(question, ReadRequest::Best(_)))
            .count();
        assert!((300..500).contains(&queries), "{queries}");
        assert!(
            read_requests.is_sorted_by_key(|(due, _)| *due)
                && read_requests.last().is_some_and(|(due, _)| *due < duration)
        );
    }
}
