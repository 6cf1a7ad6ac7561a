//! Gossip tests: messages wait for validation, and only accepted ones are forwarded.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mesh30k_p2p::{
    CommandError, Event, MAX_GOSSIP_BYTES, PublishError, Token, Topology, TransportKind,
    ValidationResult,
};

use crate::support::{BOTH, Node, TIMEOUT, connect, eventually, pair};

async fn message(node: &mut Node) -> (Bytes, Token) {
    node.until(|event| match event {
        Event::Gossip {
            topic, data, token, ..
        } => {
            assert_eq!(topic, "block");
            Some((data, token))
        }
        _ => None,
    })
    .await
}

/// Retries publishing until a peer is subscribed. Subscriptions are exchanged after the connection
/// is established.
async fn publish(node: &Node, data: &Bytes) {
    let published = async {
        loop {
            match node.control.publish_checked("block", data.clone()).await {
                Ok(()) => return,
                Err(PublishError::Gossip(_)) => tokio::time::sleep(Duration::from_millis(5)).await,
                Err(other) => panic!("{other}"),
            }
        }
    };
    tokio::time::timeout(TIMEOUT, published)
        .await
        .expect("no peer subscribed");
}

/// Starts five nodes in a line topology, so that messages must be relayed.
async fn line(kind: TransportKind) -> Vec<Node> {
    let mut nodes = Vec::new();
    for n in 1..=5 {
        let node = Node::new(n, kind).await;
        node.control.subscribe("block").await.unwrap();
        nodes.push(node);
    }
    for n in 0..4 {
        let (left, right) = nodes.split_at_mut(n + 1);
        connect(&mut left[n], &mut right[0]).await;
    }
    nodes
}

#[tokio::test]
async fn forwards_accepted_messages_but_not_rejected_ones() {
    for kind in BOTH {
        let mut nodes = line(kind).await;
        let bad = Bytes::from_static(b"bad");
        let good = Bytes::from_static(b"good");
        publish(&nodes[0], &bad).await;
        publish(&nodes[0], &good).await;
        for node in &mut nodes[1..] {
            loop {
                let (data, token) = message(node).await;
                if data == good {
                    node.control
                        .validate(token, ValidationResult::Accept)
                        .unwrap();
                    break;
                }
                node.control
                    .validate(token, ValidationResult::Reject)
                    .unwrap();
            }
        }
        let received: Vec<_> = nodes
            .iter()
            .map(|n| n.control.counters().node.gossip_received)
            .collect();
        let rejected: Vec<_> = nodes
            .iter()
            .map(|n| n.control.counters().node.gossip_rejected)
            .collect();
        assert_eq!(received, [0, 2, 1, 1, 1], "{kind:?}");
        assert_eq!(rejected, [0, 1, 0, 0, 0], "{kind:?}");
    }
}

#[tokio::test]
async fn validation_timeout_ignores_message_and_counts_late_result() {
    let mut config = crate::support::config(2, TransportKind::Memory);
    config.timing.validation = Duration::from_millis(50);
    let mut a = Node::new(1, TransportKind::Memory).await;
    let mut b = crate::support::start(config).await;
    a.control.subscribe("block").await.unwrap();
    b.control.subscribe("block").await.unwrap();
    connect(&mut a, &mut b).await;
    publish(&a, &Bytes::from_static(b"x")).await;
    let (_, token) = message(&mut b).await;
    eventually("the verdict is missed", || {
        b.control.counters().node.validations_missing == 1
    })
    .await;
    b.control.validate(token, ValidationResult::Accept).unwrap();
    eventually("the late verdict is counted", || {
        b.control.counters().node.validations_late == 1
    })
    .await;
}

#[tokio::test]
async fn publish_failures_report_their_cause() {
    let (a, _b) = pair(TransportKind::Memory).await;
    let long = Bytes::from(vec![0; MAX_GOSSIP_BYTES + 1]);
    assert!(matches!(
        a.control.publish_checked("block", long).await,
        Err(PublishError::TooLarge { .. })
    ));
    let nobody = a
        .control
        .publish_checked("block", Bytes::from_static(b"x"))
        .await;
    assert!(matches!(nobody, Err(PublishError::Gossip(_))), "{nobody:?}");
    assert!(matches!(
        a.control.subscribe("a b").await,
        Err(CommandError::Topic { .. })
    ));
    assert_eq!(a.control.counters().node.publish_failures, 2);
}

#[tokio::test]
async fn delivers_maximum_size_message() {
    let (a, mut b) = pair(TransportKind::Memory).await;
    a.control.subscribe("block").await.unwrap();
    b.control.subscribe("block").await.unwrap();
    let longest = Bytes::from(vec![9; MAX_GOSSIP_BYTES]);
    publish(&a, &longest).await;
    assert_eq!(message(&mut b).await.0, longest);
}

#[tokio::test]
async fn supports_150_topics() {
    let (a, mut b) = pair(TransportKind::Memory).await;
    for sector in 0..150 {
        a.control
            .subscribe(&format!("sector/{sector}"))
            .await
            .unwrap();
        b.control
            .subscribe(&format!("sector/{sector}"))
            .await
            .unwrap();
    }
    b.control.subscribe("block").await.unwrap();
    publish(&a, &Bytes::from_static(b"last")).await;
    assert_eq!(message(&mut b).await.0, Bytes::from_static(b"last"));
}

#[derive(Debug)]
struct AllUrgent;

impl Topology for AllUrgent {
    fn is_urgent_topic(&self, _: &str) -> bool {
        true
    }
}

#[tokio::test]
async fn flooder_cannot_suppress_an_urgent_message_by_forwarding_it_first() {
    let mut config = crate::support::config(1, TransportKind::Memory);
    config.topology = Arc::new(AllUrgent);
    config.timing.validation = TIMEOUT;
    let mut victim = crate::support::start(config).await;
    let mut flooder = Node::new(2, TransportKind::Memory).await;
    let mut honest = Node::new(3, TransportKind::Memory).await;
    victim.control.subscribe("block").await.unwrap();
    for peer in [&mut flooder, &mut honest] {
        peer.control.subscribe("block").await.unwrap();
        connect(peer, &mut victim).await;
    }
    let urgent = Bytes::from_static(b"urgent");
    for junk in 0..64_u8 {
        publish(&flooder, &Bytes::from(vec![junk])).await;
    }
    eventually("the flooder's share is full", || {
        victim.control.counters().node.gossip_received == 64
    })
    .await;
    publish(&flooder, &urgent).await;
    eventually("the first copy is dropped", || {
        victim.control.counters().node.gossip_dropped > 0
    })
    .await;
    publish(&honest, &urgent).await;
    let sender = victim.until(|event| match event {
        Event::Gossip { from, data, .. } if data == urgent => Some(from),
        _ => None,
    });
    assert_eq!(sender.await, honest.id());
}
