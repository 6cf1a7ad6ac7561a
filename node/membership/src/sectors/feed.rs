//! Long polling of the sector feed: an ordinary node's loop, and the hub's answer.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::{ClusterId, NodeId, SectorId};
use mesh30k_membership_core::lead::{
    ConfirmedFeed, FeedCursor, FeedProgress, HubRotation, SectorFeed, SectorNews,
};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::request::MEMORY_TIME;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use super::changes::Changes;
use super::coordinators::Coordinators;
use super::hedged::first_success;
use super::members;
use super::registry::LocalRegistry;
use crate::control::{CoordinatorClaim, FEED_LONG_POLL, MeshTransport, PollFeed};

/// Time that a hub gets to answer a poll, in addition to the long-poll time and the round trip. It
/// is short enough to replace a stalled nearby hub before the node's lease ends.
const POLL_SLACK: Duration = Duration::from_millis(850);
/// Maximum time to wait for a second voter's confirmation. A lease has 3 s left when its renewal
/// arrives.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum interval between polls.
const POLL_GAP: Duration = Duration::from_millis(50);
/// Interval between polls after repeated failures. It doubles after eight of them, and again after
/// eight more.
const RETRY_BACKOFF: Backoff = Backoff::from_millis(250, 1_000);

/// Follows sector feeds on an ordinary node, and serves them on a hub.
pub(crate) struct Feeds {
    transport: MeshTransport,
    changes: Arc<Changes>,
    registry: Arc<LocalRegistry>,
    coordinators: Arc<Coordinators>,
    /// Sectors whose feed is contradicted by a peer's tenure, or by another voter's quarantine.
    disputed: Mutex<BTreeSet<SectorId>>,
}

impl Feeds {
    pub(super) fn new(
        transport: MeshTransport,
        changes: Arc<Changes>,
        registry: Arc<LocalRegistry>,
        coordinators: Arc<Coordinators>,
    ) -> Self {
        Self {
            transport,
            changes,
            registry,
            coordinators,
            disputed: Mutex::default(),
        }
    }

    /// Follows the feed of one of this node's own sectors. Never returns.
    pub(super) async fn follow(&self, sector: SectorId) {
        let mut rotation = HubRotation::default();
        let mut feed = SectorFeed::default();
        let mut failures = 0_u32;
        let mut confirmed = ConfirmedFeed::new(self.transport.me());
        loop {
            let started = Instant::now();
            let is_served = self
                .poll_feed(sector, &mut rotation, &mut feed, &mut confirmed)
                .await;
            failures = if is_served {
                0
            } else {
                failures.saturating_add(1)
            };
            let gap = if failures < 2 {
                POLL_GAP
            } else {
                RETRY_BACKOFF.delay(failures / 8)
            };
            sleep(gap.saturating_sub(started.elapsed())).await;
        }
    }

    /// Polls one hub once. Returns `false` if it sent no answer, an outdated one, or a change or
    /// coordinator that this node cannot verify.
    async fn poll_feed(
        &self,
        sector: SectorId,
        rotation: &mut HubRotation,
        feed: &mut SectorFeed,
        confirmed: &mut ConfirmedFeed,
    ) -> bool {
        let transport = &self.transport;
        let hubs = self.transport.roster().hubs();
        let picked = rotation.pick(monotonic(), &self.hubs_of_sector(sector), |hub| {
            transport.reaches(hub)
        });
        let Some((hub, is_first)) = picked else {
            return false;
        };

        let term = self.coordinators.get(sector).map_or(0, |known| known.term);
        let request = PollFeed {
            sector,
            term,
            cursor: (!is_first).then(|| feed.cursor()),
        };
        let service_time = if is_first {
            MEMORY_TIME
        } else {
            FEED_LONG_POLL + POLL_SLACK
        };
        let limit = service_time + transport.round_trip_timeout(hub);

        let asked = Instant::now();
        let (news, claim) = match timeout_at(asked + limit, transport.ask(hub, request)).await {
            Ok(Ok(Some(answer))) => answer,
            _ => {
                let is_silent = asked.elapsed() >= service_time;
                tracing::debug!(%hub, is_silent, "sector feed failed; changing hub");
                rotation.on_failure(monotonic(), is_silent);
                if is_silent {
                    hubs.deprioritise(hub);
                }
                return false;
            }
        };

        let is_verified = claim.is_none_or(|claim| self.coordinators.on_claim(sector, &claim));
        let mut next = if is_first {
            SectorFeed::new(hub)
        } else {
            feed.clone()
        };
        self.apply_news(sector, &mut next, news);
        if is_first && next.is_behind(feed, self.transport.now()) {
            // There is no penalty, because the previous hub may have invented its leases.
            tracing::debug!(%hub, "hub has only expired leases; changing hub");
            rotation.on_failure(monotonic(), false);
            return false;
        }
        *feed = next;

        let mut is_confirmed = confirmed.accept(self.transport.now(), feed, None);
        if !is_confirmed {
            // Publish the valid renewals now, without waiting for a witness. Before the first
            // confirmed lease, there is nothing to publish.
            let renewed = confirmed.applied_to(feed);
            if renewed.leases.iter().next().is_some() {
                self.registry.set_feed(sector, renewed);
            }
            is_confirmed = self.confirm(sector, feed, confirmed).await;
        }
        self.registry.set_feed(sector, confirmed.applied_to(feed));

        if !is_confirmed {
            // There is no penalty, because the other voters may be the faulty ones.
            tracing::debug!(%hub, "no second voter confirmed a lease or quarantine; changing hub");
            transport.metrics().count_drops("feed-unconfirmed", 1);
            rotation.on_failure(monotonic(), false);
            return false;
        }

        // Report the hub's progress to the rotation, so that it can detect a hub that withholds
        // updates.
        let is_hosting = self
            .transport
            .roster()
            .load()
            .hosted_by(self.transport.me())
            .any(|agent| agent.cluster.sector == sector);
        let progress = FeedProgress {
            lease: feed.newest_lease(),
            committed: is_hosting.then_some(feed.committed),
        };
        if self.disputed.lock().remove(&sector) {
            rotation.on_dispute();
        }
        if let Some(behind) = rotation.on_answer(monotonic(), progress) {
            tracing::info!(%sector, hub = %behind, "hub is behind the sector's other hubs; using it last");
            hubs.deprioritise(behind);
        }
        is_verified
    }

    /// Records that a peer has claimed a tenure in `sector` that contradicts the known leases. If
    /// they come from a feed, this node soon asks another hub.
    pub(crate) fn dispute(&self, sector: SectorId) {
        if self.registry.copies().feeds.contains_key(&sector) {
            self.disputed.lock().insert(sector);
        }
    }

    fn apply_news(&self, sector: SectorId, feed: &mut SectorFeed, news: SectorNews) {
        let roster = self.transport.roster().load();
        let is_in_sector =
            |cluster: ClusterId| cluster.sector == sector && roster.clusters.contains_key(&cluster);
        feed.apply(
            self.transport.now(),
            news,
            members::group_of(&roster, sector).generation,
            is_in_sector,
        );
    }

    /// Asks the sector's other voters to confirm the changes in `polled`. Returns whether all are
    /// confirmed.
    async fn confirm(
        &self,
        sector: SectorId,
        polled: &SectorFeed,
        confirmed: &mut ConfirmedFeed,
    ) -> bool {
        let mut witnesses = self.coordinators.voters_to_query(sector);
        witnesses.retain(|voter| Some(*voter) != polled.hub);
        if witnesses.is_empty() {
            // The only voter of a sector is its quorum.
            return confirmed.accept(self.transport.now(), polled, Some(polled));
        }

        witnesses.retain(|voter| self.transport.reaches(*voter));
        let shared = Mutex::new(confirmed.clone());
        let asked = first_success(witnesses, |witness| {
            self.ask_witness(sector, witness, polled, &shared)
        });
        tokio::time::timeout(CONFIRM_TIMEOUT, asked).await.ok();
        *confirmed = shared.into_inner();
        confirmed.accept(self.transport.now(), polled, None)
    }

    /// Long-polls `witness` until it has caught up with `polled`, because voters apply an entry at
    /// different times. Returns whether all changes are confirmed.
    async fn ask_witness(
        &self,
        sector: SectorId,
        witness: NodeId,
        polled: &SectorFeed,
        confirmed: &Mutex<ConfirmedFeed>,
    ) -> bool {
        let mut report = SectorFeed::new(witness);
        let mut cursor = FeedCursor::WITNESS;
        loop {
            let request = PollFeed {
                sector,
                term: u64::MAX,
                cursor: Some(cursor),
            };
            let Ok(Some((news, _))) = self.transport.ask(witness, request).await else {
                return false;
            };

            self.apply_news(sector, &mut report, news);
            let is_confirmed = confirmed
                .lock()
                .accept(self.transport.now(), polled, Some(&report));
            if is_confirmed && report.quarantine.agents != polled.quarantine.agents {
                // The polled hub may be hiding a new quarantine.
                self.disputed.lock().insert(sector);
            }

            if is_confirmed || !report.lags(polled) {
                return is_confirmed;
            }
            cursor = report.cursor();
            sleep(POLL_GAP).await;
        }
    }

    /// Returns a connected voter that does not supply the sector's feed, preferably the
    /// coordinator. Returns `None` if this node has no feed for the sector.
    pub(crate) fn second_hub(&self, sector: SectorId) -> Option<NodeId> {
        let polled = self.registry.copies().feeds.get(&sector)?.hub?;
        self.coordinators
            .voters_to_query(sector)
            .into_iter()
            .find(|voter| *voter != polled && self.transport.reaches(*voter))
    }

    /// Returns a sector's voters in this node's order of preference.
    fn hubs_of_sector(&self, sector: SectorId) -> Vec<NodeId> {
        let connected = self.transport.roster().hubs().connected();
        let mut voters = members::voters(&self.transport.roster().load(), sector).to_vec();
        voters.retain(|voter| *voter != self.transport.me());
        voters.sort_by_key(|voter| {
            connected
                .iter()
                .position(|hub| hub.node == *voter)
                .unwrap_or(usize::MAX)
        });
        voters
    }

    /// Answers a long poll from `host`, as soon as there is an update or the poll times out. `term`
    /// is the term of the coordinator that `host` already knows.
    pub(crate) async fn answer(
        &self,
        host: NodeId,
        sector: SectorId,
        term: u64,
        cursor: Option<FeedCursor>,
    ) -> Option<(SectorNews, Option<CoordinatorClaim>)> {
        let mut changes = self.changes.subscribe_to_feeds();
        let deadline = Instant::now() + FEED_LONG_POLL;
        let mut is_due = false;
        loop {
            let news = self.news(host, sector, cursor)?;
            let claim = self
                .coordinators
                .who_leads(sector)
                .filter(|claim| claim.coordinator.term > term);
            if is_due || claim.is_some() || news.is_urgent(cursor) {
                return Some((news, claim));
            }
            is_due = !matches!(timeout_at(deadline, changes.changed()).await, Ok(Ok(())));
        }
    }

    fn news(
        &self,
        host: NodeId,
        sector: SectorId,
        cursor: Option<FeedCursor>,
    ) -> Option<SectorNews> {
        let now = self.transport.now();
        let mut copies = self.registry.copies();
        copies.news(now, host, sector, cursor)
    }
}
