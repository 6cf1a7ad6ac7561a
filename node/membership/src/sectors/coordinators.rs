//! Coordinator discovery: verifies claims to coordinate a sector, and asks peers for those that
//! gossip did not deliver.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use mesh30k_ledger::types::{NodeId, SectorId};
use mesh30k_membership_core::conflict::ConflictCounts;
use mesh30k_membership_core::fencing::{generation_of, raft_term_of};
use mesh30k_membership_core::registry::SectorSummary;
use mesh30k_types::time::TimeUs;
use parking_lot::Mutex;

use super::changes::Changes;
use super::hedged::first_success;
use super::leaders::Leaders;
use super::members;
use super::registry::LocalRegistry;
use super::single_flight::SingleFlight;
use super::voter_groups::VoterGroups;
use crate::control::{Coordinator, CoordinatorClaim, MeshTransport, WhoLeads};

/// Maximum number of coordinators requested after one bulletin.
const LEARNED_MAX: usize = 16;

/// The last known coordinator and summary of each sector.
pub struct Coordinators {
    transport: MeshTransport,
    changes: Arc<Changes>,
    registry: Arc<LocalRegistry>,
    voter_groups: Arc<VoterGroups>,
    leaders: Mutex<Leaders>,
    /// Sectors queued for a lookup after a cache miss.
    wanted: Mutex<BTreeSet<SectorId>>,
    lookups: SingleFlight,
}

impl Coordinators {
    pub(super) fn new(
        transport: MeshTransport,
        changes: Arc<Changes>,
        registry: Arc<LocalRegistry>,
        voter_groups: Arc<VoterGroups>,
    ) -> Self {
        Self {
            transport,
            changes,
            registry,
            voter_groups,
            leaders: Mutex::default(),
            wanted: Mutex::default(),
            lookups: SingleFlight::default(),
        }
    }

    /// Returns the last known coordinator of a sector.
    pub fn get(&self, sector: SectorId) -> Option<Coordinator> {
        self.leaders
            .lock()
            .get(sector)
            .map(|leading| leading.coordinator)
    }

    /// Returns the last known coordinator of a sector. Schedules a lookup if none is known, or if
    /// this node is ordinary and so receives no announcements.
    pub(crate) fn find(&self, sector: SectorId) -> Option<Coordinator> {
        let cached = self.get(sector);
        if cached.is_none() || self.transport.is_ordinary() {
            self.wanted.lock().insert(sector);
        }
        cached
    }

    /// Returns a sector's coordinator. An ordinary node first asks a hub, unless the sector is one
    /// of its own.
    pub async fn look_up(&self, sector: SectorId) -> Option<Coordinator> {
        if self.transport.is_ordinary() && !self.registry.own().contains(&sector) {
            self.ask_who_leads(sector).await;
        }
        self.get(sector)
    }

    /// Returns a sector's summary if it is recent. An ordinary node does not follow summaries.
    pub fn recent_summary(&self, sector: SectorId) -> Option<Arc<SectorSummary>> {
        if self.transport.is_ordinary() {
            return None;
        }
        let leading = self.leaders.lock().get(sector).cloned()?;
        leading.recent_summary(
            self.transport.now(),
            self.transport.roster().load().sectors.len(),
        )
    }

    /// Returns the total conflict counts from the latest summary of each sector.
    pub(super) fn conflict_counts(&self) -> ConflictCounts {
        self.leaders.lock().conflict_counts()
    }

    /// Drains the sectors that are queued for a coordinator lookup.
    pub(super) fn take_wanted(&self) -> BTreeSet<SectorId> {
        std::mem::take(&mut self.wanted.lock())
    }

    /// Returns the time at which a sector's coordinator was last confirmed.
    pub(super) fn leader_heard(&self, sector: SectorId) -> Option<TimeUs> {
        self.leaders.lock().get(sector).map(|leading| leading.heard)
    }

    /// Returns a sector's known coordinator with its votes.
    pub(super) fn claim_of(&self, sector: SectorId) -> Option<CoordinatorClaim> {
        let leaders = self.leaders.lock();
        leaders.get(sector).map(|cached| CoordinatorClaim {
            coordinator: cached.coordinator,
            votes: cached.votes.clone(),
        })
    }

    /// Records a coordinator that a peer reports. Returns `false` if the claim is stale or a
    /// majority has not signed it.
    pub(super) fn on_claim(&self, sector: SectorId, claim: &CoordinatorClaim) -> bool {
        if self.get(sector) >= Some(claim.coordinator) {
            // A known or older claim cannot replace the coordinator, so its votes need no
            // verification.
            return self
                .leaders
                .lock()
                .on_claim(sector, claim.coordinator, self.transport.now());
        }

        let roster = self.transport.roster().load();
        // Hubs are not trusted. If a claim for a future generation were accepted, it would outrank
        // the claims of the voters that later replace these hubs.
        let is_ahead =
            generation_of(claim.coordinator.term) > members::group_of(&roster, sector).generation;
        if is_ahead && !self.transport.control().is_membership_closed() {
            tracing::debug!(
                %sector,
                node = %claim.coordinator.node,
                "ignored coordinator claim: its generation is not on the ledger"
            );
            return false;
        }

        let voters = members::voter_keys(&roster, sector);
        if !members::is_elected(claim, sector, self.transport.context(), &voters) {
            tracing::debug!(
                %sector,
                node = %claim.coordinator.node,
                votes = claim.votes.len(),
                voters = voters.len(),
                "ignored coordinator claim: no valid majority"
            );
            return false;
        }

        self.on_leader(sector, claim)
    }

    /// Records a coordinator whose votes are verified. Returns `false` if the claim is stale.
    pub(super) fn on_leader(&self, sector: SectorId, claim: &CoordinatorClaim) -> bool {
        let coordinator = claim.coordinator;
        let mut leaders = self.leaders.lock();
        let before = leaders.get(sector).map(|leading| leading.coordinator);
        let accepted = leaders.on_claim(sector, coordinator, self.transport.now());
        if accepted {
            leaders.set_votes(sector, &claim.votes);
        }
        drop(leaders);
        if accepted && before != Some(coordinator) {
            let term = raft_term_of(coordinator.term);
            tracing::info!(%sector, node = %coordinator.node, term, "sector has a new coordinator");
            self.changes.notify();
        }
        accepted
    }

    /// Records the summary of a coordinator that is already recorded. Returns `false` if it is
    /// stale.
    pub(super) fn on_summary(&self, coordinator: Coordinator, summary: SectorSummary) -> bool {
        self.leaders
            .lock()
            .on_summary(coordinator, summary, self.transport.now())
    }

    /// Returns the coordinator to report to a peer.
    ///
    /// After a restart, this node may still be cached as the coordinator. It reports itself only
    /// once it is acting in that role again.
    pub(crate) fn who_leads(&self, sector: SectorId) -> Option<CoordinatorClaim> {
        self.claim_of(sector).filter(|claim| {
            claim.coordinator.node != self.transport.me()
                || self.voter_groups.coordinated().contains(&sector)
        })
    }

    /// Returns the voters in query order. Connected voters come first, and the coordinator breaks
    /// ties.
    pub(super) fn voters_to_query(&self, sector: SectorId) -> Vec<NodeId> {
        let leader = self.get(sector).map(|coordinator| coordinator.node);
        let mut voters: Vec<NodeId> =
            members::voters(&self.transport.roster().load(), sector).to_vec();
        voters.retain(|voter| *voter != self.transport.me());
        voters.sort_by_key(|voter| {
            (
                !self.transport.reaches(*voter),
                Some(*voter) != leader,
                *voter,
            )
        });
        voters
    }

    /// Asks this node's hubs and the sector's voters in turn for its coordinator, until one knows
    /// it.
    pub(super) async fn ask_who_leads(&self, sector: SectorId) {
        let Some(_running) = self.lookups.begin(sector) else {
            return;
        };

        // An ordinary node's hubs know all coordinators. Rotate the hub that is asked first, so
        // that no hub can hide a new coordinator for long.
        let mut nodes: Vec<NodeId> = self.transport.roster().hubs().nodes();
        let offset = usize::try_from(self.transport.now().to_ms().0 / 1_000)
            .unwrap_or(0)
            .checked_rem(nodes.len());
        nodes.rotate_left(offset.unwrap_or(0));
        nodes.extend(self.voters_to_query(sector));
        first_success(nodes, |node| self.ask_coordinator(node, sector)).await;
    }

    /// Asks `hub` for the coordinators that this node lacks, given the hub's term for each sector.
    pub(crate) async fn learn_from(&self, hub: NodeId, terms: &BTreeMap<SectorId, u64>) {
        let roster = self.transport.roster().load();
        let is_new = |(sector, term): &(&SectorId, &u64)| {
            roster.sectors.contains_key(*sector)
                && self.get(**sector).is_none_or(|known| known.term < **term)
        };
        let lacking: Vec<SectorId> = terms
            .iter()
            .filter(is_new)
            .map(|(sector, _)| *sector)
            .take(LEARNED_MAX)
            .collect();

        join_all(
            lacking
                .into_iter()
                .map(|sector| self.ask_coordinator(hub, sector)),
        )
        .await;
    }

    async fn ask_coordinator(&self, node: NodeId, sector: SectorId) -> bool {
        let answer = self.transport.ask(node, WhoLeads { sector }).await;
        if let Err(error) = &answer {
            tracing::debug!(%sector, %error, "coordinator lookup failed");
        }
        matches!(answer, Ok(Some(claim)) if self.on_claim(sector, &claim))
    }
}
