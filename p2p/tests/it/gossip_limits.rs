//! Gossip's size limits, against a plain gossipsub peer with the limits of release 0.1.
//!
//! Gossipsub drops the stream of a frame that exceeds a limit, and the sender does not notice.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use libp2p::gossipsub::{self, IdentTopic, MessageAuthenticity, MessageId, ValidationMode};
use libp2p::swarm::{NetworkBehaviour, SwarmEvent};
use libp2p::{Swarm, identify, noise, tcp, yamux};
use mesh30k_p2p::{Event, MAX_GOSSIP_BYTES, TransportKind, ValidationResult};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::support::{Node, TIMEOUT, config, start};

/// The wire limit of release 0.1, and the largest payload that it publishes.
const OLD_TRANSMIT_BYTES: usize = 64 << 10;
const OLD_PAYLOAD_BYTES: usize = 63 << 10;
const BURST: u8 = 16;

#[derive(NetworkBehaviour)]
struct Behaviour {
    identify: identify::Behaviour,
    gossip: gossipsub::Behaviour,
}

/// A peer that is subscribed to the topic "block". Its swarm runs in the background.
struct PlainPeer {
    to_publish: mpsc::Sender<Vec<u8>>,
    received: mpsc::Receiver<Vec<u8>>,
}

fn topic() -> IdentTopic {
    IdentTopic::new("/mesh30k/test/block")
}

fn old_limits() -> gossipsub::ConfigBuilder {
    let mut builder = gossipsub::ConfigBuilder::default();
    builder
        .protocol_id_prefix("/mesh30k/test/gossip")
        .validation_mode(ValidationMode::Anonymous)
        .message_id_fn(|message| MessageId::new(blake3::hash(&message.data).as_bytes()))
        .max_transmit_size(OLD_TRANSMIT_BYTES);
    builder
}

impl PlainPeer {
    /// Returns once each side knows of the other's subscription.
    async fn connected_to(node: &mut Node, limits: &gossipsub::ConfigBuilder) -> Self {
        node.control.subscribe("block").await.unwrap();
        let mut swarm = swarm(limits);
        swarm.behaviour_mut().gossip.subscribe(&topic()).unwrap();
        swarm.dial(node.address.clone()).unwrap();
        while !matches!(
            swarm.select_next_some().await,
            SwarmEvent::Behaviour(BehaviourEvent::Gossip(gossipsub::Event::Subscribed { .. }))
        ) {}

        let (to_publish, outgoing) = mpsc::channel(1_024);
        let (incoming, received) = mpsc::channel(1_024);
        tokio::spawn(run(swarm, outgoing, incoming));
        let mut peer = Self {
            to_publish,
            received,
        };

        // The peer's subscription travels on the same stream, before this message.
        peer.to_publish.send(b"hello".to_vec()).await.unwrap();
        assert_eq!(next_message(node).await, "hello");
        publish(node, b"welcome".to_vec()).await;
        assert_eq!(peer.next_message().await, b"welcome");
        peer
    }

    async fn next_message(&mut self) -> Vec<u8> {
        let message = timeout(TIMEOUT, self.received.recv()).await;
        message.expect("gossip to the peer has stopped").unwrap()
    }
}

fn swarm(limits: &gossipsub::ConfigBuilder) -> Swarm<Behaviour> {
    let gossip = gossipsub::Behaviour::new(MessageAuthenticity::Anonymous, limits.build().unwrap());
    libp2p::SwarmBuilder::with_new_identity()
        .with_tokio()
        .with_tcp(
            tcp::Config::default(),
            noise::Config::new,
            yamux::Config::default,
        )
        .unwrap()
        .with_behaviour(|key| Behaviour {
            identify: identify::Behaviour::new(identify::Config::new(
                "/mesh30k/test/1".into(),
                key.public(),
            )),
            gossip: gossip.unwrap(),
        })
        .unwrap()
        .with_swarm_config(|config| config.with_idle_connection_timeout(TIMEOUT * 2))
        .build()
}

async fn run(
    mut swarm: Swarm<Behaviour>,
    mut outgoing: mpsc::Receiver<Vec<u8>>,
    incoming: mpsc::Sender<Vec<u8>>,
) {
    loop {
        tokio::select! {
            biased;
            Some(data) = outgoing.recv() => {
                swarm.behaviour_mut().gossip.publish(topic(), data).unwrap();
            }
            event = swarm.select_next_some() => {
                if let SwarmEvent::Behaviour(BehaviourEvent::Gossip(event)) = event
                    && let gossipsub::Event::Message { message, .. } = event
                {
                    let _ = incoming.try_send(message.data);
                }
            }
        }
    }
}

async fn publish(node: &Node, data: Vec<u8>) {
    let published = node.control.publish_checked("block", data.into()).await;
    published.unwrap();
}

async fn next_message(node: &mut Node) -> Bytes {
    let (data, token) = node
        .until(|event| match event {
            Event::Gossip { data, token, .. } => Some((data, token)),
            _ => None,
        })
        .await;
    node.control
        .validate(token, ValidationResult::Accept)
        .unwrap();
    data
}

#[tokio::test]
async fn receives_a_burst_of_the_previous_releases_largest_messages() {
    let mut node = Node::new(1, TransportKind::Net).await;
    let peer = PlainPeer::connected_to(&mut node, &old_limits()).await;

    for number in 0..BURST {
        let message = vec![number; OLD_PAYLOAD_BYTES];
        peer.to_publish.send(message).await.unwrap();
    }
    for number in 0..BURST {
        assert!(next_message(&mut node).await == vec![number; OLD_PAYLOAD_BYTES]);
    }
}

#[tokio::test]
async fn previous_release_receives_a_burst_of_the_largest_messages() {
    let mut node = Node::new(1, TransportKind::Net).await;
    let mut peer = PlainPeer::connected_to(&mut node, &old_limits()).await;

    for number in 0..BURST {
        let message = vec![number; MAX_GOSSIP_BYTES];
        node.control.publish("block", message.into()).unwrap();
    }
    for number in 0..BURST {
        assert!(peer.next_message().await == vec![number; MAX_GOSSIP_BYTES]);
    }
}

#[tokio::test]
async fn message_that_would_use_up_the_next_peers_headroom_is_not_accepted() {
    let mut node = Node::new(1, TransportKind::Net).await;
    let peer = PlainPeer::connected_to(&mut node, &old_limits()).await;

    let oversized = vec![0; OLD_PAYLOAD_BYTES + 1];
    peer.to_publish.send(oversized).await.unwrap();
    peer.to_publish.send(b"next".to_vec()).await.unwrap();
    assert!(next_message(&mut node).await == "next");
}

#[tokio::test]
async fn announced_ids_of_a_busy_topic_fit_the_previous_releases_limit() {
    const HEARTBEAT: Duration = Duration::from_secs(1);
    let mut config = config(1, TransportKind::Net);
    config.timing.gossip_heartbeat = HEARTBEAT;
    let mut node = start(config).await;
    // Only a peer outside the gossip mesh gets IHAVE.
    let mut limits = old_limits();
    limits
        .mesh_outbound_min(0)
        .mesh_n_low(0)
        .mesh_n(0)
        .mesh_n_high(0)
        .heartbeat_initial_delay(Duration::ZERO)
        .heartbeat_interval(HEARTBEAT / 20);
    let mut peer = PlainPeer::connected_to(&mut node, &limits).await;

    for batch in 0..8_u8 {
        for number in 0..100_u8 {
            publish(&node, vec![batch, number]).await;
        }
        for _ in 0..100 {
            peer.next_message().await;
        }
    }
    sleep(HEARTBEAT * 3 / 2).await;

    publish(&node, b"last".to_vec()).await;
    assert_eq!(peer.next_message().await, b"last");
}

#[tokio::test]
async fn peer_that_has_dropped_the_gossip_stream_is_disconnected_without_a_ban() {
    let mut node = Node::new(1, TransportKind::Net).await;
    let mut limits = old_limits();
    limits.max_transmit_size(1 << 10);
    let _peer = PlainPeer::connected_to(&mut node, &limits).await;

    let control = node.control.clone();
    let publisher = tokio::spawn(async move {
        for number in 0..u32::MAX {
            let message = number.to_be_bytes().repeat(1 << 10);
            let _ = control.publish("block", message.into());
            sleep(Duration::from_millis(1)).await;
        }
    });
    node.until(|event| matches!(event, Event::PeerDown { .. }).then_some(()))
        .await;
    publisher.abort();
    assert_eq!(node.control.counters().node.peers_refused, 0);
}
