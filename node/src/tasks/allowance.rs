//! How often another node may have a module run for one part.
//!
//! An escrow pays a part once, and one that fails not at all; those of orders name no input.
//! Runs are counted by who asks, so that nobody can use up somebody else's.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use mesh30k_ledger::types::Hash;
use mesh30k_p2p::PeerId;

use super::refusal::TaskRefusal;
use super::wire::WorkId;

/// An honest requester tries four agents, which may all live here.
const RUNS_MAX: usize = 4;
/// Runs that are remembered, the oldest forgotten first: twice what the largest escrow allows.
const REMEMBERED_MAX: usize = 32_768;

/// The last runs, each as a hash of asker, escrow and part.
#[derive(Debug, Default)]
pub(super) struct Allowance(Mutex<VecDeque<Hash>>);

impl Allowance {
    /// Counts a run, whatever its input and its end.
    pub(super) fn take(&self, asker: PeerId, work: WorkId) -> Result<(), TaskRefusal> {
        let key = key(asker, work);
        let mut runs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if runs.iter().filter(|run| **run == key).count() >= RUNS_MAX {
            return Err(TaskRefusal::Busy(format!("it ran this part {RUNS_MAX} times unpaid; open another escrow")));
        }
        runs.truncate(REMEMBERED_MAX - 1);
        runs.push_front(key);
        Ok(())
    }

    /// The run never began.
    pub(super) fn give_back(&self, asker: PeerId, work: WorkId) {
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
    fn other_inputs_buy_no_more_runs_and_spoil_nobody_elses() {
        let [stranger, opener] =
            [1, 2].map(|seed| mesh30k_p2p::keypair_from_seed([seed; 32]).unwrap().public().to_peer_id());
        let work = |part, input| WorkId { escrow: Hash([9; 32]), part, input: Hash([input; 32]) };
        let allowance = Allowance::default();
        assert_eq!((0..20).filter(|input| allowance.take(stranger, work(0, *input)).is_ok()).count(), RUNS_MAX);
        assert!(allowance.take(opener, work(0, 0)).is_ok() && allowance.take(stranger, work(1, 0)).is_ok());
        allowance.give_back(stranger, work(0, 0));
        assert_eq!(allowance.take(stranger, work(0, 0)), Ok(()));
    }
}
