//! Fetches sector updates from a sector's voters.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_ledger::types::{NodeId, SectorId};
use mesh30k_membership_core::fencing::FencingToken;
use mesh30k_membership_core::lead::{LEASE_US, SectorDelta};
use mesh30k_runtime::supervise;

use super::coordinators::Coordinators;
use super::hedged::first_success;
use super::registry::LocalRegistry;
use super::replica::{Replica, Trust};
use super::single_flight::SingleFlight;
use super::voter_groups::VoterGroups;
use super::{paging, sector_span};
use crate::control::{DeltaPage, GetDelta, MeshTransport};

/// Maximum wait for another caller's refresh. It is also the time allowed for the remaining pages
/// of a fetch, in addition to the round trip.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Cache lifetime (2 s) for a sector that this node does not replicate.
pub(super) const FRESH_US: i64 = 2_000_000;
/// Interval for checking whether the refresh of another caller has ended.
const JOIN_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum number of pages per fetch. This covers one minute of heartbeats from 3,000 agents, even
/// if every report changes.
const PAGES_MAX: usize = 16;
/// Maximum number of sectors fetched concurrently.
const FETCHES_AT_ONCE: usize = 16;

/// Refreshes this node's replicas from peers, and answers their requests for updates.
pub struct Fetcher {
    transport: MeshTransport,
    registry: Arc<LocalRegistry>,
    coordinators: Arc<Coordinators>,
    voter_groups: Arc<VoterGroups>,
    fetches: SingleFlight,
}

impl Fetcher {
    pub(super) fn new(
        transport: MeshTransport,
        registry: Arc<LocalRegistry>,
        coordinators: Arc<Coordinators>,
        voter_groups: Arc<VoterGroups>,
    ) -> Self {
        Self {
            transport,
            registry,
            coordinators,
            voter_groups,
            fetches: SingleFlight::default(),
        }
    }

    /// Refreshes the local replica of a sector, unless this node's voter updates it. If a refresh
    /// is already running, waits for that one, so that the caller does not read a stale copy.
    pub async fn refresh(&self, sector: SectorId) {
        let before = self.registry.refreshed(sector);
        if self.try_refresh(sector).await {
            return;
        }
        let ended = async {
            while self.fetches.is_running(sector) && self.registry.refreshed(sector) == before {
                tokio::time::sleep(JOIN_INTERVAL).await;
            }
        };
        tokio::time::timeout(WAIT_MAX, ended).await.ok();
    }

    /// Refreshes a sector's replica in the background.
    pub fn refresh_soon(self: &Arc<Self>, sector: SectorId) {
        let fetcher = Arc::clone(self);
        supervise::spawn(
            "sector-news",
            async move { fetcher.try_refresh(sector).await },
        );
    }

    /// Like [`Self::refresh`], but returns `false` at once if a refresh is already running.
    async fn try_refresh(&self, sector: SectorId) -> bool {
        if self.follows_own_voter(sector) {
            return true;
        }
        let Some(_running) = self.fetches.begin(sector) else {
            return false;
        };
        first_success(self.coordinators.voters_to_query(sector), |node| {
            self.fetch_from(node, sector, self.registry.complete(sector))
        })
        .await;
        if self.registry.is_public_replica(sector, Replica::is_stuck) {
            first_success(self.coordinators.voters_to_query(sector), |node| {
                self.fetch_from(node, sector, FencingToken::NONE)
            })
            .await;
        }
        true
    }

    /// Returns whether only this node's own voter may update the sector's replica.
    ///
    /// A voter applies nothing while its disk is full or it cannot reach the leader. In a private
    /// mesh, peers then update the replica. On a public network they must not, because this voter
    /// would then confirm the peers' unverified leases to other nodes.
    pub(super) fn follows_own_voter(&self, sector: SectorId) -> bool {
        let is_stale = |at| self.transport.now().since_us(at) > LEASE_US;
        self.voter_groups.state(sector).is_some()
            && !(self.transport.control().is_membership_closed()
                && self.registry.refreshed(sector).is_some_and(is_stale))
    }

    /// Refreshes the `wanted` sectors if they are older than two seconds. Continuously replicated
    /// sectors are skipped.
    pub async fn refresh_where(&self, wanted: impl Fn(SectorId) -> bool) {
        let now = self.transport.now();
        let kept = self.registry.kept();
        let is_stale = |sector: &SectorId| {
            self.registry
                .refreshed(*sector)
                .is_none_or(|at| !kept.contains(sector) && now.since_us(at) > FRESH_US)
        };
        let stale: Vec<SectorId> = self
            .transport
            .roster()
            .load()
            .sectors
            .keys()
            .copied()
            .filter(|sector| wanted(*sector) && is_stale(sector))
            .collect();

        for chunk in stale.chunks(FETCHES_AT_ONCE) {
            join_all(chunk.iter().map(|sector| self.refresh(*sector))).await;
        }
    }

    /// Answers a peer's request for sector updates. A voter answers from its own state, and other
    /// nodes from their replica.
    pub(crate) fn answer(&self, sector: SectorId, after: FencingToken) -> Option<DeltaPage> {
        let mut delta = self.registry.delta(sector, after)?;
        let has_more = paging::cut(&mut delta);
        Some(DeltaPage {
            delta,
            has_more,
            claim: self.coordinators.claim_of(sector),
        })
    }

    /// Fetches one page of updates, and returns whether more pages follow.
    async fn page_from(
        &self,
        node: NodeId,
        sector: SectorId,
        after: FencingToken,
    ) -> Option<(SectorDelta, bool)> {
        let page = self.transport.ask(node, GetDelta { sector, after }).await;
        let page = page
            .inspect_err(|error| tracing::debug!(%sector, %error, "cannot fetch a sector update"))
            .ok()?;
        let page = page.filter(|page| page.delta.sector == sector)?;
        if let Some(claim) = &page.claim {
            self.coordinators.on_claim(sector, claim);
        }
        Some((page.delta, page.has_more))
    }

    /// Fetches updates from `node` and returns whether the replica is now up to date.
    ///
    /// All pages are applied at once. Early pages hold only old heartbeats, so applying them alone
    /// would make hosts appear offline.
    async fn fetch_from(&self, node: NodeId, sector: SectorId, after: FencingToken) -> bool {
        let Some((mut delta, mut has_more)) = self.page_from(node, sector, after).await else {
            return false;
        };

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
        tokio::time::timeout(WAIT_MAX + self.transport.round_trip_timeout(node), rest)
            .await
            .ok();

        let _span = sector_span(sector).entered();
        let host_key = |host| self.transport.host_key(host);
        let trust = Trust::Checked {
            context: self.transport.context(),
            host_key: &host_key,
        };
        match self.registry.follow(delta, trust, self.transport.now()) {
            Ok(_) => !has_more,
            Err(error) => {
                tracing::debug!(%error, %node, "failed to apply fetched sector update");
                false
            }
        }
    }
}
