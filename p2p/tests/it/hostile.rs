//! Tests with an adversarial peer that completes the handshake and then misbehaves on a lane.

#![expect(
    unreachable_code,
    reason = "the `NetworkBehaviour` derive forwards events of the type `!`"
)]

use std::time::Duration;

use bytes::Bytes;
use futures::{AsyncReadExt, AsyncWriteExt, StreamExt};
use libp2p::swarm::{NetworkBehaviour, SwarmEvent};
use libp2p::{Multiaddr, PeerId, Stream, StreamProtocol, Swarm, identify, noise, tcp, yamux};
use mesh30k_p2p::{Event, Lane, MAX_STRIKES, Refusal, TransportKind};

use crate::support::{Node, TIMEOUT, connect, eventually};

#[derive(NetworkBehaviour)]
struct Behaviour {
    identify: identify::Behaviour,
    streams: libp2p_stream::Behaviour,
}

/// An adversarial peer that is connected to the node under test. Its swarm runs in the background.
pub(crate) struct Hostile {
    streams: libp2p_stream::Control,
    victim: PeerId,
    id: PeerId,
}

fn swarm() -> Swarm<Behaviour> {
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
            streams: libp2p_stream::Behaviour::new(),
        })
        .unwrap()
        .with_swarm_config(|c| c.with_idle_connection_timeout(TIMEOUT))
        .build()
}

impl Hostile {
    pub(crate) async fn connected_to(victim: &mut Node) -> Self {
        let mut swarm = swarm();
        let streams = swarm.behaviour().streams.new_control();
        let id = *swarm.local_peer_id();
        swarm.dial(victim.address.clone()).unwrap();
        tokio::spawn(run(swarm));
        victim.up(id).await;
        Self {
            streams,
            victim: victim.id(),
            id,
        }
    }

    /// Listens on `address` and lets the victim dial it, so that the victim sees the peer in that
    /// address prefix.
    #[cfg(target_os = "linux")]
    pub(crate) async fn dialled_at(address: &str, victim: &mut Node) -> Self {
        let mut swarm = swarm();
        let streams = swarm.behaviour().streams.new_control();
        let id = *swarm.local_peer_id();
        swarm.listen_on(address.parse().unwrap()).unwrap();
        let bound = loop {
            if let SwarmEvent::NewListenAddr { address, .. } = swarm.select_next_some().await {
                break address;
            }
        };
        tokio::spawn(run(swarm));
        victim
            .control
            .dial(bound.with_p2p(id).unwrap())
            .await
            .unwrap();
        victim.up(id).await;
        Self {
            streams,
            victim: victim.id(),
            id,
        }
    }

    /// Opens a stream on the lane and reads the `Ready` frame.
    pub(crate) async fn open(&mut self, lane: Lane) -> Stream {
        let protocol = StreamProtocol::try_from_owned(lane.to_string()).unwrap();
        let mut stream = self
            .streams
            .open_stream(self.victim, protocol)
            .await
            .unwrap();
        let (kind, id, version) = read_frame(&mut stream).await;
        assert_eq!((kind, id), (5, 0));
        assert!(version.starts_with(b"mesh30k/"));
        stream
    }

    /// Sends bytes and waits until the victim closes the stream.
    async fn send_garbage(&mut self, bytes: &[u8]) {
        let mut stream = self.open(Lane::EVENT).await;
        stream.write_all(bytes).await.unwrap();
        stream.flush().await.unwrap();
        let mut rest = Vec::new();
        // Both a clean close and a reset are acceptable.
        let _ = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut rest))
            .await
            .expect("the stream stays open");
        assert_eq!(rest, b"");
    }
}

async fn run(mut swarm: Swarm<Behaviour>) {
    loop {
        if let SwarmEvent::ConnectionClosed { .. } = swarm.select_next_some().await {
            return;
        }
    }
}

/// Reads a frame, and returns its kind, id and body.
pub(crate) async fn read_frame(stream: &mut Stream) -> (u8, u64, Vec<u8>) {
    let mut kind = [0];
    stream.read_exact(&mut kind).await.unwrap();
    let id = read_varint(stream).await;
    let mut body = vec![0; read_varint(stream).await as usize];
    stream.read_exact(&mut body).await.unwrap();
    (kind[0], id, body)
}

async fn read_varint(stream: &mut Stream) -> u64 {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let mut byte = [0];
        stream.read_exact(&mut byte).await.unwrap();
        value |= u64::from(byte[0] & 0x7f) << shift;
        if byte[0] < 0x80 {
            break;
        }
    }
    value
}

const OVERSIZED: &[u8] = &[0, 0, 0xff, 0xff, 0xff, 0xff, 0x0f];
const PADDED: &[u8] = &[0, 0x80, 0, 0];
const UNKNOWN_KIND: &[u8] = &[77, 1, 0];
const OUT_OF_PLACE: &[u8] = &[2, 1, 0];

#[tokio::test]
async fn malformed_frames_close_stream_then_ban_peer() {
    let mut node = Node::new(1, TransportKind::Net).await;
    let mut honest = Node::new(2, TransportKind::Net).await;
    connect(&mut honest, &mut node).await;
    let mut inbox = node.control.accept(Lane::EVENT).unwrap();
    let hostile_batches: [&[&[u8]]; 2] = [
        &[OVERSIZED, UNKNOWN_KIND, OUT_OF_PLACE],
        &[PADDED, OVERSIZED, PADDED],
    ];
    for batch in hostile_batches {
        let mut hostile = Hostile::connected_to(&mut node).await;
        for garbage in batch {
            hostile.send_garbage(garbage).await;
        }
        let reason = node
            .until(|event| match event {
                Event::PeerRefused { peer, reason } if peer == hostile.id => Some(reason),
                _ => None,
            })
            .await;
        assert_eq!(reason, Refusal::Strikes { count: MAX_STRIKES });
        node.down(hostile.id).await;
    }
    let counters = node.control.counters().node;
    assert_eq!(
        (
            counters.garbage_frames,
            counters.unexpected_frames,
            counters.peers_refused
        ),
        (5, 1, 2)
    );

    honest
        .control
        .notify(node.id(), Lane::EVENT, Bytes::from_static(b"still here?"))
        .unwrap();
    assert_eq!(
        inbox.recv().await.unwrap().body,
        Bytes::from_static(b"still here?")
    );
    assert!(node.control.is_connected(&honest.id()));
}

#[tokio::test]
async fn truncated_frame_on_live_connection_is_counted() {
    let mut node = Node::new(1, TransportKind::Net).await;
    let _inbox = node.control.accept(Lane::EVENT).unwrap();
    let mut stays = Hostile::connected_to(&mut node).await;
    let mut stream = stays.open(Lane::EVENT).await;
    stream.write_all(&[0, 0, 20]).await.unwrap();
    stream.close().await.unwrap();
    eventually("the cut frame is counted", || {
        node.control.counters().node.truncated_frames == 1
    })
    .await;
    assert!(
        node.control.is_connected(&stays.id),
        "one strike is not enough"
    );
}

#[tokio::test]
async fn refuses_streams_over_per_peer_limit() {
    let mut node = Node::new(1, TransportKind::Net).await;
    let _inbox = node.control.accept(Lane::EVENT).unwrap();
    let mut greedy = Hostile::connected_to(&mut node).await;
    let mut held = Vec::new();
    for _ in 0..4 {
        held.push(greedy.open(Lane::EVENT).await);
    }
    let protocol = StreamProtocol::try_from_owned(Lane::EVENT.to_string()).unwrap();
    let mut fifth = greedy
        .streams
        .open_stream(greedy.victim, protocol)
        .await
        .unwrap();
    let mut nothing = [0; 1];
    let read = tokio::time::timeout(TIMEOUT, fifth.read(&mut nothing))
        .await
        .unwrap();
    assert!(matches!(read, Ok(0) | Err(_)));
    assert_eq!(node.control.counters().lanes["event"].streams_refused, 1);
    // Closing a stream frees its slot.
    held.pop().unwrap().close().await.unwrap();
    eventually("a place is free", || {
        node.control.counters().lanes["event"].frames_in == 0
    })
    .await;
}

/// Encodes `count` requests with small bodies and ids starting at 1. `count` must be below 128.
pub(crate) fn requests(count: u8) -> Vec<u8> {
    (1..=count).flat_map(|id| [1, id, 1, b'?']).collect()
}

#[tokio::test]
async fn non_reading_peer_is_bounded_and_disconnected() {
    const STREAMS: usize = 4;
    const OF_STREAM: u8 = 100;
    const LARGE: Lane = Lane::new("large")
        .with_max_body_bytes(4 << 20)
        .with_max_request_bytes(1 << 10);
    let mut config = crate::support::config(1, TransportKind::Net);
    config.timing.stall_timeout = Duration::from_millis(500);
    let mut node = crate::support::start(config).await;
    let mut inbox = node.control.accept(LARGE).unwrap();
    let mut hostile = Hostile::connected_to(&mut node).await;
    let mut streams = Vec::new();
    for _ in 0..STREAMS {
        let mut stream = hostile.open(LARGE).await;
        stream.write_all(&requests(OF_STREAM)).await.unwrap();
        stream.flush().await.unwrap();
        streams.push(stream);
    }
    let mut replies = Vec::new();
    while replies.len() < STREAMS * usize::from(OF_STREAM) {
        replies.extend(inbox.recv().await.unwrap().reply);
    }
    let answer = Bytes::from(vec![7; LARGE.max_body_bytes()]);
    for reply in replies {
        reply.send(answer.clone());
    }
    assert_eq!(
        node.control.counters().lanes["large"].answers_dropped,
        397,
        "12 MiB wait for one peer, no more"
    );
    let reason = node
        .until(|event| match event {
            Event::PeerRefused { peer, reason } if peer == hostile.id => Some(reason),
            _ => None,
        })
        .await;
    assert_eq!(
        (reason, node.control.counters().node.stalled),
        (Refusal::Stalled, 1)
    );
    node.down(hostile.id).await;
}

#[tokio::test]
async fn unidentified_peer_is_banned() {
    let mut config = crate::support::config(1, TransportKind::Net);
    config.timing.identify = Duration::from_millis(200);
    let mut node = crate::support::start(config).await;
    let address: Multiaddr = node.address.clone();
    let mut silent = libp2p::SwarmBuilder::with_new_identity()
        .with_tokio()
        .with_tcp(
            tcp::Config::default(),
            noise::Config::new,
            yamux::Config::default,
        )
        .unwrap()
        .with_behaviour(|_| libp2p_stream::Behaviour::new())
        .unwrap()
        .with_swarm_config(|c| c.with_idle_connection_timeout(TIMEOUT))
        .build();
    silent.dial(address).unwrap();
    tokio::spawn(async move {
        loop {
            silent.select_next_some().await;
        }
    });
    let reason = node
        .until(|event| match event {
            Event::PeerRefused { reason, .. } => Some(reason),
            _ => None,
        })
        .await;
    assert_eq!(reason, Refusal::Unidentified);
    assert_eq!(node.control.counters().node.unidentified, 1);
}
