//! The Raft state machine of a sector: the replicated sector state and the coordinator, driven by
//! the group's log.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use mesh30k_consensus::app::{AppSnapshot, Application, EntryPolicy, LogPosition, RestoreRefused};
use mesh30k_consensus::raft::Offence;
use mesh30k_ledger::types::SectorId;
use mesh30k_membership_core::fencing::{FencingToken, raft_term_of, sector_term};
use mesh30k_membership_core::lead::{SectorCoordinator, SectorEntry, SectorState};
use tokio::sync::Notify;

/// A voter's state for one sector.
pub struct VoterState {
    pub state: SectorState,
    pub coordinator: SectorCoordinator,
    /// A copy of the Raft group's offences, refreshed by the voter loop.
    pub offences: Vec<Offence>,
}

/// Voter state shared between the Raft task, which applies entries, and the voter loop, which acts
/// on them.
#[derive(Clone)]
pub struct SharedVoterState(Arc<Inner>);

struct Inner {
    voter_state: Mutex<VoterState>,
    changed: Notify,
    turn: tokio::sync::Mutex<()>,
}

impl SharedVoterState {
    pub(crate) fn new(sector: SectorId) -> Self {
        let state = SectorState::new(sector);
        let coordinator = SectorCoordinator::new(sector);
        let voter_state = VoterState {
            state,
            coordinator,
            offences: Vec::new(),
        };
        Self(Arc::new(Inner {
            voter_state: Mutex::new(voter_state),
            changed: Notify::new(),
            turn: tokio::sync::Mutex::new(()),
        }))
    }

    /// Locks the state. Panics if the lock is poisoned, because the group must not continue from a
    /// partial update.
    #[expect(clippy::expect_used, reason = "only propagates an earlier panic")]
    pub fn lock(&self) -> MutexGuard<'_, VoterState> {
        self.0
            .voter_state
            .lock()
            .expect("voter state lock should not be poisoned")
    }

    /// Serialises conflict log updates. Hold the guard from reading the log until the commit, so
    /// that concurrent updates cannot both pass the same rate limit check.
    pub async fn turn(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.0.turn.lock().await
    }

    /// Wakes the voter's loop.
    pub(crate) fn wake(&self) {
        self.0.changed.notify_one();
    }

    pub(crate) async fn changed(&self) {
        self.0.changed.notified().await;
    }
}

/// The Raft application of a sector group. It persists nothing itself, because the group stores its
/// snapshots.
pub(crate) struct SectorApp {
    voter_state: SharedVoterState,
    sector: SectorId,
    generation: u32,
}

impl SectorApp {
    pub(crate) const fn new(
        sector: SectorId,
        generation: u32,
        voter_state: SharedVoterState,
    ) -> Self {
        Self {
            voter_state,
            sector,
            generation,
        }
    }

    fn fencing(&self, position: LogPosition) -> FencingToken {
        FencingToken::new(sector_term(self.generation, position.term), position.index)
    }
}

/// A voter's reason for refusing an entry.
#[derive(Debug, thiserror::Error)]
#[error("the sector log entry has a type that this voter does not know; update mesh30k on it")]
struct UnknownEntry;

impl Application for SectorApp {
    /// Refuses an entry that only a later version understands. Skipping it would make this voter's
    /// state diverge from the others'.
    fn entry_policy(&self) -> Option<EntryPolicy> {
        Some(Arc::new(|_, entry| match SectorEntry::decode(entry) {
            Err(error) if error.is_unknown_variant() => Err(UnknownEntry.into()),
            _ => Ok(()),
        }))
    }

    fn apply(&mut self, position: LogPosition, entry: &[u8]) -> Vec<u8> {
        let at = self.fencing(position);
        let mut voter_state = self.voter_state.lock();
        let effects = voter_state.state.apply(at, entry);
        voter_state.coordinator.on_applied(&effects);
        drop(voter_state);
        self.voter_state.wake();
        Vec::new()
    }

    fn skip(&mut self, position: LogPosition) {
        self.voter_state.lock().state.skip(self.fencing(position));
        self.voter_state.wake();
    }

    fn durable_position(&self) -> Option<LogPosition> {
        None
    }

    fn snapshot(&mut self) -> io::Result<AppSnapshot> {
        let voter_state = self.voter_state.lock();
        let applied = voter_state.state.applied();
        let position = LogPosition {
            term: raft_term_of(applied.term),
            index: applied.index,
        };
        // Index 0 holds the initial membership, and no state.
        let position = (position.term > 0 || position.index > 0).then_some(position);
        Ok(AppSnapshot {
            position,
            bytes: voter_state.state.snapshot(),
        })
    }

    fn admits(&self, position: LogPosition, bytes: &[u8]) -> Result<(), RestoreRefused> {
        let refused = |reason| RestoreRefused { position, reason };
        let applied = SectorState::restore(self.sector, bytes)
            .map_err(|error| refused(error.to_string()))?
            .applied();
        // A state from a later position would ignore all entries up to that position.
        if applied == self.fencing(position) {
            Ok(())
        } else {
            Err(refused(format!("its state is at {applied}")))
        }
    }

    fn restore(&mut self, position: LogPosition, bytes: &[u8]) -> Result<(), RestoreRefused> {
        let state = SectorState::restore(self.sector, bytes).map_err(|error| RestoreRefused {
            position,
            reason: error.to_string(),
        })?;
        self.voter_state.lock().state = state;
        self.voter_state.wake();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::{ClusterId, NodeId};
    use mesh30k_membership_core::lead::{LEASE_US, LeaseGrant};
    use mesh30k_types::time::TimeUs;

    use super::*;

    #[test]
    fn restores_own_snapshot_and_rejects_other_sector() {
        let sector = SectorId(4);
        let at = LogPosition { term: 2, index: 9 };
        let cluster = ClusterId { sector, index: 0 };
        let grant = LeaseGrant {
            cluster,
            lead: NodeId(1),
            deputy: None,
            from: TimeUs(0),
            until: TimeUs(LEASE_US),
            after: FencingToken::NONE,
        };
        let mut one = SectorApp::new(sector, 3, SharedVoterState::new(sector));
        one.apply(at, &SectorEntry::Leases(vec![grant]).encode());
        let snapshot = one.snapshot().unwrap();
        assert_eq!(snapshot.position, Some(at));
        let voter_state = SharedVoterState::new(sector);
        let mut two = SectorApp::new(sector, 3, voter_state.clone());
        assert!(two.admits(at, &snapshot.bytes).is_ok());
        assert!(
            two.admits(LogPosition { index: 8, ..at }, &snapshot.bytes)
                .is_err()
        );
        two.restore(at, &snapshot.bytes).unwrap();
        assert_eq!(
            voter_state
                .lock()
                .state
                .leases()
                .fencing(cluster)
                .to_string(),
            "g3.2.9"
        );
        let mut other = SectorApp::new(SectorId(5), 3, SharedVoterState::new(SectorId(5)));
        assert!(
            other.admits(at, &snapshot.bytes).is_err()
                && other.restore(at, &snapshot.bytes).is_err()
        );
    }

    /// Returns a lease grant entry, issued `after_us` after the start of day 9.
    fn entry(sector: SectorId, after_us: i64) -> Vec<u8> {
        let until = TimeUs(9 * 86_400_000_000 + after_us + LEASE_US);
        let cluster = ClusterId { sector, index: 0 };
        let from = until.plus_us(-LEASE_US);
        let grant = LeaseGrant {
            cluster,
            lead: NodeId(1),
            deputy: None,
            from,
            until,
            after: FencingToken::NONE,
        };
        SectorEntry::Leases(vec![grant]).encode()
    }

    #[test]
    fn voter_refuses_an_entry_of_a_later_version() {
        let sector = SectorId(4);
        let policy = SectorApp::new(sector, 0, SharedVoterState::new(sector))
            .entry_policy()
            .unwrap();
        let known = entry(sector, 1);
        assert!(policy(1, &known).is_ok());
        assert!(
            policy(1, &known[..9]).is_ok(),
            "every version skips a truncated entry"
        );
        assert!(policy(1, &[u8::MAX]).is_err());
    }

    #[test]
    fn period_digest_is_identical_after_snapshot_restore() {
        let sector = SectorId(4);
        let log = [
            entry(sector, 1),
            b"noise".to_vec(),
            entry(sector, 86_400_000_000),
            entry(sector, 86_400_000_001),
        ];
        let voter = || {
            let voter_state = SharedVoterState::new(sector);
            (SectorApp::new(sector, 0, voter_state.clone()), voter_state)
        };
        let at = |index: usize| LogPosition {
            term: 2,
            index: index as u64 + 1,
        };
        let apply = |app: &mut SectorApp, range: std::ops::Range<usize>| {
            for index in range {
                app.apply(at(index), &log[index]);
            }
        };
        let (mut steady, first) = voter();
        let (mut restarted, second) = voter();
        let (mut newcomer, third) = voter();
        apply(&mut steady, 0..2);
        let before = steady.snapshot().unwrap();
        apply(&mut steady, 2..4);
        // One voter restores a snapshot from before the end of the day and replays overlapping
        // entries. Another restores a later one.
        restarted.restore(at(1), &before.bytes).unwrap();
        apply(&mut restarted, 0..4);
        newcomer
            .restore(at(3), &steady.snapshot().unwrap().bytes)
            .unwrap();
        let seals = [first, second, third].map(|voter_state| voter_state.lock().state.seal(9));
        assert!(
            seals[0].is_some() && seals[0] == seals[1] && seals[1] == seals[2],
            "{seals:?}"
        );
    }
}
