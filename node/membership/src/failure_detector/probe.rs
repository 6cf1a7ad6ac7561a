//! SWIM-style probing of a suspected host: first directly, then indirectly through other nodes
//! (witnesses).

use std::time::Duration;

use futures::future::join_all;
use mesh30k_ledger::types::NodeId;
use mesh30k_membership_core::health::{Mode, ProbeOutcome, WITNESSES_ASKED};
use mesh30k_p2p::RequestError;

use crate::control::{ControlRequestError, MeshTransport, Ping, ProbeHost};
use crate::health::HealthHandle;
use crate::sectors::voters;

/// Delay before each direct probe, plus up to 100 % jitter. Three consecutive failures rule out a
/// transient fault.
const PAUSES_MS: [u64; 3] = [0, 100, 200];
/// Time that a host gets to answer a ping, in addition to the round trip. It is doubled in a
/// degraded mesh, where the surviving nodes are busier.
const PING_TIME: Duration = Duration::from_millis(750);

/// Probes a host. `witnesses` lists the candidates for indirect probes in order of preference.
pub(super) async fn probe(
    transport: &MeshTransport,
    health: &HealthHandle,
    host: NodeId,
    witnesses: &[NodeId],
) -> ProbeOutcome {
    for pause_ms in PAUSES_MS {
        let jitter_ms = getrandom::u64().unwrap_or(0) % (pause_ms + 1);
        tokio::time::sleep(Duration::from_millis(pause_ms + jitter_ms)).await;
        if ping(transport, health, host).await {
            return ProbeOutcome::Answers;
        }
    }

    // The direct probes failed. Ask other nodes, because only this node's link may be broken.
    let asked: Vec<NodeId> = witnesses
        .iter()
        .copied()
        .filter(|node| transport.reaches(*node))
        .take(WITNESSES_ASKED)
        .collect();
    let ask = |node| transport.ask(node, ProbeHost { host });
    let reached = join_all(asked.into_iter().map(ask))
        .await
        .into_iter()
        .filter_map(|answer| answer.ok().flatten());
    ProbeOutcome::of_witnesses(&reached.collect::<Vec<_>>(), witnesses.len())
}

/// Handles a probe request. Only the voters of a host's sector may ask this node to probe that
/// host.
pub(crate) async fn witness(
    transport: &MeshTransport,
    health: &HealthHandle,
    asker: Option<NodeId>,
    host: NodeId,
) -> Option<bool> {
    let roster = transport.roster().load();
    let sector = roster.nodes.get(&host).and_then(|node| node.record.sector);
    let is_voter = sector
        .zip(asker)
        .is_some_and(|(sector, asker)| voters(&roster, sector).contains(&asker));
    if !is_voter {
        return None;
    }
    Some(ping(transport, health, host).await)
}

async fn ping(transport: &MeshTransport, health: &HealthHandle, host: NodeId) -> bool {
    let service_time = if health.mode() > Some(Mode::Full) {
        2 * PING_TIME
    } else {
        PING_TIME
    };
    if host == transport.me() {
        return true;
    }
    let limit = service_time + transport.round_trip_timeout(host);
    let Ok(answer) = tokio::time::timeout(limit, transport.ask(host, Ping)).await else {
        return false;
    };
    // A refusal also proves that the host is alive.
    matches!(
        answer,
        Ok(_)
            | Err(ControlRequestError::Network {
                cause: RequestError::Busy | RequestError::Refused { .. },
                ..
            })
    )
}
