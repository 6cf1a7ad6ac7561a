//! An ordinary node's source of mesh health: long polling of its hubs' bulletins.
//!
//! The node polls one hub at a time. It accepts a change of the mode or the breakers only if a
//! second hub confirms it. It rotates through all its hubs, including the one outside its sector,
//! once a minute each, so no hub can hide a change for longer than that.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mesh30k_ledger::types::NodeId;
use mesh30k_membership_core::health::HealthBulletin;
use mesh30k_runtime::shared_tick;
use tokio::time::{Instant, sleep};

use crate::control::{BreakerOrders, GetHealth, MeshTransport, PollHealth};
use crate::sectors::SectorHandle;

const TURN: Duration = Duration::from_secs(60);
/// Minimum interval between polls.
const POLL_GAP: Duration = Duration::from_millis(250);
/// Interval for checking whether this node has become ordinary and has a hub.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Follows the hubs' bulletins whenever this node is ordinary. Never returns.
pub(super) async fn follow(sectors: &SectorHandle) {
    // The last bulletin of each hub, so that an unchanged one is not sent again.
    let mut last: BTreeMap<NodeId, HealthBulletin> = BTreeMap::new();
    let mut turn = 0_usize;
    let mut since = Instant::now();
    loop {
        let mut hubs: Vec<NodeId> = sectors.transport().roster().hubs().nodes();
        last.retain(|hub, _| hubs.contains(hub));
        let first = turn.checked_rem(hubs.len()).unwrap_or(0);
        hubs.rotate_left(first);
        let Some((hub, others)) = hubs.split_first() else {
            shared_tick::sleep(IDLE_INTERVAL).await;
            continue;
        };

        if !poll(sectors, *hub, others, &mut last).await || since.elapsed() >= TURN {
            turn = turn.wrapping_add(1);
            since = Instant::now();
        }
        sleep(POLL_GAP).await;
    }
}

/// Polls `hub`, and asks `others` to confirm a change. Returns `false` if the hub failed or was not
/// confirmed.
async fn poll(
    sectors: &SectorHandle,
    hub: NodeId,
    others: &[NodeId],
    last: &mut BTreeMap<NodeId, HealthBulletin>,
) -> bool {
    let health = sectors.health();
    let Some(polled) = fetch(sectors.transport(), hub, last.get(&hub).cloned(), true).await else {
        return false;
    };

    // A node with only one hub cannot get a confirmation, so its quorum is 1.
    let current = health.state().followed.clone();
    let quorum = if others.is_empty() { 1 } else { 2 };
    let mut agreed = current.updated(
        &[&polled],
        if polled.restricts_like(&current) {
            1
        } else {
            quorum
        },
    );

    // One hub alone cannot change the restrictions, so ask the others until enough agree.
    let mut confirmations: Vec<(NodeId, HealthBulletin)> = Vec::new();
    let mut asked = FuturesUnordered::new();
    if !agreed.restricts_like(&polled) {
        for &other in others {
            let known = last.get(&other).cloned();
            asked.push(
                async move { (other, fetch(sectors.transport(), other, known, false).await) },
            );
        }
    }
    while !agreed.restricts_like(&polled)
        && let Some((other, answer)) = asked.next().await
    {
        confirmations.extend(answer.map(|bulletin| (other, bulletin)));
        let reports: Vec<&HealthBulletin> = [&polled]
            .into_iter()
            .chain(confirmations.iter().map(|(_, bulletin)| bulletin))
            .collect();
        agreed = current.updated(&reports, quorum);
    }
    drop(asked);

    let is_confirmed = agreed.restricts_like(&polled);
    if !is_confirmed {
        tracing::debug!(%hub, "no second hub confirmed a change of mode or breakers; changing hub");
    }

    health.follow(agreed);
    if polled.orders != health.orders_digest() {
        exchange_commands(sectors, hub).await;
    }
    sectors.coordinators().learn_from(hub, &polled.terms).await;

    // If the change was not confirmed, the caller moves to the next hub. That hub's long poll
    // returns as soon as it sees the same change.
    last.extend(confirmations);
    last.insert(hub, polled);
    is_confirmed
}

/// Returns a hub's current bulletin. With `waits`, the hub holds the request while its bulletin
/// equals `known`.
async fn fetch(
    transport: &MeshTransport,
    hub: NodeId,
    known: Option<HealthBulletin>,
    waits: bool,
) -> Option<HealthBulletin> {
    let hash = known.as_ref().map(HealthBulletin::hash);
    let changed = if waits && known.is_some() {
        transport.ask(hub, PollHealth { known: hash }).await
    } else {
        transport.ask(hub, GetHealth { known: hash }).await
    };
    changed
        .inspect_err(|error| tracing::debug!(%hub, %error, "cannot fetch the health bulletin"))
        .ok()?
        .map(|it| *it)
        .or(known)
        .filter(HealthBulletin::is_bounded)
}

/// Sends this node's breaker commands to `node`, and merges those in the response.
pub(super) async fn exchange_commands(sectors: &SectorHandle, node: NodeId) {
    let orders = sectors
        .health()
        .exchange(Vec::new(), sectors.transport().now());
    // A failed exchange is retried after the next summary or bulletin.
    if let Ok(theirs) = sectors
        .transport()
        .ask(node, BreakerOrders { orders })
        .await
    {
        sectors.health().exchange(theirs, sectors.transport().now());
    }
}
