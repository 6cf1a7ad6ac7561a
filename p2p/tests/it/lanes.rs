//! Lane tests: requests and notices, including overload, unreachable peers and stream failures.

use std::time::Duration;

use bytes::Bytes;
use mesh30k_p2p::{
    AcceptError, INBOX_FRAMES, Inbox, Lane, NotifyError, PeerClass, RateLimit, RequestError,
    TransportKind,
};

use crate::support::{BOTH, Node, TIMEOUT, config, connect, eventually, pair, start};

const ECHO: Lane = Lane::new("echo");

/// Responds to every request with the request's body.
fn echo(mut inbox: Inbox) {
    tokio::spawn(async move {
        while let Some(inbound) = inbox.recv().await {
            if let Some(reply) = inbound.reply {
                reply.send(inbound.body);
            }
        }
    });
}

async fn ask(from: &Node, to: &Node, lane: Lane, body: Bytes) -> Result<Bytes, RequestError> {
    from.control.request(to.id(), lane, body, TIMEOUT).await
}

/// A peer may have four streams on a lane. Those of closed connections must not count.
#[tokio::test]
async fn lane_works_after_the_server_has_closed_many_connections() {
    let mut settings = config(1, TransportKind::Memory);
    settings.timing.refusal = Duration::from_millis(10);
    let mut server = start(settings).await;
    let mut client = Node::new(2, TransportKind::Memory).await;
    echo(server.control.accept(ECHO).unwrap());
    client
        .control
        .reserve(server.id(), vec![server.address.clone()])
        .unwrap();
    for closed in 0..6 {
        server.up(client.id()).await;
        let answered = tokio::time::timeout(TIMEOUT, async {
            while ask(&client, &server, ECHO, "hello".into()).await.is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
        assert!(
            answered.await.is_ok(),
            "no answer after {closed} closed connections"
        );
        for _ in 0..mesh30k_p2p::MAX_STRIKES {
            server.control.blame(client.id());
        }
        server.down(client.id()).await;
        client.down(server.id()).await;
    }
}

#[tokio::test]
async fn serves_concurrent_requests_in_both_directions() {
    for kind in BOTH {
        let (a, b) = pair(kind).await;
        echo(a.control.accept(ECHO).unwrap());
        echo(b.control.accept(ECHO).unwrap());
        let requests = (0..200_u32).map(|n| {
            let a = &a;
            let b = &b;
            async move {
                let (from, to) = if n % 2 == 0 { (a, b) } else { (b, a) };
                let body = Bytes::from(vec![n as u8; n as usize * 40]);
                assert_eq!(ask(from, to, ECHO, body.clone()).await.unwrap(), body);
            }
        });
        futures::future::join_all(requests).await;
    }
}

#[tokio::test]
async fn first_requests_of_many_peers_succeed_at_the_same_moment() {
    let mut server = Node::new(100, TransportKind::Memory).await;
    echo(server.control.accept(ECHO).unwrap());
    let mut clients = Vec::new();
    for number in 1..=8 {
        let mut client = Node::new(number, TransportKind::Memory).await;
        connect(&mut client, &mut server).await;
        clients.push(client);
    }
    let requests = clients
        .iter()
        .map(|client| ask(client, &server, ECHO, Bytes::new()));
    futures::future::try_join_all(requests).await.unwrap();
}

#[tokio::test]
async fn responses_may_arrive_out_of_order() {
    let (a, b) = pair(TransportKind::Memory).await;
    let mut inbox = b.control.accept(ECHO).unwrap();
    let server = tokio::spawn(async move {
        let first = inbox.recv().await.unwrap();
        let second = inbox.recv().await.unwrap();
        second.reply.unwrap().send(second.body);
        first.reply.unwrap().send(first.body);
    });
    let (one, two) = futures::future::join(
        ask(&a, &b, ECHO, Bytes::from_static(b"one")),
        ask(&a, &b, ECHO, Bytes::from_static(b"two")),
    )
    .await;
    assert_eq!(
        (one.unwrap(), two.unwrap()),
        (Bytes::from_static(b"one"), Bytes::from_static(b"two"))
    );
    server.await.unwrap();
}

#[tokio::test]
async fn notices_arrive_in_order() {
    for kind in BOTH {
        let (a, b) = pair(kind).await;
        let mut inbox = b.control.accept(ECHO).unwrap();
        for n in 0..300_u32 {
            a.control
                .notify(b.id(), ECHO, Bytes::copy_from_slice(&n.to_be_bytes()))
                .unwrap();
        }
        for n in 0..300_u32 {
            let notice = tokio::time::timeout(TIMEOUT, inbox.recv())
                .await
                .unwrap()
                .unwrap();
            assert_eq!(
                (notice.peer, &notice.body[..]),
                (a.id(), &n.to_be_bytes()[..])
            );
            assert!(notice.reply.is_none());
        }
    }
}

#[tokio::test]
async fn enforces_body_size_limit_at_sender() {
    for kind in BOTH {
        let (a, b) = pair(kind).await;
        echo(b.control.accept(Lane::RAFT_APPEND).unwrap());
        let max = Lane::RAFT_APPEND.max_body_bytes();
        let body = Bytes::from(vec![7; max]);
        assert_eq!(
            ask(&a, &b, Lane::RAFT_APPEND, body.clone()).await.unwrap(),
            body
        );
        let long = Bytes::from(vec![7; max + 1]);
        let too_large = ask(&a, &b, Lane::RAFT_APPEND, long.clone()).await;
        assert_eq!(
            too_large,
            Err(RequestError::TooLarge {
                lane: "raft-append",
                bytes: max + 1,
                max
            })
        );
        let too_large = a.control.notify(b.id(), Lane::RAFT_APPEND, long);
        assert_eq!(
            too_large,
            Err(NotifyError::TooLarge {
                lane: "raft-append",
                bytes: max + 1,
                max
            })
        );
    }
}

#[tokio::test]
async fn lane_dials_known_address_on_demand() {
    let a = Node::new(1, TransportKind::Net).await;
    let b = Node::new(2, TransportKind::Net).await;
    echo(b.control.accept(ECHO).unwrap());
    a.control.add_address(b.id(), b.address.clone()).unwrap();
    assert_eq!(
        ask(&a, &b, ECHO, Bytes::from_static(b"hi")).await.unwrap(),
        Bytes::from_static(b"hi")
    );
}

#[tokio::test]
async fn fails_fast_on_unreachable_peer_or_unserved_lane() {
    let (a, b) = pair(TransportKind::Memory).await;
    let unregistered = Node::new(3, TransportKind::Memory).await;
    assert_eq!(
        ask(&a, &unregistered, ECHO, Bytes::new()).await,
        Err(RequestError::Unreachable {
            peer: unregistered.id()
        })
    );
    assert_eq!(
        ask(&a, &b, ECHO, Bytes::new()).await,
        Err(RequestError::NotServed {
            peer: b.id(),
            lane: "echo"
        })
    );
    assert_eq!(
        ask(&a, &a, ECHO, Bytes::new()).await,
        Err(RequestError::ToSelf)
    );
    // Once the peer serves the lane, requests recover automatically.
    echo(b.control.accept(ECHO).unwrap());
    assert!(matches!(
        b.control.accept(ECHO),
        Err(AcceptError::Taken { lane: "echo" })
    ));
    loop {
        match ask(&a, &b, ECHO, Bytes::new()).await {
            Ok(_) => break,
            Err(error) => assert_eq!(
                error,
                RequestError::NotServed {
                    peer: b.id(),
                    lane: "echo"
                }
            ),
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn full_inbox_sheds_load_and_recovers() {
    let (a, b) = pair(TransportKind::Memory).await;
    let mut inbox = b.control.accept(ECHO).unwrap();
    let share = INBOX_FRAMES / 2;
    for _ in 0..share + 100 {
        a.control
            .notify(b.id(), ECHO, Bytes::from_static(b"n"))
            .unwrap();
    }
    assert_eq!(
        ask(&a, &b, ECHO, Bytes::new()).await,
        Err(RequestError::Busy)
    );
    let lane = b.control.counters().lanes["echo"];
    assert_eq!((lane.inbox_dropped, lane.busy_answers), (100, 1));
    for _ in 0..share {
        assert!(inbox.try_recv().is_some());
    }
    assert!(inbox.try_recv().is_none());
    echo(inbox);
    assert!(ask(&a, &b, ECHO, Bytes::new()).await.is_ok());
}

#[tokio::test]
async fn enforces_rate_limit_and_minimum_peer_class() {
    const RATE_LIMIT: RateLimit = RateLimit {
        name: "test",
        from: PeerClass::Member,
        per_minute: 2,
        at_once: 1,
    };
    let (a, b) = pair(TransportKind::Memory).await;
    let mut inbox = b.control.accept(ECHO).unwrap();
    tokio::spawn(async move {
        while let Some(inbound) = inbox.recv().await {
            match (inbound.admit(&RATE_LIMIT), inbound.reply) {
                (Ok(_pass), Some(reply)) => reply.send(inbound.body),
                (Err(over), Some(reply)) => reply.refuse(&over.to_string()),
                (_, None) => {}
            }
        }
    });
    for _ in 0..2 {
        assert!(ask(&a, &b, ECHO, Bytes::new()).await.is_ok());
    }
    let refused = ask(&a, &b, ECHO, Bytes::new()).await.unwrap_err();
    assert!(refused.to_string().contains("2 per minute"), "{refused}");

    let _validators = b
        .control
        .accept(Lane::new("vote").only_from(PeerClass::Validator))
        .unwrap();
    let vote = Lane::new("vote");
    let refused = ask(&a, &b, vote, Bytes::new()).await;
    assert_eq!(
        refused,
        Err(RequestError::Refused {
            reason: "lane /mesh30k/vote/1 is restricted to validators".to_owned()
        })
    );
    a.control.notify(b.id(), vote, Bytes::new()).unwrap();
    eventually("the notice is left out", || {
        b.control.counters().lanes["vote"].not_admitted == 2
    })
    .await;
}

#[tokio::test]
async fn dropped_or_refused_reply_reports_reason() {
    let (a, b) = pair(TransportKind::Memory).await;
    let mut inbox = b.control.accept(ECHO).unwrap();
    tokio::spawn(async move {
        drop(inbox.recv().await);
        inbox
            .recv()
            .await
            .unwrap()
            .reply
            .unwrap()
            .refuse("not today");
        inbox
            .recv()
            .await
            .unwrap()
            .reply
            .unwrap()
            .send(Bytes::from(vec![0; ECHO.max_body_bytes() + 1]));
    });
    let refused = |reason: &str| {
        Err(RequestError::Refused {
            reason: reason.to_owned(),
        })
    };
    assert_eq!(
        ask(&a, &b, ECHO, Bytes::new()).await,
        refused("the request was dropped without a response")
    );
    assert_eq!(ask(&a, &b, ECHO, Bytes::new()).await, refused("not today"));
    let reason =
        "response of 1048577 bytes exceeds the limit of 1048576 bytes on lane /mesh30k/echo/1";
    assert_eq!(ask(&a, &b, ECHO, Bytes::new()).await, refused(reason));
}

#[tokio::test]
async fn distance_does_not_count_against_the_service_time() {
    let mut distant = config(1, TransportKind::Net);
    distant.link_delays = "600-600".parse().unwrap();
    let a = start(distant).await;
    let b = Node::new(2, TransportKind::Net).await;
    echo(b.control.accept(ECHO).unwrap());
    a.control.add_address(b.id(), b.address.clone()).unwrap();

    // This includes the dial and the opening of the stream.
    let service_time = Duration::from_millis(500);
    let answer = a.control.request(b.id(), ECHO, Bytes::new(), service_time);
    assert_eq!(answer.await, Ok(Bytes::new()));
}

#[tokio::test]
async fn late_response_after_timeout_is_harmless() {
    let (a, b) = pair(TransportKind::Memory).await;
    let mut inbox = b.control.accept(ECHO).unwrap();
    let short = Duration::from_millis(50);
    let late = a
        .control
        .request(b.id(), ECHO, Bytes::from_static(b"late"), short)
        .await;
    assert_eq!(
        late,
        Err(RequestError::Timeout {
            peer: b.id(),
            lane: "echo",
            after: short
        })
    );
    assert_eq!(a.control.counters().lanes["echo"].requests_failed, 1);
    let inbound = inbox.recv().await.unwrap();
    inbound.reply.unwrap().send(inbound.body);
    echo(inbox);
    assert_eq!(
        ask(&a, &b, ECHO, Bytes::from_static(b"next"))
            .await
            .unwrap(),
        Bytes::from_static(b"next")
    );
    assert_eq!(a.control.counters().node.unexpected_frames, 0);
}

#[tokio::test]
async fn broken_stream_fails_pending_requests_immediately() {
    for kind in BOTH {
        let (a, b) = pair(kind).await;
        let mut inbox = b.control.accept(ECHO).unwrap();
        let control = a.control.clone();
        let peer = b.id();
        let pending =
            tokio::spawn(
                async move { control.request(peer, ECHO, Bytes::new(), TIMEOUT * 2).await },
            );
        let held = inbox.recv().await.unwrap();
        b.control.shutdown().await;
        let failed = tokio::time::timeout(TIMEOUT, pending)
            .await
            .unwrap()
            .unwrap();
        assert_eq!(failed, Err(RequestError::Lost));
        drop(held);
        assert!(inbox.recv().await.is_none());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn non_runtime_threads_send_and_receive() {
    let (a, b) = pair(TransportKind::Memory).await;
    let a_id = a.id();
    let b_id = b.id();
    let mut inbox = b.control.accept(ECHO).unwrap();
    let a = a.control.clone();
    let b = b.control.clone();
    let receiver = std::thread::spawn(move || {
        let inbound = inbox.blocking_recv().unwrap();
        b.notify(inbound.peer, Lane::EVENT, inbound.body).unwrap();
    });
    let mut back = a.accept(Lane::EVENT).unwrap();
    let sender = std::thread::spawn(move || {
        a.notify(b_id, ECHO, Bytes::from_static(b"there and back"))
            .unwrap();
        let back = back.blocking_recv().unwrap();
        assert_eq!(
            (back.peer, back.body),
            (b_id, Bytes::from_static(b"there and back"))
        );
        a
    });
    tokio::task::spawn_blocking(move || {
        receiver.join().unwrap();
        sender.join().unwrap();
    })
    .await
    .unwrap();
    assert_ne!(a_id, b_id);
}

#[tokio::test]
async fn undeliverable_notices_are_dropped_and_counted() {
    let a = Node::new(1, TransportKind::Memory).await;
    let unregistered = Node::new(2, TransportKind::Memory).await;
    for _ in 0..10 {
        a.control
            .notify(unregistered.id(), ECHO, Bytes::new())
            .unwrap();
    }
    eventually("ten notices dropped", || {
        a.control.counters().lanes["echo"].notices_dropped == 10
    })
    .await;
}

/// Returns a client, and a server that cannot decode any message.
async fn pair_that_fails_with(cause: mesh30k_p2p::Undecodable) -> (Node, Node) {
    let (client, server) = pair(TransportKind::Memory).await;
    let mut inbox = server.control.accept(ECHO).unwrap();
    tokio::spawn(async move {
        while let Some(mut inbound) = inbox.recv().await {
            assert_eq!(inbound.decode::<()>(|_| Err(cause)), None);
        }
    });
    (client, server)
}

#[tokio::test]
async fn flood_of_unknown_requests_is_rate_limited_without_a_strike() {
    let (a, b) = pair_that_fails_with(mesh30k_p2p::Undecodable::Unknown).await;
    for _ in 0..600 {
        assert_eq!(
            ask(&a, &b, ECHO, Bytes::new()).await,
            Err(RequestError::Unsupported)
        );
    }
    for _ in 0..3 * mesh30k_p2p::MAX_STRIKES {
        assert!(matches!(
            ask(&a, &b, ECHO, Bytes::new()).await,
            Err(RequestError::Refused { .. })
        ));
    }
    assert_eq!(b.control.counters().node.misbehaviour, 0);
}

#[tokio::test]
async fn only_a_flood_of_malformed_requests_is_misbehaviour() {
    let (a, b) = pair_that_fails_with(mesh30k_p2p::Undecodable::Malformed).await;
    for _ in 0..601 {
        assert!(matches!(
            ask(&a, &b, ECHO, Bytes::new()).await,
            Err(RequestError::Refused { .. })
        ));
    }
    assert_eq!(b.control.counters().node.misbehaviour, 1);
}
