//! Tests of bulk connections. A proxy that pauses the main connection shows which one carries data.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use futures_rustls::TlsConnector;
use futures_rustls::client::TlsStream;
use libp2p::core::muxing::StreamMuxerExt as _;
use libp2p::core::upgrade::OutboundConnectionUpgrade as _;
use libp2p::{noise, yamux};
use mesh30k_p2p::{
    Config, Control, Lane, MAX_STRIKES, Multiaddr, PeerClass, PeerClassifier, RequestError,
    TransportKind, Tunnel, port_of, tcp_address, through_any_relay,
};
use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{aws_lc_rs, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt as _, TokioAsyncReadCompatExt as _};

use crate::support::{Node, TIMEOUT, config, connect, eventually, start};

const FILES: Lane = Lane::new("files").bulk();
const TUNNELS: Lane = Lane::new("tunnels").bulk();
const ALPN: &str = "/mesh30k/bulk/2";

/// Starts a node that echoes the requests on [`FILES`].
async fn node(n: u8, change: impl FnOnce(&mut Config)) -> Node {
    let mut config = config(n, TransportKind::Net);
    change(&mut config);
    let node = start(config).await;
    let mut inbox = node.control.accept(FILES).unwrap();
    tokio::spawn(async move {
        while let Some(inbound) = inbox.recv().await {
            inbound.reply.unwrap().send(inbound.body);
        }
    });
    node
}

async fn echo(from: &Node, to: &Node) {
    let file = Bytes::from(vec![7; 300_000]);
    let echoed = from.control.request(to.id(), FILES, file.clone(), TIMEOUT);
    assert!(echoed.await.unwrap() == file);
}

pub(crate) async fn tunnel(from: &Control, to: &Control) -> [Tunnel; 2] {
    let mut listener = to.accept_tunnels(TUNNELS).unwrap();
    let confirm = async { listener.accept().await.unwrap().1.confirm().await.unwrap() };
    let open = async { from.open_tunnel(to.local_peer_id(), TUNNELS).await.unwrap() };
    tokio::join!(open, confirm).into()
}

pub(crate) async fn assert_closed(mut ends: [Tunnel; 2]) {
    for end in &mut ends {
        assert!(timeout(TIMEOUT, end.read_u8()).await.unwrap().is_err());
    }
}

fn bulk_connections(node: &Node) -> u64 {
    let counters = node.control.counters().node;
    counters.bulk_opened - counters.bulk_closed
}

/// Accepts any raw public key whose signature is valid for rustls's own verifier.
#[derive(Debug)]
struct AnyKey;

impl ServerCertVerifier for AnyKey {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        unreachable!("the node offers only TLS 1.3")
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &key.as_ref().into(), signed, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

/// Returns a client with the key of node `n`. It signs and encodes the key with AWS-LC, so it shares
/// no code for that with the node.
fn tls_of(n: u8, protocols: &[&str]) -> TlsConnector {
    const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    let secret = [PKCS8_PREFIX, &[n; 32]].concat();
    let secret = aws_lc_rs::sign::any_eddsa_type(&secret.into()).unwrap();
    let public = secret.public_key().unwrap().to_vec();
    let identity = Arc::new(CertifiedKey::new(vec![public.into()], secret));

    let mut client = ClientConfig::builder_with_provider(aws_lc_rs::default_provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyKey))
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(identity)));
    client.alpn_protocols = protocols.iter().map(|&name| name.into()).collect();
    Arc::new(client).into()
}

fn any_name() -> ServerName<'static> {
    "node".try_into().unwrap()
}

async fn socket_to(node: &Node) -> Compat<TcpStream> {
    let address = ("127.0.0.1", port_of(&node.address).unwrap());
    TcpStream::connect(address).await.unwrap().compat()
}

/// Opens a bulk connection with the key of node `n`. Returns `None` if it is not admitted.
async fn dial_by_hand(
    n: u8,
    protocols: &[&str],
    to: &Node,
) -> Option<TlsStream<Compat<TcpStream>>> {
    let handshake = tls_of(n, protocols).connect(any_name(), socket_to(to).await);
    let mut socket = handshake.await.ok()?.compat();
    socket.read_u8().await.ok()?;
    Some(socket.into_inner())
}

/// A TCP proxy in front of a node. Its first connection is the main connection.
struct Proxy {
    address: Multiaddr,
    pause_main: Arc<Notify>,
}

impl Proxy {
    async fn start(node: &Node) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let local = listener.local_addr().unwrap();
        let target = (local.ip(), port_of(&node.address).unwrap());
        let pause_main = Arc::<Notify>::default();

        let mut next_pause = Arc::clone(&pause_main);
        tokio::spawn(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                let pause = std::mem::take(&mut next_pause);
                let mut far = TcpStream::connect(target).await.unwrap();
                tokio::spawn(async move {
                    tokio::select! {
                        biased;
                        () = pause.notified() => std::future::pending().await,
                        _ = copy_bidirectional(&mut near, &mut far) => {}
                    }
                });
            }
        });
        Self {
            address: tcp_address(local.ip(), local.port())
                .with_p2p(node.id())
                .unwrap(),
            pause_main,
        }
    }
}

#[tokio::test]
async fn either_end_gets_a_second_connection_from_the_dialler() {
    for opener in [0, 1] {
        let mut listener = node(1, |_| {}).await;
        let proxy = Proxy::start(&listener).await;
        let mut dialler = node(2, |it| it.bootstrap = vec![proxy.address.clone()]).await;
        listener.up(dialler.id()).await;
        dialler.up(listener.id()).await;
        let nodes = [dialler, listener];
        echo(&nodes[opener], &nodes[1 - opener]).await;

        proxy.pause_main.notify_one();
        let [a, b] = &nodes;
        for (from, to) in [(a, b), (b, a)] {
            echo(from, to).await;
            let unknown = from.control.open_tunnel(to.id(), TUNNELS).await;
            assert!(matches!(unknown, Err(RequestError::NotServed { .. })));
            assert_eq!(bulk_connections(from), 1);
            assert_eq!(from.control.counters().node.inbound_failures, 0);
        }
    }
}

/// Starts two nodes that have a bulk circuit. Each reaches the relay at its own address.
async fn relayed_pair([of_a, of_b]: [Multiaddr; 2]) -> [Node; 2] {
    let a = node(2, |it| it.bootstrap = vec![of_a]).await;
    let b = node(3, |it| it.bootstrap = vec![of_b]).await;
    for end in [&a, &b] {
        end.control.listen_at_relays(true).unwrap();
        eventually("it has a reservation", || {
            end.control.is_listening_at_relay()
        })
        .await;
    }
    a.control.add_address(b.id(), through_any_relay()).unwrap();
    echo(&a, &b).await;
    [a, b]
}

#[tokio::test]
async fn relayed_data_avoids_the_main_connections_to_the_relay() {
    let relay = node(1, |it| it.is_relay = true).await;
    let proxies = [Proxy::start(&relay).await, Proxy::start(&relay).await];
    let [a, b] = relayed_pair(proxies.each_ref().map(|proxy| proxy.address.clone())).await;

    for proxy in &proxies {
        proxy.pause_main.notify_one();
    }
    echo(&a, &b).await;
    echo(&b, &a).await;
    assert_eq!([&a, &relay, &b].map(bulk_connections), [2, 2, 2]);
}

#[tokio::test]
async fn public_relay_ends_a_circuit_after_64_mib() {
    let relay = node(1, |it| it.is_relay = true).await;
    let [a, b] = relayed_pair([relay.full_address(), relay.full_address()]).await;
    let [mut sender, mut receiver] = tunnel(&a.control, &b.control).await;
    assert_eq!(a.control.counters().node.bulk_fallbacks, 0);

    tokio::spawn(async move { sender.write_all(&vec![7; 65 << 20]).await });
    let mut received_mib = 0;
    let mut buffer = vec![0; 1 << 20];
    while received_mib < 65 && receiver.read_exact(&mut buffer).await.is_ok() {
        received_mib += 1;
    }
    // The data in flight may be lost.
    assert!((32..64).contains(&received_mib), "{received_mib} MiB");
}

#[tokio::test]
async fn public_relay_allows_16_circuits_from_one_peer_and_16_to_one() {
    const LIMIT: usize = 16;
    const CIRCUITS_PER_PAIR: usize = 10;
    for pairs in [[(2, 3), (2, 4)], [(2, 4), (3, 4)]] {
        let mut relay = node(1, |it| it.is_relay = true).await;
        let mut peers = BTreeMap::new();
        for n in 2..=4 {
            // A circuit stays open while its destination waits for the handshake.
            let mut peer = node(n, |it| it.timing.handshake = 10 * TIMEOUT).await;
            connect(&mut peer, &mut relay).await;
            peers.insert(n, peer);
        }

        let mut circuits = Vec::new();
        for (source, destination) in pairs {
            let socket = dial_by_hand(source, &[ALPN], &relay).await.unwrap();
            let upgrade = yamux::Config::default().upgrade_outbound(socket, "");
            let mut muxer = upgrade.await.unwrap();
            let protocol = format!("/mesh30k/bulk-hop/1/{}", peers[&destination].id());
            let header = [
                &[u8::try_from(protocol.len()).unwrap()],
                protocol.as_bytes(),
            ]
            .concat();
            for _ in 0..CIRCUITS_PER_PAIR {
                let stream = poll_fn(|cx| muxer.poll_outbound_unpin(cx)).await;
                let mut stream = stream.unwrap().compat();
                stream.write_all(&header).await.unwrap();
                circuits.push(stream);
            }
            tokio::spawn(poll_fn(move |cx| muxer.poll_inbound_unpin(cx)));
        }

        let excess = circuits.len() - LIMIT;
        let reads: FuturesUnordered<_> = circuits.iter_mut().map(|it| it.read_u8()).collect();
        let refusals = timeout(TIMEOUT, reads.take(excess).count()).await;
        assert!(refusals.is_ok(), "{pairs:?}: too many circuits are open");

        let mut open = 0;
        for circuit in circuits {
            let handshake = tls_of(2, &[ALPN]).connect(any_name(), circuit.into_inner());
            open += usize::from(handshake.await.is_ok());
        }
        assert_eq!(open, LIMIT, "{pairs:?}");
    }
}

#[tokio::test]
async fn lane_uses_the_main_connection_until_a_bulk_connection_is_admitted() {
    let class = Arc::new(parking_lot::Mutex::new(PeerClass::Unregistered));
    let seen = Arc::clone(&class);
    let mut a = node(1, |_| {}).await;
    let mut b = node(2, |it| {
        it.classifier = PeerClassifier::new(move |_| *seen.lock())
    })
    .await;
    connect(&mut a, &mut b).await;
    echo(&a, &b).await;
    assert_eq!(bulk_connections(&b), 0);

    *class.lock() = PeerClass::Member;
    eventually("it has connected by itself", || bulk_connections(&a) == 1).await;
    echo(&a, &b).await;
    let counters = a.control.counters();
    assert_eq!(counters.node.bulk_fallbacks, 1);
    assert_eq!(counters.lanes["files"].streams_opened, 2);
}

#[tokio::test]
async fn connection_closes_without_streams_and_with_a_ban() {
    const IDLE: Duration = Duration::from_millis(200);
    let mut a = node(1, |it| it.timing.idle_bulk = IDLE).await;
    let mut b = node(2, |_| {}).await;
    connect(&mut a, &mut b).await;
    echo(&a, &b).await;
    eventually("the idle connection is closed", || {
        bulk_connections(&b) == 0
    })
    .await;

    let ends = tunnel(&a.control, &b.control).await;
    tokio::time::sleep(3 * IDLE).await;
    assert_eq!(bulk_connections(&b), 1, "a silent tunnel keeps it open");

    for _ in 0..MAX_STRIKES {
        b.control.blame(a.id());
    }
    assert_closed(ends).await;
}

#[tokio::test]
async fn only_a_connected_peer_is_admitted_and_only_four_times() {
    const CONNECTED: u8 = 2;
    const STRANGER: u8 = 3;
    let mut victim = node(1, |_| {}).await;
    let mut peer = node(CONNECTED, |_| {}).await;
    connect(&mut peer, &mut victim).await;

    for (n, expected) in [(STRANGER, 0), (CONNECTED, 4)] {
        let mut admitted = Vec::new();
        for _ in 0..6 {
            admitted.extend(dial_by_hand(n, &[ALPN], &victim).await);
        }
        assert_eq!(admitted.len(), expected);
    }
}

#[tokio::test]
async fn other_handshakes_are_refused_at_once_without_strikes() {
    let mut listener = node(1, |it| it.timing.handshake = 10 * TIMEOUT).await;
    let mut peer = node(2, |_| {}).await;
    connect(&mut peer, &mut listener).await;

    for _ in 0..MAX_STRIKES {
        for protocols in [&[][..], &["h2"]] {
            assert!(dial_by_hand(2, protocols, &listener).await.is_none());
        }

        let mut socket = socket_to(&listener).await;
        socket.get_mut().write_u8(b'B').await.unwrap();
        let noise = noise::Config::new(&config(2, TransportKind::Net).keypair).unwrap();
        let noise = noise.with_prologue(b"/mesh30k/bulk/1".to_vec());
        let handshake = timeout(TIMEOUT, noise.upgrade_outbound(socket, ""));
        assert!(handshake.await.unwrap().is_err());
    }

    echo(&peer, &listener).await;
    assert_eq!(bulk_connections(&listener), 1);
}

#[tokio::test]
async fn one_write_to_the_socket_carries_several_records() {
    const BYTES: usize = 16 << 20;
    let mut a = node(1, |_| {}).await;
    let mut b = node(2, |_| {}).await;
    connect(&mut a, &mut b).await;
    let [mut sender, mut receiver] = tunnel(&a.control, &b.control).await;

    let sent: Vec<u8> = (0..251).collect::<Vec<u8>>().repeat(BYTES / 251);
    let mut received = vec![0; sent.len()];
    tokio::try_join!(sender.write_all(&sent), receiver.read_exact(&mut received)).unwrap();
    assert!(received == sent);

    let writes = a.control.counters().node.wire_writes;
    assert!(writes < (BYTES / (32 << 10)) as u64, "{writes} writes");
}
