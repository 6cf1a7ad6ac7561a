//! The sector Raft groups in which this node votes, and which of them it coordinates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mesh30k_consensus::raft::Offence;
use mesh30k_ledger::types::SectorId;
use mesh30k_runtime::roster::Roster;
use parking_lot::Mutex;

use super::app::SharedVoterState;
use super::changes::Changes;
use super::members;
use crate::control::MeshTransport;

/// This node's state in each sector in which it votes.
pub struct VoterGroups {
    transport: MeshTransport,
    changes: Arc<Changes>,
    voter_states: Mutex<BTreeMap<SectorId, SharedVoterState>>,
    coordinated: Mutex<BTreeSet<SectorId>>,
}

impl VoterGroups {
    pub(super) fn new(transport: MeshTransport, changes: Arc<Changes>) -> Self {
        Self {
            transport,
            changes,
            voter_states: Mutex::default(),
            coordinated: Mutex::default(),
        }
    }

    /// Returns the sectors that this node currently coordinates.
    pub fn coordinated(&self) -> BTreeSet<SectorId> {
        self.coordinated.lock().clone()
    }

    /// Returns this node's replicated state of `sector`, or `None` if it is not a voter there.
    pub fn state(&self, sector: SectorId) -> Option<SharedVoterState> {
        self.voter_states.lock().get(&sector).cloned()
    }

    pub(crate) fn states(&self) -> Vec<(SectorId, SharedVoterState)> {
        self.voter_states
            .lock()
            .iter()
            .map(|(sector, voter_state)| (*sector, voter_state.clone()))
            .collect()
    }

    /// Returns the offences of voters in the sectors in which this node votes.
    pub fn offences(&self) -> Vec<(SectorId, Offence)> {
        let of_sector = |(sector, voter_state): (SectorId, SharedVoterState)| {
            let offences = voter_state.lock().offences.clone();
            offences.into_iter().map(move |offence| (sector, offence))
        };
        self.states().into_iter().flat_map(of_sector).collect()
    }

    pub(super) fn insert(&self, sector: SectorId, voter_state: SharedVoterState) {
        self.voter_states.lock().insert(sector, voter_state);
    }

    pub(super) fn remove(&self, sector: SectorId) {
        self.voter_states.lock().remove(&sector);
        if self.coordinated().contains(&sector) {
            self.set_coordinated(sector, false);
        }
    }

    /// Handles a topology change: updates each coordinator's candidates for cluster lead.
    pub(super) fn on_topology(&self, roster: &Roster) {
        let now = self.transport.now();
        for (sector, voter_state) in self.states() {
            let (clusters, others) = members::candidates(roster, sector);
            {
                let coordinator = &mut voter_state.lock().coordinator;
                coordinator.set_members(clusters, others, now);
                coordinator.set_sectors(roster.sectors.len());
            }
            voter_state.wake();
        }
    }

    /// Records whether this node coordinates a sector.
    pub(super) fn set_coordinated(&self, sector: SectorId, leads: bool) {
        let mut coordinated = self.coordinated.lock();
        if leads {
            coordinated.insert(sector);
        } else {
            coordinated.remove(&sector);
        }
        let count = i64::try_from(coordinated.len()).unwrap_or(i64::MAX);
        drop(coordinated);
        self.changes.notify();
        self.transport.metrics().set_leads("coordinator", count);
    }
}
