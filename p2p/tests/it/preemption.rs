//! Preemption of slow readers on TCP streams. Only Linux has loopback addresses in several
//! prefixes.
#![cfg(target_os = "linux")]

use std::time::Duration;

use bytes::Bytes;
use futures::{AsyncReadExt as _, AsyncWriteExt as _};
use libp2p::Stream;
use mesh30k_p2p::{Inbox, Lane, PeerClass, PeerClassifier, Reply, TransportKind};
use tokio::time::timeout;

use crate::hostile::{Hostile, read_frame, requests};
use crate::support::{Node, TIMEOUT, config, eventually, start};

/// Two responses of the largest size use all the buffers of unregistered peers.
const LARGE: Lane = Lane::new("large")
    .with_max_body_bytes(12 << 20)
    .with_max_request_bytes(1 << 10);
/// More than a peer's own budget, so it needs a shared buffer.
const ANSWER_BYTES: usize = 64 << 10;
/// Lane frame kinds.
const RESPONSE: u8 = 2;
const BUSY: u8 = 3;

/// A node whose buffers are held by two peers that do not read.
struct Exhausted {
    node: Node,
    inbox: Inbox,
    unread: Vec<Stream>,
    /// A peer in another address prefix.
    newcomer: Hostile,
}

impl Exhausted {
    async fn new() -> Self {
        let mut config = config(1, TransportKind::Net);
        config.classifier = PeerClassifier::new(|_| PeerClass::Unregistered);
        // Only preemption may end a stream.
        config.timing.stall_timeout = 10 * TIMEOUT;
        let mut node = start(config).await;
        let inbox = node.control.accept(LARGE).unwrap();
        let newcomer = Hostile::dialled_at("/ip4/127.0.1.1/tcp/0", &mut node).await;
        let mut scene = Self {
            node,
            inbox,
            unread: Vec::new(),
            newcomer,
        };
        let largest = Bytes::from(vec![7; LARGE.max_body_bytes()]);
        for _ in 0..2 {
            let mut slow_reader = Hostile::connected_to(&mut scene.node).await;
            let mut stream = slow_reader.open(LARGE).await;
            scene.request(&mut stream).await.send(largest.clone());
            scene.unread.push(stream);
        }
        assert_eq!(
            scene.node.control.counters().lanes["large"].answers_dropped,
            0
        );
        scene
    }

    /// Sends a request, and returns the node's handle for the response.
    async fn request(&mut self, stream: &mut Stream) -> Reply {
        stream.write_all(&requests(1)).await.unwrap();
        stream.flush().await.unwrap();
        timeout(TIMEOUT, self.inbox.recv())
            .await
            .unwrap()
            .unwrap()
            .reply
            .unwrap()
    }
}

#[tokio::test]
async fn new_prefix_gets_its_answer_and_one_slow_reader_loses_its_stream() {
    let mut scene = Exhausted::new().await;
    let mut stream = scene.newcomer.open(LARGE).await;
    let answer = Bytes::from(vec![7; ANSWER_BYTES]);
    let after_grace_period = async {
        loop {
            scene.request(&mut stream).await.send(answer.clone());
            match read_frame(&mut stream).await {
                (BUSY, ..) => tokio::time::sleep(Duration::from_millis(100)).await,
                (kind, _, body) => return (kind, body.len()),
            }
        }
    };
    let frame = timeout(TIMEOUT, after_grace_period)
        .await
        .expect("the slow readers keep all buffers");
    assert_eq!(frame, (RESPONSE, ANSWER_BYTES));

    // This is more than flow control has let the node send so far.
    let mut received = vec![0; 1 << 20];
    let mut open_streams = 0;
    for unread in &mut scene.unread {
        let read = timeout(TIMEOUT, unread.read_exact(&mut received))
            .await
            .unwrap();
        open_streams += usize::from(read.is_ok());
    }
    assert_eq!(open_streams, 1);
}

#[tokio::test]
async fn request_on_a_closed_stream_preempts_nobody() {
    let mut scene = Exhausted::new().await;
    let mut closed = scene.newcomer.open(LARGE).await;
    let on_closed = scene.request(&mut closed).await;
    closed.close().await.unwrap();
    // The node then ends its side, with a clean close or a reset.
    let mut rest = Vec::new();
    let _ = timeout(TIMEOUT, closed.read_to_end(&mut rest))
        .await
        .expect("the stream stays open");
    let mut open = scene.newcomer.open(LARGE).await;
    let on_open = scene.request(&mut open).await;

    // This needs more than half of the buffers to be slow, so the other reader is slow too.
    eventually("the grace period ends", || {
        on_open.preempt_slow_peers(ANSWER_BYTES)
    })
    .await;
    assert!(
        !on_closed.preempt_slow_peers(ANSWER_BYTES),
        "a closed stream has preempted a reader"
    );
    assert!(
        on_open.preempt_slow_peers(ANSWER_BYTES),
        "the other reader still holds its buffer"
    );
}
