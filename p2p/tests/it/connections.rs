//! Tests of dialling, discovery, reconnection and connection limits.

use bytes::Bytes;
use mesh30k_p2p::{
    Direction, Event, Lane, Multiaddr, PeerClass, PeerClassifier, Refusal, RequestError,
    SpawnError, TransportKind, spawn,
};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::support::{
    BOTH, Node, TIMEOUT, config, connect, eventually, free_tcp_address, pair, start,
};

#[tokio::test]
async fn simultaneous_dials_leave_one_working_connection() {
    for round in 0..6_u8 {
        for kind in BOTH {
            let mut a = Node::new(100 + 2 * round, kind).await;
            let mut b = Node::new(101 + 2 * round, kind).await;
            let to_a = a.full_address();
            let to_b = b.full_address();
            let _ = futures::future::join(a.control.dial(to_b), b.control.dial(to_a)).await;
            a.up(b.id()).await;
            b.up(a.id()).await;
            let of = |node: &Node| {
                node.control
                    .peers()
                    .first()
                    .map(|p| (p.connections, p.direction))
            };
            eventually(
                "one connection, seen alike",
                || matches!((of(&a), of(&b)), (Some((1, x)), Some((1, y))) if x != y),
            )
            .await;
            let mut inbox = b.control.accept(Lane::EVENT).unwrap();
            a.control
                .notify(b.id(), Lane::EVENT, Bytes::from_static(b"works"))
                .unwrap();
            assert_eq!(
                inbox.recv().await.unwrap().body,
                Bytes::from_static(b"works")
            );
            let closed = a.control.counters().node.duplicates_closed
                + b.control.counters().node.duplicates_closed;
            if closed > 0 {
                let smaller = if a.id() < b.id() { &a } else { &b };
                assert_eq!(of(smaller).unwrap().1, Direction::Outbound);
            }
        }
    }
}

#[tokio::test]
async fn bootstrap_address_is_retried_until_reachable() {
    let address = free_tcp_address();
    let mut early = config(1, TransportKind::Net);
    early.bootstrap = vec![address.clone()];
    let mut early = start(early).await;
    eventually("a first dial failed", || {
        early.control.counters().node.dial_failures > 0
    })
    .await;
    let mut late = config(2, TransportKind::Net);
    late.listen = vec![address];
    let late = start(late).await;
    early.up(late.id()).await;
}

#[tokio::test]
async fn reserved_peer_and_its_lanes_reconnect() {
    let address = free_tcp_address();
    let server = || {
        let mut server = config(2, TransportKind::Net);
        server.listen = vec![address.clone()];
        server
    };
    let mut a = Node::new(1, TransportKind::Net).await;
    let mut b = start(server()).await;
    let b_id = b.id();
    a.control.reserve(b_id, vec![address.clone()]).unwrap();
    a.up(b_id).await;
    b.up(a.id()).await;
    assert!(a.control.peers()[0].reserved);
    for _ in 0..2 {
        let mut inbox = b.control.accept(Lane::EVENT).unwrap();
        let control = a.control.clone();
        let body = Bytes::from_static(b"hi");
        let asked = tokio::spawn(async move {
            loop {
                match control
                    .request(b_id, Lane::EVENT, body.clone(), TIMEOUT)
                    .await
                {
                    // The lane may still be backing off from an attempt made before the peer
                    // started serving it.
                    Err(RequestError::NotServed { .. } | RequestError::Unreachable { .. }) => {
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                    other => return other,
                }
            }
        });
        let inbound = tokio::time::timeout(TIMEOUT, inbox.recv())
            .await
            .expect("never asked")
            .unwrap();
        inbound.reply.unwrap().send(inbound.body);
        let answer = tokio::time::timeout(TIMEOUT, asked)
            .await
            .expect("no answer")
            .unwrap();
        assert_eq!(answer.unwrap(), Bytes::from_static(b"hi"));
        b.control.shutdown().await;
        a.down(b_id).await;
        b = start(server()).await;
        a.up(b_id).await;
    }
}

#[tokio::test]
async fn nodes_discover_each_other_through_bootstrap_node() {
    let discovering = |n: u8| {
        let mut config = config(n, TransportKind::Memory);
        config.wanted_peers = 4;
        config.timing.discovery = Duration::from_millis(100);
        config
    };
    let hub = start(discovering(1)).await;
    let mut nodes = Vec::new();
    for n in 2..=5 {
        let mut config = discovering(n);
        config.bootstrap = vec![hub.address.clone()];
        nodes.push(start(config).await);
    }
    nodes.push(hub);
    for node in &nodes {
        eventually("every node is connected to all four others", || {
            node.control.peers().len() == 4
        })
        .await;
    }
}

#[tokio::test]
async fn foreign_chain_peer_is_banned_and_counted() {
    let mut ours = Node::new(1, TransportKind::Memory).await;
    let mut other = config(2, TransportKind::Memory);
    other.chain = "other".to_owned();
    let mut theirs = start(other).await;
    theirs.control.dial(ours.full_address()).await.unwrap();
    // The first side to complete identify disconnects. The other side may not have detected the
    // chain mismatch yet.
    let refused = |event| match event {
        Event::PeerRefused { reason, .. } => Some(reason),
        Event::PeerUp { .. } => panic!("a foreign peer was announced"),
        _ => None,
    };
    let (first, heard) = tokio::select! {
        reason = ours.until(refused) => (&ours, (reason, "/mesh30k/other/1")),
        reason = theirs.until(refused) => (&theirs, (reason, "/mesh30k/test/1")),
    };
    assert_eq!(
        heard.0,
        Refusal::ForeignChain {
            theirs: heard.1.to_owned()
        }
    );
    assert_eq!(first.control.counters().node.foreign_chain, 1);
    let other = if first.id() == ours.id() {
        &theirs
    } else {
        &ours
    };
    assert!(
        first.control.dial(other.full_address()).await.is_err(),
        "a refused peer is not dialled"
    );
    assert!(ours.control.peers().is_empty() && theirs.control.peers().is_empty());
}

#[tokio::test]
async fn refuses_connections_over_limit() {
    let mut small = config(1, TransportKind::Memory);
    small.limits.inbound_max = 1;
    let mut small = start(small).await;
    let mut first = Node::new(2, TransportKind::Memory).await;
    let second = Node::new(3, TransportKind::Memory).await;
    connect(&mut first, &mut small).await;
    let _ = second.control.dial(small.full_address()).await;
    eventually("the second is refused", || {
        small.control.counters().node.inbound_failures == 1
    })
    .await;
    assert_eq!(small.control.peers().len(), 1);
    assert!(small.control.is_connected(&first.id()));
}

#[tokio::test]
async fn slots_are_reserved_for_members_and_validators() {
    let node = async |n| Node::new(n, TransportKind::Memory).await;
    let mut member = node(2).await;
    let mut validator = node(3).await;
    let member_id = member.id();
    let validator_id = validator.id();
    let mut small = config(1, TransportKind::Memory);
    small.limits.inbound_max = 4;
    small.limits.connections_max = 4;
    small.classifier = PeerClassifier::new(move |peer| match peer {
        peer if *peer == member_id => PeerClass::Member,
        peer if *peer == validator_id => PeerClass::Validator,
        _ => PeerClass::Unregistered,
    });
    let mut small = start(small).await;
    small.control.reserve(validator_id, vec![]).unwrap();
    let mut unregistered_peers = [node(4).await, node(5).await, node(6).await];
    for unregistered in &mut unregistered_peers {
        connect(unregistered, &mut small).await;
    }
    let late = node(7).await;
    let _ = late.control.dial(small.full_address()).await;
    eventually("the fourth unregistered peer is refused", || {
        small.control.counters().node.inbound_failures == 1
    })
    .await;
    connect(&mut member, &mut small).await;
    connect(&mut validator, &mut small).await;
    assert_eq!(small.control.peers().len(), 5);
}

#[tokio::test]
async fn shutdown_closes_everything_and_peers_notice() {
    let (mut a, mut b) = pair(TransportKind::Net).await;
    let a_id = a.id();
    let mut inbox = a.control.accept(Lane::EVENT).unwrap();
    a.control.shutdown().await;
    b.down(a_id).await;
    assert!(inbox.recv().await.is_none());
    while a.events.recv().await.is_some() {}
    let closed = a
        .control
        .request(b.id(), Lane::EVENT, Bytes::new(), TIMEOUT)
        .await;
    assert_eq!(closed, Err(RequestError::Closed));
    assert!(a.control.dial(b.full_address()).await.is_err());
}

#[tokio::test]
async fn dropping_last_handle_shuts_down() {
    let (a, mut b) = pair(TransportKind::Memory).await;
    let id = a.id();
    drop(a);
    b.down(id).await;
}

#[tokio::test]
async fn spawn_rejects_used_port_and_invalid_chain() {
    let taken = Node::new(1, TransportKind::Net).await;
    let mut second = config(2, TransportKind::Net);
    second.listen = vec![taken.address.clone()];
    assert!(
        matches!(spawn(second), Err(SpawnError::Listen { address, .. }) if address == taken.address)
    );
    let mut odd = config(2, TransportKind::Net);
    odd.chain = "a/b".to_owned();
    assert!(matches!(spawn(odd), Err(SpawnError::ChainName { .. })));
}

#[tokio::test]
async fn reports_ping_rtt_and_metrics() {
    let mut pinging = config(1, TransportKind::Net);
    pinging.timing.ping_interval = Duration::from_millis(50);
    let mut a = start(pinging).await;
    let mut b = Node::new(2, TransportKind::Net).await;
    connect(&mut a, &mut b).await;
    eventually("a round trip is known", || {
        a.control.peers()[0].rtt.is_some()
    })
    .await;
    let mut inbox = b.control.accept(Lane::EVENT).unwrap();
    a.control
        .notify(b.id(), Lane::EVENT, Bytes::from_static(b"x"))
        .unwrap();
    inbox.recv().await.unwrap();
    let text = a.control.metrics_text();
    for line in [
        "mesh30k_p2p_foreign_chain_total 0",
        "mesh30k_p2p_lane_frames_out_total{lane=\"event\"} 1",
        "libp2p_ping_rtt",
    ] {
        assert!(text.contains(line), "{line} is missing in\n{text}");
    }
    // The one-byte message is little compared with the handshake, which only the socket counters
    // include.
    let sender = a.control.counters().node;
    let receiver = b.control.counters().node;
    assert!(
        sender.wire_bytes_out > 100 && receiver.wire_bytes_in > 100,
        "{sender:?} {receiver:?}"
    );
}

#[tokio::test]
async fn known_host_connects_during_handshake_flood() {
    let mut small = config(90, TransportKind::Net);
    small.limits.pending_inbound_max = 2;
    small.timing.handshake = 10 * TIMEOUT;
    let mut besieged = start(small).await;
    let mut member = Node::new(91, TransportKind::Net).await;
    let door = (
        "127.0.0.1",
        mesh30k_p2p::port_of(&besieged.address).unwrap(),
    );
    let _mute = [(); 2].map(|()| std::net::TcpStream::connect(door).unwrap());
    let unregistered = Node::new(92, TransportKind::Net).await;
    assert!(
        unregistered
            .control
            .dial(besieged.full_address())
            .await
            .is_err(),
        "a place was left"
    );
    besieged
        .control
        .add_address(member.id(), member.address.clone())
        .unwrap();
    // Commands are executed in order, so this waits for the previous one.
    besieged.control.subscribe("any").await.unwrap();
    connect(&mut member, &mut besieged).await;
}

mod extended {
    use super::*;

    #[tokio::test]
    #[ignore = "needs IPv6: make test-all"]
    async fn listens_on_both_address_families_at_one_port() {
        std::net::TcpListener::bind("[::1]:0").expect("this test needs IPv6");
        let port = mesh30k_p2p::port_of(&free_tcp_address()).unwrap();
        let mut both = config(1, TransportKind::Net);
        both.listen = ["ip4/0.0.0.0", "ip6/::"]
            .map(|any| format!("/{any}/tcp/{port}").parse().unwrap())
            .to_vec();
        let _first = start(both.clone()).await;
        both.listen.remove(0);
        assert!(matches!(spawn(both), Err(SpawnError::Listen { .. })));
    }
}

#[tokio::test]
async fn node_cannot_answer_for_another_identity() {
    let dialler = Node::new(1, TransportKind::Net).await;
    let impostor = Node::new(2, TransportKind::Net).await;
    let wanted = Node::new(3, TransportKind::Net).await.id();

    let address = format!("{}/p2p/{wanted}", impostor.address);
    dialler
        .control
        .dial(address.parse().unwrap())
        .await
        .unwrap_err();
    assert!(dialler.control.peers().is_empty());
}

#[tokio::test]
async fn eavesdropper_cannot_read_a_message() {
    const SECRET: &[u8] = b"the quarterly figures";
    let mut sender = Node::new(1, TransportKind::Net).await;
    let receiver = Node::new(2, TransportKind::Net).await;
    let mut inbox = receiver.control.accept(Lane::EVENT).unwrap();

    let tap = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = tap.local_addr().unwrap().port();
    let tapped = format!("/ip4/127.0.0.1/tcp/{port}/p2p/{}", receiver.id());
    let exchange = async {
        sender.control.dial(tapped.parse().unwrap()).await.unwrap();
        sender.up(receiver.id()).await;
        let body = Bytes::from_static(SECRET);
        sender
            .control
            .notify(receiver.id(), Lane::EVENT, body)
            .unwrap();
        inbox.recv().await.unwrap().body
    };

    let mut seen = Vec::new();
    tokio::select! {
        body = exchange => assert_eq!(body, SECRET),
        () = eavesdrop(tap, &receiver.address, &mut seen) => panic!("the connection has closed"),
    }
    assert!(!seen.windows(SECRET.len()).any(|bytes| bytes == SECRET));
}

/// Forwards one connection to `target`, and records what the dialler sends.
async fn eavesdrop(tap: TcpListener, target: &Multiaddr, seen: &mut Vec<u8>) {
    let target = target.to_string();
    let port = target.rsplit('/').next().unwrap();
    let (mut from_dialler, mut to_dialler) = tap.accept().await.unwrap().0.into_split();
    let onward = TcpStream::connect(format!("127.0.0.1:{port}")).await;
    let (mut from_target, mut to_target) = onward.unwrap().into_split();

    let record = async {
        let mut chunk = [0; 1_024];
        while let Ok(count @ 1..) = from_dialler.read(&mut chunk).await {
            seen.extend_from_slice(&chunk[..count]);
            to_target.write_all(&chunk[..count]).await.unwrap();
        }
    };
    tokio::select! {
        () = record => {}
        _ = tokio::io::copy(&mut from_target, &mut to_dialler) => {}
    }
}
