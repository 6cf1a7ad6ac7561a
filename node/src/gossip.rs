//! Dispatches network events and gossip messages to the services that handle them.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mesh30k_chain::base_services::BaseServices;
use mesh30k_chain::{Announcer, LedgerHandle};
use mesh30k_consensus::storage::blocking::{is_disk_stalled, wait_for_disk};
use mesh30k_ledger::types::NodeId;
use mesh30k_membership::mesh::MeshService;
use mesh30k_p2p::{Control, Event, Events, ValidationResult};
use mesh30k_runtime::inbound::forward_only_if_public;
use mesh30k_runtime::supervise::spawn_critical;
use mesh30k_runtime::{access, lanes};
use tokio::sync::mpsc;

/// Number of gossip messages that may wait for their handler. The network queues the rest fairly.
const QUEUED_MAX: usize = 16;
/// How long the dispatcher waits for room in the queue before it drops a message. A freeze behind
/// that message is delayed by this time.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts the dispatcher. Messages for the mesh service are ignored until `mesh` is set.
pub(crate) fn serve(base: &mut BaseServices, mesh: &Arc<OnceLock<MeshService>>) {
    let Some(events) = base.events.take() else {
        return;
    };
    let (others, queued) = mpsc::channel(QUEUED_MAX);
    spawn_critical(
        "gossip",
        dispatch(
            events,
            others,
            base.ledger.clone(),
            Arc::clone(mesh),
            base.control.clone(),
        ),
    );
    spawn_critical(
        "gossip-handlers",
        handle_gossip(
            queued,
            base.announcer.clone(),
            base.ledger.clone(),
            Arc::clone(mesh),
            base.control.clone(),
        ),
    );
}

/// Handles network events until the network shuts down. Only freezes are validated here, because
/// the handlers of the other topics may wait for the disk.
async fn dispatch(
    mut events: Events,
    others: mpsc::Sender<Event>,
    ledger: LedgerHandle,
    mesh: Arc<OnceLock<MeshService>>,
    control: Control,
) {
    while let Some(event) = events.recv().await {
        match event {
            // A freeze is checked even over the rate limit. Gossipsub drops all later copies of a
            // message, so one peer could otherwise suppress a freeze by exhausting its limit and
            // then forwarding it first.
            Event::Gossip {
                topic,
                from,
                data,
                token,
            } if topic == lanes::TOPIC_FREEZE || topic == lanes::TOPIC_ORDER => {
                let is_over_limit = control
                    .admit(from, &access::of_topic(&topic).quota)
                    .is_err();
                let freezes = mesh.get().map(|mesh| mesh.handle().freezes());
                let verdict = freezes.map(|freezes| {
                    if topic == lanes::TOPIC_FREEZE {
                        freezes.on_gossip(&data)
                    } else {
                        freezes.on_order_gossip(&data)
                    }
                });
                if is_over_limit && verdict != Some(ValidationResult::Accept) {
                    control.blame(from);
                }
                let _ = control.validate(token, verdict.unwrap_or(ValidationResult::Ignore));
            }
            Event::Gossip { token, .. } => {
                let timeout = if is_disk_stalled() {
                    Duration::ZERO
                } else {
                    QUEUE_TIMEOUT
                };
                if others.send_timeout(event, timeout).await.is_err() {
                    ledger.metrics().count_drops("gossip", 1);
                    let _ = control.validate(token, ValidationResult::Ignore);
                }
            }
            Event::PeerUp { .. } | Event::PeerIdle { .. } => {
                ledger.metrics().peers.set(peer_count(&control))
            }
            Event::PeerDown { peer } => {
                ledger.metrics().peers.set(peer_count(&control));
                if let Some(mesh) = mesh.get() {
                    mesh.on_peer_down(&peer);
                }
            }
            Event::PeerRefused { peer, reason } => tracing::info!(%peer, ?reason, "peer refused"),
            Event::Listening { address } => tracing::info!(%address, "listening"),
            Event::ListenClosed { address } => tracing::warn!(%address, "no longer listening"),
        }
    }
}

/// Validates the gossip of all topics but freezes.
async fn handle_gossip(
    mut queued: mpsc::Receiver<Event>,
    announcer: Announcer,
    ledger: LedgerHandle,
    mesh: Arc<OnceLock<MeshService>>,
    control: Control,
) {
    while let Some(Event::Gossip {
        topic,
        from,
        data,
        token,
    }) = queued.recv().await
    {
        let quota = &access::of_topic(&topic).quota;
        let verdict = if topic == lanes::TOPIC_EVIDENCE {
            // Persist new evidence before relaying it.
            wait_for_disk(|| ledger.evidence().on_gossip(from, &data))
        } else if control.admit(from, quota).is_err() {
            ValidationResult::Ignore
        } else if topic == lanes::TOPIC_BLOCK {
            let node = ledger.reader().roster().node_of(&from).unwrap_or(NodeId(0));
            let _span = mesh30k_p2p::peer_span(&from).entered();
            forward_only_if_public(&control, announcer.on_announcement(node, &data))
        } else if let Some(mesh) = mesh.get()
            && mesh.on_gossip(&topic, from, &data, token)
        {
            continue;
        } else {
            ValidationResult::Ignore
        };

        // An error means that validation took too long, and gossip has dropped the message.
        let _ = control.validate(token, verdict);
    }
}

fn peer_count(control: &Control) -> i64 {
    i64::try_from(control.peers().len()).unwrap_or(i64::MAX)
}
