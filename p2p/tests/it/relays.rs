//! Tests of circuit relays and dial-back checks for nodes behind NAT.

use std::time::Duration;

use bytes::Bytes;
use mesh30k_p2p::dial_back;
use mesh30k_p2p::{
    Control, Events, Lane, PeerClass, PeerClassifier, TransportKind, spawn, through_any_relay,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::support::{Node, TIMEOUT, config, eventually, pair, start};

const UNREGISTERED: u8 = 9;

async fn relay() -> Node {
    let unregistered = config(UNREGISTERED, TransportKind::Net)
        .keypair
        .public()
        .to_peer_id();
    let mut config = config(1, TransportKind::Net);
    config.is_relay = true;
    config.classifier = PeerClassifier::new(move |peer| {
        if *peer == unregistered {
            PeerClass::Unregistered
        } else {
            PeerClass::Member
        }
    });
    start(config).await
}

/// Starts a node without listen addresses, as if it were behind NAT.
async fn behind_nat(n: u8, relay: &Node) -> (Control, Events) {
    let mut config = config(n, TransportKind::Net);
    config.listen = Vec::new();
    config.bootstrap = vec![relay.full_address()];
    let (control, events) = spawn(config).unwrap();
    control.listen_at_relays(true).unwrap();
    eventually("the relay is connected", || {
        control.is_connected(&relay.id())
    })
    .await;
    if n != UNREGISTERED {
        eventually("it has a reservation", || control.is_listening_at_relay()).await;
    }
    (control, events)
}

#[tokio::test]
async fn relays_largest_task_for_registered_nodes_only() {
    let relay = relay().await;
    let ((a, _a), (b, _b), (unregistered, _s)) = tokio::join!(
        behind_nat(2, &relay),
        behind_nat(3, &relay),
        behind_nat(UNREGISTERED, &relay)
    );
    let mut inbox = b.accept(Lane::TASK).unwrap();
    let to = b.local_peer_id();
    tokio::spawn(async move {
        while let Some(inbound) = inbox.recv().await {
            inbound.reply.unwrap().send(inbound.body);
        }
    });
    let task = Bytes::from(vec![7; Lane::TASK.max_body_bytes()]);
    a.add_address(to, through_any_relay()).unwrap();
    assert_eq!(
        a.request(to, Lane::TASK, task.clone(), TIMEOUT)
            .await
            .unwrap(),
        task
    );
    assert!(a.peer(&to).unwrap().is_relayed() && b.listen_addresses().is_empty());

    unregistered.add_address(to, through_any_relay()).unwrap();
    assert!(
        unregistered
            .request(to, Lane::TASK, task, TIMEOUT)
            .await
            .is_err()
    );
    assert!(!unregistered.is_listening_at_relay());
}

#[tokio::test]
async fn direct_connection_replaces_relayed_one() {
    let relay = relay().await;
    let ((behind_nat, _h), (lead, _l)) = tokio::join!(behind_nat(2, &relay), behind_nat(3, &relay));
    lead.add_address(behind_nat.local_peer_id(), through_any_relay())
        .unwrap();
    lead.connect(behind_nat.local_peer_id()).unwrap();
    eventually("they meet through the relay", || {
        behind_nat.is_connected(&lead.local_peer_id())
    })
    .await;

    lead.listen("/ip4/127.0.0.1/tcp/0".parse().unwrap())
        .await
        .unwrap();
    eventually("the lead listens", || !lead.listen_addresses().is_empty()).await;
    behind_nat
        .reserve(lead.local_peer_id(), lead.listen_addresses())
        .unwrap();
    for (one, other) in [(&behind_nat, &lead), (&lead, &behind_nat)] {
        let is_direct = || {
            one.peer(&other.local_peer_id())
                .is_some_and(|it| !it.is_relayed() && it.connections == 1)
        };
        eventually("only the direct connection is left", is_direct).await;
    }
}

#[tokio::test]
async fn switch_to_direct_connection_loses_and_reorders_nothing() {
    const TUNNELS: Lane = Lane::new("tunnels");
    const NOTICES_AFTER_SWITCH: u32 = 500;
    /// An unused circuit closes at the second check after its last stream, and the checks are
    /// 500 ms apart.
    const TWO_DRAIN_CHECKS: Duration = Duration::from_millis(1_200);
    let relay = relay().await;
    let ((client, _c), (server, _s)) = tokio::join!(behind_nat(2, &relay), behind_nat(3, &relay));
    let to = server.local_peer_id();
    let mut inbox = server.accept(Lane::TASK).unwrap();
    let mut tunnels = server.accept_tunnels(TUNNELS).unwrap();
    client.add_address(to, through_any_relay()).unwrap();
    let asker = client.clone();
    let slow =
        tokio::spawn(async move { asker.request(to, Lane::TASK, "slow".into(), TIMEOUT).await });
    let unanswered = inbox.recv().await.unwrap().reply.unwrap();
    let confirm = async { tunnels.accept().await.unwrap().1.confirm().await };
    let (near, far) = tokio::join!(client.open_tunnel(to, TUNNELS), confirm);
    server
        .listen("/ip4/127.0.0.1/tcp/0".parse().unwrap())
        .await
        .unwrap();
    eventually("the server listens", || {
        !server.listen_addresses().is_empty()
    })
    .await;

    // A window of numbered notices is always under way while the path changes.
    let mut numbers = 0_u32..;
    let mut send = || {
        client.notify(
            to,
            Lane::TASK,
            numbers.next().unwrap().to_be_bytes().repeat(1_024).into(),
        )
    };
    for _ in 0..100 {
        send().unwrap();
    }
    client.reserve(to, server.listen_addresses()).unwrap();
    let mut after_switch = 0;
    for expected in 0_u32.. {
        let notice = tokio::time::timeout(TIMEOUT, inbox.recv())
            .await
            .unwrap()
            .unwrap();
        assert_eq!(notice.body[..4], expected.to_be_bytes());
        after_switch += u32::from(!client.peer(&to).unwrap().is_relayed());
        if after_switch == NOTICES_AFTER_SWITCH {
            break;
        }
        send().unwrap();
    }
    let relayed_bytes = relay.control.counters().node.wire_bytes_in;
    let direct_bytes = client.counters().node.wire_bytes_out - relayed_bytes;
    assert!(
        direct_bytes > 300 * 4_096,
        "the lane stayed on the circuit: {direct_bytes} bytes went directly"
    );

    // The older streams must outlast the node's checks. A check that keeps the circuit has no
    // effect to wait for.
    let connections = || client.peer(&to).unwrap().connections;
    tokio::time::sleep(TWO_DRAIN_CHECKS).await;
    unanswered.send("late".into());
    assert_eq!(slow.await.unwrap().unwrap(), "late");
    tokio::time::sleep(TWO_DRAIN_CHECKS).await;
    let mut ends = [near.unwrap(), far.unwrap()];
    ends[0].write_u8(7).await.unwrap();
    ends[0].flush().await.unwrap();
    assert_eq!((ends[1].read_u8().await.unwrap(), connections()), (7, 2));
    drop(ends);
    eventually("the circuit is closed", || connections() == 1).await;
    assert_eq!(client.counters().lanes["task"].streams_lost, 0);
}

#[tokio::test]
async fn dial_back_rejects_third_party_address() {
    let (a, b) = pair(TransportKind::Net).await;
    let peer = a.control.peer(&b.id()).unwrap();
    let other = "/ip4/127.9.9.9/tcp/80".parse().unwrap();
    let by_name = b
        .address
        .to_string()
        .replace("ip4/127.0.0.1", "dns4/localhost")
        .parse()
        .unwrap();
    assert!(dial_back(&peer, &[b.address.clone(), by_name]).await);
    assert!(!dial_back(&peer, &[b.address, other]).await && !dial_back(&peer, &[]).await);
}
