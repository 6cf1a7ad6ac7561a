//! Dispatches network events and gossip messages to the services that handle them.

use std::sync::{Arc, OnceLock};

use mesh30k_chain::base_services::BaseServices;
use mesh30k_chain::{Announcer, LedgerHandle};
use mesh30k_ledger::types::NodeId;
use mesh30k_membership::mesh::MeshService;
use mesh30k_p2p::{Control, Event, Events, ValidationResult};
use mesh30k_runtime::supervise::spawn_critical;
use mesh30k_runtime::{access, lanes};

/// Starts the dispatcher. Messages for the mesh service are ignored until `mesh` is set.
pub(crate) fn serve(base: &mut BaseServices, mesh: &Arc<OnceLock<MeshService>>) {
    let Some(events) = base.events.take() else {
        return;
    };
    let announcer = base.announcer.clone();
    let ledger = base.ledger.clone();
    spawn_critical(
        "gossip",
        dispatch(
            events,
            announcer,
            ledger,
            Arc::clone(mesh),
            base.control.clone(),
        ),
    );
}

/// Handles network events until the network shuts down, routing gossip by topic.
async fn dispatch(
    mut events: Events,
    announcer: Announcer,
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
            } if topic == lanes::TOPIC_FREEZE => {
                let is_over = control.admit(from, &access::TOPIC_FREEZE.quota).is_err();
                let verdict = mesh
                    .get()
                    .map(|mesh| mesh.handle().freezes().on_gossip(&data));
                if is_over && verdict != Some(ValidationResult::Accept) {
                    control.blame(from);
                }
                let _ = control.validate(token, verdict.unwrap_or(ValidationResult::Ignore));
            }
            Event::Gossip {
                topic, from, token, ..
            } if topic != lanes::TOPIC_EVIDENCE
                && control
                    .admit(from, &access::of_topic(&topic).quota)
                    .is_err() =>
            {
                let _ = control.validate(token, ValidationResult::Ignore);
            }
            Event::Gossip {
                topic,
                from,
                data,
                token,
            } if topic == lanes::TOPIC_BLOCK => {
                let node = ledger.reader().roster().node_of(&from).unwrap_or(NodeId(0));
                let verdict = mesh30k_p2p::peer_span(&from)
                    .in_scope(|| announcer.on_announcement(node, &data));
                // An error means that validation took too long and gossip has already dropped the
                // message, so ignore it.
                let _ = control.validate(token, verdict);
            }
            Event::Gossip {
                topic,
                from,
                data,
                token,
            } if topic == lanes::TOPIC_EVIDENCE => {
                // Persist new evidence before relaying it.
                let verdict =
                    tokio::task::block_in_place(|| ledger.evidence().on_gossip(from, &data));
                let _ = control.validate(token, verdict);
            }
            Event::Gossip {
                topic,
                from,
                data,
                token,
            } => {
                let taken = mesh
                    .get()
                    .is_some_and(|mesh| mesh.on_gossip(&topic, from, &data, token));
                if !taken {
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

fn peer_count(control: &Control) -> i64 {
    i64::try_from(control.peers().len()).unwrap_or(i64::MAX)
}
