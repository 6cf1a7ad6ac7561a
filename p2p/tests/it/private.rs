//! Tests of private meshes: guests, admission, removal, outdated member lists and relaying between
//! members.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use libp2p::{StreamProtocol, noise, tcp, yamux};
use libp2p_stream::OpenStreamError;
use mesh30k_p2p::{
    Config, Control, Event, Lane, MemberAddresses, NOT_A_MEMBER, PeerClass, PeerClassifier, PeerId,
    RequestError, Timing, TransportKind, through_any_relay,
};
use parking_lot::Mutex;

use crate::bulk;
use crate::support::{Node, TIMEOUT, config, eventually, start};

const ADMISSION: Lane = Lane::new("admission").open_to_guests();
const GOSSIP: &str = "/mesh30k/test/gossip/1.1.0";
const TOPIC: &str = "block";

/// A node with its own list of members. It echoes requests on two lanes.
struct Member {
    node: Node,
    control: Control,
    known: Arc<Mutex<MemberAddresses>>,
}

impl Member {
    async fn new(n: u8) -> Self {
        Self::with(n, |_| {}).await
    }

    async fn with(n: u8, change: impl FnOnce(&mut Config)) -> Self {
        let mut config = config(n, TransportKind::Net);
        let known = Arc::<Mutex<MemberAddresses>>::default();
        let list = Arc::clone(&known);
        config.is_membership_closed = true;
        config.timing = Timing {
            gossip_heartbeat: config.timing.gossip_heartbeat,
            ..Timing::private()
        };
        config.classifier = PeerClassifier::new(move |peer| {
            if list.lock().contains_key(peer) {
                PeerClass::Member
            } else {
                PeerClass::Unregistered
            }
        });
        change(&mut config);
        let node = start(config).await;
        for lane in [ADMISSION, Lane::SYNC] {
            let mut inbox = node.control.accept(lane).unwrap();
            tokio::spawn(async move {
                while let Some(inbound) = inbox.recv().await {
                    inbound.reply.unwrap().send(inbound.body);
                }
            });
        }
        node.control.subscribe(TOPIC).await.unwrap();
        Self {
            control: node.control.clone(),
            node,
            known,
        }
    }

    fn id(&self) -> PeerId {
        self.node.id()
    }

    /// Replaces the list of members. The addresses of those in `behind_nat` stay unknown.
    fn knows(&self, reachable: &[&Self], behind_nat: &[&Self]) {
        let reachable = reachable
            .iter()
            .map(|member| (member.id(), vec![member.node.address.clone()]));
        let members: MemberAddresses = reachable
            .chain(behind_nat.iter().map(|it| (it.id(), Vec::new())))
            .collect();
        self.known.lock().clone_from(&members);
        self.control.set_members(members);
    }

    async fn ask(&self, other: &Self, lane: Lane) -> Result<Bytes, RequestError> {
        self.control
            .request(other.id(), lane, "hello".into(), TIMEOUT)
            .await
    }

    /// Publishes until `other` receives a message.
    async fn gossips_to(&self, other: &mut Self) {
        let publish = async {
            for n in 0..u32::MAX {
                self.control.publish(TOPIC, n.to_string().into()).unwrap();
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::select! {
            () = publish => {}
            () = other.node.until(|event| matches!(event, Event::Gossip { .. }).then_some(())) => {}
        }
    }
}

fn not_a_member() -> Result<Bytes, RequestError> {
    Err(RequestError::Refused {
        reason: NOT_A_MEMBER.to_owned(),
    })
}

/// Returns how many of libp2p's own protocols `target` offers to the peer with key `n`.
async fn offered_protocols(n: u8, target: &Member) -> usize {
    let mut swarm =
        libp2p::SwarmBuilder::with_existing_identity(config(n, TransportKind::Net).keypair)
            .with_tokio()
            .with_tcp(
                tcp::Config::default(),
                noise::Config::new,
                yamux::Config::default,
            )
            .unwrap()
            .with_behaviour(|_| libp2p_stream::Behaviour::new())
            .unwrap()
            .build();
    let mut streams = swarm.behaviour().new_control();
    // A node turns gossip off on a connection whose other end does not speak it.
    let _gossip = streams.accept(StreamProtocol::new(GOSSIP)).unwrap();
    swarm.dial(target.node.full_address()).unwrap();
    let driver = tokio::spawn(swarm.for_each(|_| async {}));
    let mut offered = 0;
    for protocol in [
        "/ipfs/id/1.0.0",
        "/ipfs/ping/1.0.0",
        "/mesh30k/test/kad/1",
        GOSSIP,
        "/libp2p/circuit/relay/0.2.0/hop",
        "/libp2p/circuit/relay/0.2.0/stop",
    ] {
        match streams
            .open_stream(target.id(), StreamProtocol::new(protocol))
            .await
        {
            Ok(_) => offered += 1,
            Err(error) => assert!(
                matches!(error, OpenStreamError::UnsupportedProtocol(_)),
                "{protocol}: {error}"
            ),
        }
    }
    driver.abort();
    offered
}

#[tokio::test]
async fn guest_gets_only_open_lanes_and_only_briefly() {
    let short_stay = |config: &mut Config| config.timing.guest_lifetime = Duration::from_secs(2);
    let (host, member, mut guest) =
        tokio::join!(Member::with(1, short_stay), Member::new(2), Member::new(3));
    member.control.shutdown().await;
    host.knows(&[], &[&member]);
    assert_eq!(
        (
            offered_protocols(2, &host).await,
            offered_protocols(9, &host).await
        ),
        (6, 0)
    );

    guest.knows(&[&host], &[]);
    assert_eq!(guest.ask(&host, ADMISSION).await.unwrap(), "hello");
    assert_eq!(guest.ask(&host, Lane::SYNC).await, not_a_member());
    assert!(
        host.control
            .peers()
            .iter()
            .all(|info| info.peer != guest.id())
    );
    assert!(
        host.control
            .guests()
            .iter()
            .any(|info| info.peer == guest.id())
    );
    assert!(
        host.control
            .publish_checked(TOPIC, "secret".into())
            .await
            .is_err(),
        "nobody is subscribed"
    );
    guest.node.down(host.id()).await;
    assert!(!guest.control.is_listening_at_relay());
}

#[tokio::test]
async fn outdated_node_asks_unknown_member_and_then_serves_it() {
    let (mut outdated, mut newer) = tokio::join!(Member::new(1), Member::new(2));
    newer.knows(&[&outdated], &[]);
    outdated.node.up(newer.id()).await;
    assert_eq!(outdated.ask(&newer, Lane::SYNC).await.unwrap(), "hello");
    assert_eq!(newer.ask(&outdated, Lane::SYNC).await, not_a_member());

    outdated.knows(&[], &[&newer]);
    newer.gossips_to(&mut outdated).await;
    outdated.gossips_to(&mut newer).await;
    assert_eq!(newer.ask(&outdated, Lane::SYNC).await.unwrap(), "hello");
    for counters in [
        outdated.control.counters().node,
        newer.control.counters().node,
    ] {
        assert_eq!(
            (
                counters.peers_refused,
                counters.unidentified,
                counters.stalled
            ),
            (0, 0, 0)
        );
    }
}

#[tokio::test]
async fn admitted_guest_receives_its_response() {
    const SLOW: Lane = Lane::new("slow").open_to_guests();
    let (host, guest) = tokio::join!(Member::new(1), Member::new(2));
    let mut inbox = host.control.accept(SLOW).unwrap();
    guest
        .control
        .add_address(host.id(), host.node.address.clone())
        .unwrap();
    let admit = async {
        let request = inbox.recv().await.unwrap();
        host.knows(&[], &[&guest]);
        tokio::time::sleep(Duration::from_millis(200)).await;
        request.reply.unwrap().send("welcome".into());
    };
    assert_eq!(
        tokio::join!(guest.ask(&host, SLOW), admit).0.unwrap(),
        "welcome"
    );
}

#[tokio::test]
async fn members_behind_nat_meet_through_a_member_until_one_is_removed() {
    let (relay, mut a, mut b) = tokio::join!(Member::new(1), Member::new(2), Member::new(3));
    relay.knows(&[], &[&a, &b]);
    a.knows(&[&relay], &[&b]);
    b.knows(&[&relay], &[&a]);
    a.node.up(b.id()).await;
    eventually("one circuit is left", || {
        a.control
            .peer(&b.id())
            .is_some_and(|it| it.connections == 1)
    })
    .await;
    assert_eq!(
        a.control.peer(&b.id()).unwrap().address,
        through_any_relay()
    );
    a.gossips_to(&mut b).await;

    let tunnel = bulk::tunnel(&a.control, &b.control).await;

    // Only the relay learns of the removal.
    relay.knows(&[], &[&a]);
    assert_eq!(b.ask(&relay, Lane::SYNC).await, not_a_member());
    eventually("the circuit is closed", || !a.control.is_connected(&b.id())).await;
    bulk::assert_closed(tunnel).await;
    eventually("the reservation is gone", || {
        !b.control.is_listening_at_relay()
    })
    .await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(!a.control.is_connected(&b.id()) && !b.control.is_listening_at_relay());
}

#[tokio::test]
#[ignore = "needs a network interface with multicast"]
async fn members_without_addresses_meet_on_the_lan() {
    let on_lan = |config: &mut Config| {
        config.listen = vec!["/ip4/0.0.0.0/tcp/0".parse().unwrap()];
        config.discovers_lan = true;
    };
    let (a, b, stranger) = tokio::join!(
        Member::with(1, on_lan),
        Member::with(2, on_lan),
        Member::with(3, on_lan)
    );
    a.knows(&[], &[&b]);
    b.knows(&[], &[&a]);
    eventually("they are connected", || a.control.is_connected(&b.id())).await;
    assert!(stranger.control.guests().is_empty());
}

#[tokio::test]
async fn member_is_found_at_its_new_address() {
    let (a, b) = tokio::join!(Member::new(1), Member::new(2));
    // This port accepts connections and then stays silent, so the dial hangs.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let outdated =
        mesh30k_p2p::tcp_address([127, 0, 0, 1].into(), silent.local_addr().unwrap().port());
    a.control.set_members([(b.id(), vec![outdated])].into());
    tokio::time::sleep(Duration::from_millis(100)).await;
    a.knows(&[&b], &[]);
    eventually("they are connected", || a.control.is_connected(&b.id())).await;
    assert_eq!(
        a.control.counters().node.dial_failures,
        0,
        "the first dial has not timed out yet"
    );
}

#[tokio::test]
async fn keepalives_hold_a_connection_and_silence_ends_it() {
    let timed = |keepalive| {
        move |config: &mut Config| {
            config.timing.keepalive = keepalive;
            config.timing.member_silence = Duration::from_secs(1);
        }
    };
    let often = timed(Duration::from_millis(10));
    let (mut host, idle, hung) = tokio::join!(
        Member::with(1, often),
        Member::with(2, often),
        Member::with(3, timed(TIMEOUT))
    );

    idle.knows(&[], &[&host]);
    host.knows(&[&idle], &[]);
    eventually("the silence limit has passed twice", || {
        idle.control.counters().node.keepalives_sent > 200
    })
    .await;
    host.ask(&idle, Lane::SYNC).await.unwrap();
    assert_eq!(host.control.counters().node.silent_closed, 0);

    hung.knows(&[], &[&host]);
    host.knows(&[&idle, &hung], &[]);
    host.node.down(hung.id()).await;
    assert!(host.control.counters().node.silent_closed > 0);
}

#[tokio::test]
async fn publisher_reaches_every_member_without_forwarding() {
    // They exceed a gossipsub mesh, and validate nothing.
    let mut members = futures::future::join_all((2..10).map(Member::new)).await;
    let publisher = Member::new(1).await;
    publisher.control.unsubscribe(TOPIC).unwrap();
    for member in &members {
        member.knows(&[], &[&publisher]);
    }
    publisher.knows(&members.iter().collect::<Vec<_>>(), &[]);

    for member in &mut members {
        publisher.gossips_to(member).await;
    }
}
