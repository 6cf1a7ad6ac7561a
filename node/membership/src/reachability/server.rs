//! The dial-back server. A validator, a hub or any member of a private mesh dials the requesting
//! node and reports the result.

use std::net::SocketAddr;
use std::sync::Arc;

use mesh30k_chain::LedgerHandle;
use mesh30k_p2p::dial_back;
use mesh30k_p2p::{Control, Inbox, Multiaddr, PeerInfo, ip_of, port_of};
use mesh30k_runtime::inbound::decode;
use mesh30k_runtime::request::Request as _;
use mesh30k_runtime::{access, supervise};
use tokio::sync::Semaphore;

use super::copies::CheckIns;
use super::wire::{CheckIn, DialBackMessage, DialBackRequest, DialBackResponse};

/// Maximum number of concurrent dial-backs.
const AT_ONCE_MAX: usize = 64;

/// Serves dial-back requests until the network shuts down.
pub(super) async fn serve(inbox: &mut Inbox, ledger: &LedgerHandle, control: &Control) {
    let permits = Arc::new(Semaphore::new(AT_ONCE_MAX));
    let mut check_ins = CheckIns::default();
    while let Some(mut inbound) = inbox.recv().await {
        let Some(message) = decode(&mut inbound) else {
            continue;
        };
        let Some(reply) = inbound.reply.take() else {
            continue;
        };

        let request = match message {
            DialBackMessage::Dial(request) => request,
            DialBackMessage::CheckIn { instance } => {
                if let Err(over) = inbound.admit(&access::CHECK_IN.quota) {
                    reply.refuse(&over.to_string());
                    continue;
                }
                let node = ledger.reader().roster().node_of(&inbound.peer);
                let has_copy = node.is_some_and(|node| check_ins.record(node, instance));
                reply.send(CheckIn::answer(&has_copy));
                continue;
            }
        };

        let admit = || {
            let pass = inbound
                .admit(&access::DIAL_BACK.quota)
                .map_err(|over| over.to_string())?;

            let roster = ledger.reader().roster();
            let is_hub = roster
                .node_of(&control.local_peer_id())
                .is_some_and(|me| roster.is_hub(me));
            if !(control.is_membership_closed()
                || is_hub
                || ledger.health().chain_status().is_validator)
            {
                return Err("this node is not a validator or a hub".to_owned());
            }

            let peer = control
                .peer(&inbound.peer)
                .filter(|peer| !peer.is_relayed())
                .ok_or("dial-back requires a direct connection, not a relayed one")?;
            let place = Arc::clone(&permits)
                .try_acquire_owned()
                .map_err(|_| "too many dial-back requests; try another validator or hub")?;
            Ok::<_, String>((peer, (pass, place)))
        };

        match admit() {
            Ok((peer, permits)) => drop(supervise::spawn("dial-back", async move {
                let answer = try_dial_back(&peer, &request).await;
                drop(permits);
                reply.send(DialBackRequest::answer(&answer));
            })),
            Err(reason) => reply.refuse(&reason),
        }
    }
}

async fn try_dial_back(peer: &PeerInfo, request: &DialBackRequest) -> DialBackResponse {
    let observed = ip_of(&peer.address)
        .zip(port_of(&peer.address))
        .map(SocketAddr::from);
    let addresses: Vec<Multiaddr> = request
        .addresses(observed)
        .iter()
        .filter_map(|text| text.parse().ok())
        .collect();
    DialBackResponse {
        observed,
        is_reached: dial_back(peer, &addresses).await,
    }
}
