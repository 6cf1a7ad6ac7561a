//! Limits how many times a requester can have this host execute the same part of a task.
//!
//! An escrow pays for a part once, and not at all if the part fails. In addition, the escrow of a market order accepts
//! any input. Without a limit, a requester could therefore send the same part repeatedly and get free executions. Runs
//! are counted per requester, so one requester cannot exhaust another's allowance.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use mesh30k_ledger::types::Hash;
use mesh30k_p2p::PeerId;

use super::refusal::TaskRefusal;
use super::wire::WorkId;

/// Maximum number of runs per requester and part. An honest requester tries up to four agents, and all of them may be
/// on this host.
const RUNS_MAX: usize = 4;
/// Number of recent runs to keep. The oldest is evicted first. The value is twice the maximum number of runs for the
/// largest escrow.
const REMEMBERED_MAX: usize = 32_768;

/// The most recent runs, each stored as a hash of requester, escrow and part.
#[derive(Debug, Default)]
pub(super) struct Allowance(Mutex<VecDeque<Hash>>);

impl Allowance {
    /// Counts one run against the requester's limit for this part, or returns an error if the limit is reached. A run
    /// counts even if it fails or has a different input.
    pub(super) fn take(&self, asker: PeerId, work: WorkId) -> Result<(), TaskRefusal> {
        let key = key(asker, work);
        let mut runs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if runs.iter().filter(|run| **run == key).count() >= RUNS_MAX {
            return Err(TaskRefusal::Busy(format!(
                "this part has already run {RUNS_MAX} times without payment; open another escrow"
            )));
        }
        runs.truncate(REMEMBERED_MAX - 1);
        runs.push_front(key);
        Ok(())
    }

    /// Undoes `take` for a run that never started.
    pub(super) fn refund(&self, asker: PeerId, work: WorkId) {
        let key = key(asker, work);
        let mut runs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(at) = runs.iter().position(|run| *run == key) {
            runs.remove(at);
        }
    }
}

fn key(asker: PeerId, work: WorkId) -> Hash {
    Hash::derive("mesh30k task run v1", &[work.escrow.as_bytes(), &work.part.to_le_bytes(), &asker.to_bytes()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_limited_per_requester_regardless_of_input() {
        let [stranger, opener] =
            [1, 2].map(|seed| mesh30k_p2p::keypair_from_seed([seed; 32]).unwrap().public().to_peer_id());
        let work = |part, input| WorkId { escrow: Hash([9; 32]), part, input: Hash([input; 32]) };
        let allowance = Allowance::default();
        assert_eq!((0..20).filter(|input| allowance.take(stranger, work(0, *input)).is_ok()).count(), RUNS_MAX);
        assert!(allowance.take(opener, work(0, 0)).is_ok() && allowance.take(stranger, work(1, 0)).is_ok());
        allowance.refund(stranger, work(0, 0));
        assert_eq!(allowance.take(stranger, work(0, 0)), Ok(()));
    }
}
