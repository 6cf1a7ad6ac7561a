//! Nodes of different versions.

use bytes::Bytes;
use futures::{AsyncReadExt as _, AsyncWriteExt as _, FutureExt as _};
use mesh30k_p2p::{
    Incompatible, Lane, MAX_STRIKES, PeerClass, PeerClassifier, Release, RequestError,
    TransportKind, Version,
};

use crate::support::{Node, TIMEOUT, config, connect, eventually, start};

const ECHO: Lane = Lane::new("echo").open_to_guests().stable();
const PIPE: Lane = Lane::new("pipe").stable();
const WORK: Lane = Lane::new("work");
const WORK_PIPE: Lane = Lane::new("work-pipe");

/// Returns the version 0.`minor`.0, which works with the minor release before it.
const fn version(minor: u16) -> Version {
    Version {
        release: Release([0, minor, 0]),
        oldest_peer: Release([0, minor - 1, 0]),
    }
}

/// Starts an echo server of the version 0.`minor`.0. In a private mesh, it regards every peer as a
/// guest.
async fn node(minor: u8, is_membership_closed: bool) -> Node {
    let mut config = config(minor, TransportKind::Memory);
    config.version = version(minor.into());
    if is_membership_closed {
        config.is_membership_closed = true;
        config.classifier = PeerClassifier::new(|_| PeerClass::Unregistered);
    }
    let node = start(config).await;
    let mut inbox = node.control.accept(ECHO).unwrap();
    tokio::spawn(async move {
        while let Some(inbound) = inbox.recv().await {
            inbound.reply.unwrap().send(inbound.body);
        }
    });
    node
}

async fn ask(from: &Node, to: &Node) -> Result<Bytes, RequestError> {
    from.control
        .request(to.id(), ECHO, Bytes::from_static(b"hello"), TIMEOUT)
        .await
}

#[tokio::test]
async fn adjacent_versions_work_together_and_distant_ones_are_reported_on_both_sides() {
    let mut old = node(1, false).await;
    let mut middle = node(2, false).await;
    let mut new = node(3, false).await;
    connect(&mut old, &mut middle).await;
    connect(&mut middle, &mut new).await;
    connect(&mut old, &mut new).await;

    for (end, own, other, theirs) in [(&old, 1, &new, 3), (&new, 3, &old, 1)] {
        assert_eq!(end.control.version(), version(own));
        assert_eq!(ask(end, &middle).await.unwrap(), "hello");
        assert_eq!(ask(&middle, end).await.unwrap(), "hello");
        let expected = Incompatible {
            own: version(own),
            peer: version(theirs),
        };
        assert_eq!(
            ask(end, other).await,
            Err(RequestError::Incompatible(expected))
        );
        assert_eq!(end.control.incompatible(), [(other.id(), expected)]);
        assert!(!end.control.is_connected(&other.id()));
        let peers: Vec<_> = end
            .control
            .peers()
            .iter()
            .map(|info| (info.peer, info.version))
            .collect();
        assert_eq!(peers, [(middle.id(), Some(version(2)))]);
        assert_eq!(end.control.counters().node.peers_refused, 0);
    }

    old.control.shutdown().await;
    eventually("the report ends with the connection", || {
        new.control.incompatible().is_empty()
    })
    .await;
}

#[tokio::test]
async fn guest_learns_that_its_version_is_too_old() {
    let mut guest = node(1, true).await;
    let mut member = node(3, true).await;
    connect(&mut guest, &mut member).await;
    let expected = Incompatible {
        own: version(1),
        peer: version(3),
    };
    assert_eq!(
        ask(&guest, &member).await,
        Err(RequestError::Incompatible(expected))
    );
}

#[tokio::test]
async fn tunnel_checks_the_version_even_without_identify() {
    let mut old = node(1, true).await;
    let mut middle = node(2, true).await;
    let mut new = node(3, true).await;
    let mut listener = new.control.accept_tunnels(PIPE).unwrap();
    tokio::spawn(async move {
        while let Some((_, pending)) = listener.accept().await {
            let mut stream = pending.confirm().await.unwrap().into_inner();
            // An incompatible opener may have closed the stream already.
            drop(stream.write_all(b"hello").await);
            drop(stream.close().await);
        }
    });
    connect(&mut middle, &mut new).await;
    connect(&mut old, &mut new).await;

    let mut stream = middle
        .control
        .open_tunnel(new.id(), PIPE)
        .await
        .unwrap()
        .into_inner();
    let mut received = [0_u8; 5];
    stream.read_exact(&mut received).await.unwrap();
    assert_eq!(&received, b"hello");
    let expected = Incompatible {
        own: version(1),
        peer: version(3),
    };
    assert_eq!(
        old.control.open_tunnel(new.id(), PIPE).await.err(),
        Some(RequestError::Incompatible(expected))
    );
}

#[tokio::test]
async fn adjacent_versions_decline_other_lanes_and_tunnels_without_a_penalty() {
    let mut old = node(1, false).await;
    let mut new = node(2, false).await;
    connect(&mut old, &mut new).await;

    for (from, to, is_peer_outdated) in [(&old, &new, false), (&new, &old, true)] {
        let mut inbox = to.control.accept(WORK).unwrap();
        let mut listener = to.control.accept_tunnels(WORK_PIPE).unwrap();
        tokio::spawn(async move {
            while let Some((_, pending)) = listener.accept().await {
                drop(pending.confirm().await);
            }
        });
        let reason = from.control.check_version(&to.id(), WORK).unwrap_err();
        assert_eq!(reason.is_peer_outdated(), is_peer_outdated);

        let declined = Some(RequestError::Incompatible(reason));
        from.control.notify(to.id(), WORK, "notice".into()).unwrap();
        for _ in 0..=MAX_STRIKES {
            let request = from.control.request(to.id(), WORK, "job".into(), TIMEOUT);
            assert_eq!(request.await.err(), declined);
            let tunnel = from.control.open_tunnel(to.id(), WORK_PIPE);
            assert_eq!(tunnel.await.err(), declined);
        }

        assert_eq!(ask(from, to).await.unwrap(), "hello");
        assert!(inbox.recv().now_or_never().is_none());
        assert!(from.control.is_connected(&to.id()));
        assert_eq!(from.control.incompatible(), []);
        assert_eq!(to.control.counters().node.peers_refused, 0);
    }
}
