//! Fetches sector updates and the current coordinator from a sector's voters.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_ledger::types::{NodeId, SectorId};
use mesh30k_membership_core::fencing::FencingToken;
use mesh30k_membership_core::lead::{LEASE_US, SectorDelta};

use super::handle::SectorHandle;
use super::hedged::first_success;
use super::replica::{Replica, Trust};
use super::replicas::FetchKind;
use super::{members, paging};
use crate::control::{ControlAnswer, ControlRequest, Coordinator, CoordinatorClaim};

/// Timeout of one request to a voter.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// Cache lifetime (2 s) for a sector that this node does not replicate.
pub(super) const FRESH_US: i64 = 2_000_000;
/// Interval for checking whether the refresh of another caller has ended.
const JOIN_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum number of pages per fetch. This covers one minute of heartbeats from 3,000 agents, even if every report
/// changes.
const PAGES_MAX: usize = 16;
/// Maximum number of sectors fetched concurrently.
const FETCHES_AT_ONCE: usize = 16;
/// Maximum number of coordinators requested after one bulletin.
const LEARNED_MAX: usize = 16;

impl SectorHandle {
    /// Refreshes the local replica of a sector, unless this node's voter updates it. If a refresh is already running,
    /// waits for that one, so that the caller does not read a stale copy.
    pub async fn refresh(&self, sector: SectorId) {
        let before = self.refreshed(sector);
        if self.try_refresh(sector).await {
            return;
        }
        let is_running = || self.copies().fetches_running.contains(&(sector, FetchKind::Delta));
        let ended = async {
            while is_running() && self.refreshed(sector) == before {
                tokio::time::sleep(JOIN_INTERVAL).await;
            }
        };
        tokio::time::timeout(ASK_TIMEOUT, ended).await.ok();
    }

    /// Like [`Self::refresh`], but returns `false` at once if a refresh is already running.
    pub(super) async fn try_refresh(&self, sector: SectorId) -> bool {
        if self.follows_own_voter(sector) {
            return true;
        }
        let Some(_running) = self.begin(sector, FetchKind::Delta) else { return false };
        first_success(self.voters_to_query(sector), |node| self.fetch_from(node, sector, self.version(sector))).await;
        if self.is_public_replica(sector, Replica::is_stuck) {
            first_success(self.voters_to_query(sector), |node| self.fetch_from(node, sector, FencingToken::NONE)).await;
        }
        true
    }

    /// Returns whether only this node's own voter may update the sector's replica.
    ///
    /// A voter applies nothing while its disk is full or it does not hear the leader. In a private mesh, peers then
    /// update the replica. On a public network they must not, because a voter confirms their leases to other nodes.
    pub(super) fn follows_own_voter(&self, sector: SectorId) -> bool {
        let is_stale = |at| self.now().since_us(at) > LEASE_US;
        self.voter_state(sector).is_some()
            && !(self.post().control().is_private() && self.refreshed(sector).is_some_and(is_stale))
    }

    /// Returns whether the sector's replica passes `test`. Always `false` in a private mesh, whose voters are trusted.
    pub(super) fn is_public_replica(&self, sector: SectorId, test: impl FnOnce(&Replica) -> bool) -> bool {
        !self.post().control().is_private() && self.copies().replicas.get(&sector).is_some_and(test)
    }

    /// Refreshes the `wanted` sectors if they are older than two seconds. Continuously replicated sectors are skipped.
    pub async fn refresh_where(&self, wanted: impl Fn(SectorId) -> bool) {
        let now = self.now();
        let kept = self.kept();
        let is_stale = |sector: &SectorId| {
            self.refreshed(*sector).is_none_or(|at| !kept.contains(sector) && now.since_us(at) > FRESH_US)
        };
        let stale: Vec<SectorId> =
            self.roster().sectors.keys().copied().filter(|sector| wanted(*sector) && is_stale(sector)).collect();
        for some in stale.chunks(FETCHES_AT_ONCE) {
            join_all(some.iter().map(|sector| self.refresh(*sector))).await;
        }
    }

    /// Returns a sector's coordinator. An ordinary node first asks a hub, unless the sector is one of its own.
    pub async fn look_up_coordinator(&self, sector: SectorId) -> Option<Coordinator> {
        if self.is_ordinary() && !self.own().contains(&sector) {
            self.ask_who_leads(sector).await;
        }
        self.coordinator_of(sector)
    }

    /// Asks this node's hubs and the sector's voters in turn for its coordinator, until one knows it.
    pub(super) async fn ask_who_leads(&self, sector: SectorId) {
        let Some(_running) = self.begin(sector, FetchKind::Leader) else { return };
        // An ordinary node's hubs know all coordinators. They take turns, so that none can withhold a new one for long.
        let mut nodes: Vec<NodeId> = self.post().roster().hubs().nodes();
        let first = usize::try_from(self.now().to_ms().0 / 1_000).unwrap_or(0).checked_rem(nodes.len());
        nodes.rotate_left(first.unwrap_or(0));
        nodes.extend(self.voters_to_query(sector));
        first_success(nodes, |node| self.ask_coordinator(node, sector)).await;
    }

    /// Asks `hub` for the coordinators that this node lacks, given the hub's term for each sector.
    pub(crate) async fn learn_coordinators(&self, hub: NodeId, terms: &BTreeMap<SectorId, u64>) {
        let roster = self.roster();
        let is_new = |(sector, term): &(&SectorId, &u64)| {
            roster.sectors.contains_key(*sector)
                && self.coordinator_of(**sector).is_none_or(|known| known.term < **term)
        };
        let lacking: Vec<SectorId> = terms.iter().filter(is_new).map(|(sector, _)| *sector).take(LEARNED_MAX).collect();
        join_all(lacking.into_iter().map(|sector| self.ask_coordinator(hub, sector))).await;
    }

    async fn ask_coordinator(&self, node: NodeId, sector: SectorId) -> bool {
        let answer = self.post().ask(node, ControlRequest::WhoLeads(sector), ASK_TIMEOUT).await;
        matches!(answer, Ok(ControlAnswer::Leads(Some(claim))) if self.on_claim(sector, &claim))
    }

    /// Returns the changes in the local replica after position `after`, or `None` if there is no replica.
    pub(super) fn delta(&self, sector: SectorId, after: FencingToken) -> Option<SectorDelta> {
        let copies = self.copies();
        let replica = copies.replicas.get(&sector)?;
        replica.refreshed()?;
        let batches = replica.registry().since(after).iter().map(|batch| (**batch).clone()).collect();
        let leases = replica.leases().iter().filter(|lease| lease.fencing > after).copied().collect();
        let quarantine = replica.registry().quarantine().after(after);
        Some(SectorDelta { sector, from: after, to: replica.version().max(after), batches, leases, quarantine })
    }

    /// Answers a peer's request for sector updates. A voter answers from its own state, and other nodes from their
    /// replica.
    pub(crate) fn answer_delta_request(&self, sector: SectorId, after: FencingToken) -> ControlAnswer {
        match self.delta(sector, after) {
            Some(mut delta) => {
                let has_more = paging::cut(&mut delta);
                ControlAnswer::Delta { delta, has_more, claim: self.claim_of(sector) }
            }
            None => ControlAnswer::Refused(format!("this node has no state for sector {sector}")),
        }
    }

    /// Returns the coordinator to report to a peer.
    ///
    /// After a restart, this node may still be cached as the coordinator. It reports itself only once it is acting in
    /// that role again.
    pub(crate) fn who_leads(&self, sector: SectorId) -> Option<CoordinatorClaim> {
        self.claim_of(sector).filter(|it| it.coordinator.node != self.me() || self.coordinated().contains(&sector))
    }

    /// Fetches one page of updates, and returns whether more pages follow.
    async fn page_from(&self, node: NodeId, sector: SectorId, after: FencingToken) -> Option<(SectorDelta, bool)> {
        let answer = self.post().ask(node, ControlRequest::Delta { sector, after }, ASK_TIMEOUT).await;
        match answer.inspect_err(|error| tracing::debug!(%error, %sector, "failed to fetch sector update")).ok()? {
            ControlAnswer::Delta { delta, has_more, claim } if delta.sector == sector => {
                if let Some(claim) = claim {
                    self.on_claim(sector, &claim);
                }
                Some((delta, has_more))
            }
            _ => None,
        }
    }

    /// Fetches updates from `node` and returns whether the replica is now up to date.
    ///
    /// All pages are applied at once. Early pages hold only old heartbeats, so applying them alone would make hosts
    /// appear offline.
    async fn fetch_from(&self, node: NodeId, sector: SectorId, after: FencingToken) -> bool {
        let Some((mut delta, mut has_more)) = self.page_from(node, sector, after).await else { return false };
        let rest = async {
            let mut pages = 1;
            while has_more
                && pages < PAGES_MAX
                && let Some((page, more)) = self.page_from(node, sector, delta.to).await
            {
                paging::append(&mut delta, page);
                has_more = more;
                pages += 1;
            }
        };
        tokio::time::timeout(ASK_TIMEOUT, rest).await.ok();
        let host_key = |host| self.post().host_key(host);
        let trust = Trust::Checked { context: self.post().context(), host_key: &host_key };
        match self.follow(delta, trust, self.now()) {
            Ok(_) => !has_more,
            Err(error) => {
                tracing::debug!(%error, %sector, %node, "failed to apply fetched sector update");
                false
            }
        }
    }

    /// Returns the voters in query order. Connected voters come first, and the coordinator breaks ties.
    pub(super) fn voters_to_query(&self, sector: SectorId) -> Vec<NodeId> {
        let leader = self.coordinator_of(sector).map(|coordinator| coordinator.node);
        let mut voters: Vec<NodeId> = members::voters(&self.roster(), sector).to_vec();
        voters.retain(|voter| *voter != self.me());
        voters.sort_by_key(|voter| (!self.post().reaches(*voter), Some(*voter) != leader, *voter));
        voters
    }
}
