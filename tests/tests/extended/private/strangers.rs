//! A peer without an invitation tries every protocol of a private mesh.

#![expect(
    unreachable_code,
    reason = "the `NetworkBehaviour` derive forwards events of the type `!`"
)]

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{AsyncReadExt, StreamExt};
use libp2p::identity::Keypair;
use libp2p::swarm::NetworkBehaviour;
use libp2p::{
    Multiaddr, PeerId, Stream, StreamProtocol, SwarmBuilder, identify, noise, tcp, yamux,
};
use libp2p_stream::OpenStreamError;
use mesh30k_api::status::Status;
use mesh30k_chain::SyncRequest;
use mesh30k_client::ApiClient;
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::Height;
use mesh30k_runtime::lanes::{self, Lane};
use mesh30k_testnet::layout::NodeLayout;
use mesh30k_tests::lane_frame;
use mesh30k_tests::member::Member;

use super::tunnels;

/// Lane frame kinds.
pub(super) const REQUEST: u8 = 1;
const UNSUPPORTED: u8 = 6;
/// An unknown enum variant in Borsh and in postcard, an unknown envelope version, and an unknown
/// Raft tag.
const FROM_LATER_VERSION: [u8; 2] = [255, 0];
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// A node on this machine that a peer can dial.
pub(crate) trait LocalNode {
    /// Returns a client for its API, and its port for peers.
    fn endpoints(&self) -> (ApiClient, u16);
}

impl LocalNode for Member {
    fn endpoints(&self) -> (ApiClient, u16) {
        (self.api(), self.p2p_port)
    }
}

impl LocalNode for NodeLayout {
    fn endpoints(&self) -> (ApiClient, u16) {
        (ApiClient::new(&self.api_url()), self.p2p_port)
    }
}

fn protocol_prefix(status: &Status) -> String {
    format!("/mesh30k/{}-{}", status.chain, status.genesis.short())
}

/// Returns libp2p's own protocols: identify, ping, both halves of the relay, Kademlia and, last,
/// gossip.
fn services(status: &Status) -> Vec<String> {
    let own = protocol_prefix(status);
    let common = [
        "/ipfs/id/1.0.0",
        "/ipfs/ping/1.0.0",
        "/libp2p/circuit/relay/0.2.0/hop",
        "/libp2p/circuit/relay/0.2.0/stop",
    ];
    common
        .map(str::to_owned)
        .into_iter()
        .chain([format!("{own}/kad/1"), format!("{own}/gossip/1.1.0")])
        .collect()
}

/// Returns valid requests for the chain's tip, a block and a snapshot.
fn sync_requests() -> Vec<(Lane, Vec<u8>)> {
    let requests = [
        SyncRequest::GetTip,
        SyncRequest::GetBlocks {
            from: Height(1),
            to: Height(1),
        },
        SyncRequest::GetManifest,
    ];
    requests
        .iter()
        .map(|request| (lanes::SYNC, encode(request)))
        .collect()
}

/// Sends one request. A request from a later version is handled only if the answer is
/// "unsupported". Any other is handled unless the node refuses it because the sender is not a
/// member.
async fn is_handled(mut stream: Stream, body: &[u8]) -> bool {
    lane_frame::write(&mut stream, REQUEST, 1, body)
        .await
        .unwrap();
    let (kind, answer) = lane_frame::read_answer(&mut stream).await.unwrap();
    if body == FROM_LATER_VERSION {
        return kind == UNSUPPORTED;
    }
    !String::from_utf8_lossy(&answer).contains("not a member")
}

#[derive(NetworkBehaviour)]
struct Behaviour {
    /// On a public network, a node serves only the peers that have identified themselves.
    identify: identify::Behaviour,
    streams: libp2p_stream::Behaviour,
}

/// Connects to `target` with `key`, and runs `probe` with the means to open streams to it.
pub(super) fn connected<T>(
    target: &impl LocalNode,
    key: Keypair,
    probe: impl AsyncFnOnce(&mut libp2p_stream::Control, PeerId) -> T,
) -> T {
    let (api, p2p_port) = target.endpoints();
    let status: Status = api.get("/v1/status").unwrap();
    let peer: PeerId = status.peer_id.parse().unwrap();
    let address: Multiaddr = format!("/ip4/127.0.0.1/tcp/{p2p_port}/p2p/{peer}")
        .parse()
        .unwrap();
    let gossip = services(&status).pop().unwrap();
    let version = format!("{}/1", protocol_prefix(&status));
    let probe = async {
        let mut swarm = SwarmBuilder::with_existing_identity(key)
            .with_tokio()
            .with_tcp(
                tcp::Config::default().nodelay(true),
                noise::Config::new,
                yamux::Config::default,
            )
            .unwrap()
            .with_behaviour(|key| Behaviour {
                identify: identify::Behaviour::new(identify::Config::new(version, key.public())),
                streams: libp2p_stream::Behaviour::new(),
            })
            .unwrap()
            .build();
        let mut streams = swarm.behaviour().streams.new_control();
        // A node turns gossip off on a connection whose other end does not speak it.
        let _gossip = streams
            .accept(StreamProtocol::try_from_owned(gossip).unwrap())
            .unwrap();
        swarm.dial(address).unwrap();
        tokio::spawn(swarm.for_each(|_| async {}));
        probe(&mut streams, peer).await
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime
        .block_on(async { tokio::time::timeout(PROBE_TIMEOUT, probe).await })
        .unwrap()
}

/// Connects to `target` with `key`, tries all `services` and `requests`, and returns the protocols
/// that were served.
fn served(target: &Member, key: Keypair, requests: Vec<(Lane, Vec<u8>)>) -> BTreeSet<String> {
    let status: Status = target.api().get("/v1/status").unwrap();
    let services = services(&status)
        .into_iter()
        .map(|protocol| (protocol, None));
    let tries = services.chain(
        requests
            .into_iter()
            .map(|(lane, body)| (lane.to_string(), Some(body))),
    );
    connected(target, key, async |streams, peer| {
        let mut served = BTreeSet::new();
        for (protocol, body) in tries {
            let opened = streams
                .open_stream(
                    peer,
                    StreamProtocol::try_from_owned(protocol.clone()).unwrap(),
                )
                .await;
            let is_tunnel = lanes::TUNNELS
                .iter()
                .any(|lane| protocol == lane.to_string());
            let is_served = match (opened, body) {
                // A tunnel has no frames. The node greets a member with one byte, and closes the
                // stream of a guest.
                (Ok(mut stream), _) if is_tunnel => stream.read_exact(&mut [0]).await.is_ok(),
                (Err(OpenStreamError::Io(_)), _) if is_tunnel => false,
                (Ok(stream), Some(body)) => is_handled(stream, &body).await,
                (Ok(_), None) => true,
                (Err(OpenStreamError::UnsupportedProtocol(_)), None) => false,
                (Err(error), _) => panic!("{protocol}: {error}"),
            };
            served.extend(is_served.then_some(protocol));
        }
        served
    })
}

#[test]
fn stranger_and_removed_member_get_nothing() {
    let ana = Member::init("ana");
    let mut ben = ana.add("ben");
    tunnels::are_limited_and_end_with_a_freeze(&ana, &ben);
    ben.node = None;
    let key = NodeIdentity::load_or_create(&ben.dir().join("keys"))
        .unwrap()
        .transport()
        .unwrap();

    // The control. It sends only valid requests, because a member that sends garbage is banned.
    let mut offered: BTreeSet<String> = services(&ana.api().get("/v1/status").unwrap())
        .into_iter()
        .collect();
    offered.insert(lanes::SYNC.to_string());
    offered.insert(lanes::RPC.to_string());
    let valid = sync_requests()
        .into_iter()
        .chain([(lanes::RPC, Vec::new())])
        .collect();
    assert_eq!(served(&ana, key.clone(), valid), offered);

    // Every lane answers an unknown request with "unsupported". Only validators may use the vote
    // lane, so the ledger service's tests cover it.
    let of_members = || lanes::ALL.into_iter().filter(|lane| *lane != lanes::VOTE);
    offered.extend(of_members().map(|lane| lane.to_string()));
    let unknown = of_members()
        .map(|lane| (lane, FROM_LATER_VERSION.to_vec()))
        .collect();
    assert_eq!(served(&ana, key.clone(), unknown), offered);

    // A guest is refused before the body is decoded, so an empty body stands for every request on a
    // lane.
    let closed = lanes::ALL
        .into_iter()
        .filter(|lane| *lane != lanes::ADMISSION)
        .map(|lane| (lane, Vec::new()));
    let everything: Vec<_> = closed.chain(sync_requests()).collect();
    assert_eq!(
        served(&ana, Keypair::generate_ed25519(), everything.clone()),
        BTreeSet::new()
    );

    ana.shell.run_ok("mesh member remove ben");
    ana.wait_members("ben is removed", |members| members.len() == 1);
    assert_eq!(served(&ana, key, everything), BTreeSet::new());
    tunnels::end_with_the_lenders_removal(&ana);
}
