//! Nodes that take no connections: how that is found out, and a relay between them.

use bytes::Bytes;
use mesh30k_p2p::{Control, Events, Lane, Standing, Standings, TransportKind, dial_back, spawn, through_any_relay};

use crate::support::{Node, PATIENCE, config, eventually, pair, start};

const STRANGER: u8 = 9;

async fn relay() -> Node {
    let stranger = config(STRANGER, TransportKind::Net).keypair.public().to_peer_id();
    let mut config = config(1, TransportKind::Net);
    config.is_relay = true;
    config.standings =
        Standings::new(move |peer| if *peer == stranger { Standing::Stranger } else { Standing::Member });
    start(config).await
}

/// A node that listens nowhere.
async fn home(n: u8, relay: &Node) -> (Control, Events) {
    let mut config = config(n, TransportKind::Net);
    (config.listen, config.bootstrap) = (Vec::new(), vec![relay.full_address()]);
    let (control, events) = spawn(config).unwrap();
    control.listen_at_relays(true).unwrap();
    eventually("the relay is connected", || control.is_connected(&relay.id())).await;
    if n != STRANGER {
        eventually("it has a reservation", || control.is_listening_at_relay()).await;
    }
    (control, events)
}

#[tokio::test]
async fn the_largest_task_goes_from_home_to_home_and_a_strangers_does_not() {
    let relay = relay().await;
    let ((a, _a), (b, _b), (stranger, _s)) = tokio::join!(home(2, &relay), home(3, &relay), home(STRANGER, &relay));
    let (mut inbox, to) = (b.accept(Lane::TASK).unwrap(), b.local_peer_id());
    tokio::spawn(async move {
        while let Some(inbound) = inbox.recv().await {
            inbound.reply.unwrap().send(inbound.body);
        }
    });
    let task = Bytes::from(vec![7; Lane::TASK.max_body_bytes()]);
    a.add_address(to, through_any_relay()).unwrap();
    assert_eq!(a.request(to, Lane::TASK, task.clone(), PATIENCE).await.unwrap(), task);
    assert!(a.peer(&to).unwrap().is_relayed() && b.listen_addresses().is_empty());

    stranger.add_address(to, through_any_relay()).unwrap();
    assert!(stranger.request(to, Lane::TASK, task, PATIENCE).await.is_err());
    assert!(!stranger.is_listening_at_relay());
}

#[tokio::test]
async fn a_direct_connection_takes_the_place_of_a_relayed_one_at_once() {
    let relay = relay().await;
    let ((home, _h), (lead, _l)) = tokio::join!(home(2, &relay), home(3, &relay));
    lead.add_address(home.local_peer_id(), through_any_relay()).unwrap();
    lead.connect(home.local_peer_id()).unwrap();
    eventually("they meet through the relay", || home.is_connected(&lead.local_peer_id())).await;

    lead.listen("/ip4/127.0.0.1/tcp/0".parse().unwrap()).await.unwrap();
    eventually("the lead listens", || !lead.listen_addresses().is_empty()).await;
    home.reserve(lead.local_peer_id(), lead.listen_addresses()).unwrap();
    for (one, other) in [(&home, &lead), (&lead, &home)] {
        let is_direct = || one.peer(&other.local_peer_id()).is_some_and(|it| !it.is_relayed() && it.connections == 1);
        eventually("only the direct connection is left", is_direct).await;
    }
}

#[tokio::test]
async fn a_peer_that_names_a_third_party_is_not_vouched_for() {
    let (a, b) = pair(TransportKind::Net).await;
    let (peer, other) = (a.control.peer(&b.id()).unwrap(), "/ip4/127.9.9.9/tcp/80".parse().unwrap());
    let by_name = b.address.to_string().replace("ip4/127.0.0.1", "dns4/localhost").parse().unwrap();
    assert!(dial_back(&peer, &[b.address.clone(), by_name]).await);
    assert!(!dial_back(&peer, &[b.address, other]).await && !dial_back(&peer, &[]).await);
}
