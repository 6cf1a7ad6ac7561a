//! A peer that takes the place of a killed validator, with that validator's keys and address.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use libp2p::multiaddr::Protocol;
use mesh30k_client::ApiClient;
use mesh30k_consensus::group::{GroupId, MemberId, StoreId};
use mesh30k_consensus::transport::{RaftLane, Transport, TransportError};
use mesh30k_home::config::datadir::DataDir;
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::finality::Header;
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::state_receipt::StateReceipt;
use mesh30k_ledger::types::{AccountId, NodeId, TimeMs};
use mesh30k_membership::control::{
    ClockStamps, ControlMessage, GetClock, GetMeshClock, MeshOffset,
};
use mesh30k_membership::probe::network_name;
use mesh30k_p2p::{Config, Control, Multiaddr, PeerClass, PeerClassifier, PeerId};
use mesh30k_runtime::clock::{wall_ms, wall_us};
use mesh30k_runtime::lanes;
use mesh30k_runtime::request::Request as _;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use mesh30k_types::time::TimeUs;
use mesh30k_types::wire::EnvelopeCodec;
use openraft::impls::TokioRuntime;
use tokio::runtime::{Builder, Runtime};

use super::attacker::{Abuse, Attacker, Credentials, Remote, Takeover, Wire};

/// The validator whose keys are stolen. It is the first in the validator set.
pub(super) const OFFENDER: u32 = 1;
/// The other validators.
pub(super) const HONEST: [u32; 3] = [2, 3, 4];
const OFFENDER_ID: NodeId = NodeId(OFFENDER as u64);

/// The running peer. Dropping it ends all attacks.
pub(super) struct Intruder {
    network: Network,
    identity: NodeIdentity,
    store_id: StoreId,
    context: ChainContext,
    runtime: Runtime,
}

#[derive(Clone)]
struct Network {
    control: Control,
    peers: BTreeMap<MemberId, PeerId>,
}

impl Intruder {
    /// Kills the offender's process, and connects to the other nodes in its name.
    pub(super) fn replace_offender(mesh: &mut TestMesh) -> Self {
        mesh.kill(OFFENDER);
        let address = |number: u32| mesh.node(number).address.parse::<Multiaddr>().unwrap();
        let data = DataDir::open(&mesh.node(OFFENDER).data_dir).unwrap();
        let identity = NodeIdentity::load_or_create(&data.keys()).unwrap();
        let context = mesh.layout().genesis.context();
        let mut config = Config::new(network_name(&context), identity.transport().unwrap(), 0);
        config.listen = vec![
            address(OFFENDER)
                .iter()
                .filter(|part| !matches!(part, Protocol::P2p(_)))
                .collect(),
        ];
        config.bootstrap = mesh.others(OFFENDER).into_iter().map(address).collect();
        config.classifier = PeerClassifier::new(|_| PeerClass::Validator);
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let (control, mut events) = runtime
            .block_on(async { mesh30k_p2p::spawn(config) })
            .unwrap();
        runtime.spawn(async move { while events.recv().await.is_some() {} });
        let peer = |number: u32| match address(number).pop() {
            Some(Protocol::P2p(peer)) => (MemberId::from(number), peer),
            other => panic!("the address of node {number} ends in {other:?}"),
        };
        let network = Network {
            control,
            peers: mesh.others(OFFENDER).into_iter().map(peer).collect(),
        };
        wait_until("the intruder is connected", OUTCOME_TIMEOUT, || {
            let missing = network
                .peers
                .iter()
                .find(|(_, peer)| !network.control.is_connected(peer));
            missing.map_or(Ok(()), |(node, _)| Err(format!("not to node {node}")))
        });
        Self {
            network,
            identity,
            store_id: StoreId::from(data.store_id()),
            context,
            runtime,
        }
    }

    /// Starts to attack the validators' Raft group.
    pub(super) fn attack_raft(
        &self,
        mesh: &TestMesh,
        takeover: Takeover,
        abuse: Abuse,
    ) -> Arc<Remote> {
        let credentials = Credentials {
            node: OFFENDER_ID,
            key: self.identity.validator(),
            store_id: self.store_id,
            context: self.context,
            group: GroupId::global(0, 0),
        };
        let api = mesh.api(HONEST[0]);
        let account = mesh.account("bob");
        let remote = Arc::new(Remote::default());
        let attacker = Attacker::<TokioRuntime> {
            wire: Wire::new(credentials, Arc::new(self.network.clone())),
            peers: HONEST.map(|number| NodeId(number.into())).into(),
            next_header: Box::new(move || {
                tokio::task::block_in_place(|| next_header(&api, &account))
            }),
            remote: Arc::clone(&remote),
        };
        self.runtime.spawn(attacker.run(takeover, abuse));
        remote
    }

    /// Starts to answer clock requests with a time that is `ahead_us` ahead, plus a different
    /// amount for each node.
    pub(super) fn lie_about_time(&self, ahead_us: i64) {
        let mut inbox = self.network.control.accept(lanes::CONTROL).unwrap();
        let mut codec = EnvelopeCodec::new(&self.context, OFFENDER_ID, 0);
        self.runtime.spawn(async move {
            let mut askers = Vec::new();
            while let Some(inbound) = inbox.recv().await {
                let Some(request) = open(&mut codec, &inbound.body) else {
                    continue;
                };
                let is_clock = matches!(
                    request,
                    ControlMessage::GetClock | ControlMessage::GetMeshClock
                );
                let Some(reply) = inbound.reply.filter(|_| is_clock) else {
                    continue;
                };
                let nth = askers
                    .iter()
                    .position(|peer| *peer == inbound.peer)
                    .unwrap_or_else(|| {
                        askers.push(inbound.peer);
                        askers.len() - 1
                    });
                let lie = TimeUs(wall_us() + ahead_us + 1_000_000 * nth as i64);
                let stamps = ClockStamps {
                    received: lie,
                    answered: lie,
                };
                let answer = if request == ControlMessage::GetClock {
                    GetClock::answer(&Some(stamps))
                } else {
                    GetMeshClock::answer(&Some((stamps, MeshOffset::default())))
                };
                reply.send(seal(&mut codec, answer.into()));
            }
        });
    }

    /// Returns the error of a node's mesh time in ms, not counting the round trip. Message ids are
    /// in mesh time.
    pub(super) fn mesh_time_error_ms(&self, number: u32) -> u64 {
        let mut codec = EnvelopeCodec::new(&self.context, OFFENDER_ID, 0);
        let request = seal(&mut codec, encode(&ControlMessage::GetClock));
        let peer = self.network.peers[&number.into()];
        let sent_ms = wall_ms();
        let asked = self
            .network
            .control
            .request(peer, lanes::CONTROL, request, OUTCOME_TIMEOUT);
        let answer = self.runtime.block_on(asked).unwrap();
        let mesh_ms = codec.open(TimeUs(wall_us()), &answer).unwrap().id.unix_ms();
        sent_ms
            .saturating_sub(mesh_ms)
            .max(mesh_ms.saturating_sub(wall_ms()))
    }
}

fn seal(codec: &mut EnvelopeCodec, message: Vec<u8>) -> Bytes {
    codec
        .seal(TimeUs(wall_us()), TimeUs(i64::MAX), message)
        .encode()
        .unwrap()
        .into()
}

fn open(codec: &mut EnvelopeCodec, bytes: &[u8]) -> Option<ControlMessage> {
    decode(
        &codec.open(TimeUs(wall_us()), bytes).ok()?.body,
        bytes.len(),
    )
    .ok()
}

/// Returns the header of an empty block on top of the last final block. Any proof contains that
/// block's state root.
fn next_header(api: &ApiClient, account: &AccountId) -> Option<Header> {
    let receipt: StateReceipt = api.get(&format!("/v1/proofs/accounts/{account}")).ok()?;
    let FinalityProof {
        header, commitment, ..
    } = receipt.finality;
    Some(Header {
        height: header.height.next(),
        parent: header.id(),
        tx_root: Block::transactions_root(&[]),
        parent_state_root: commitment.state_root,
        time: TimeMs(wall_ms()),
        ..header
    })
}

impl Transport for Network {
    fn call(
        &self,
        target: MemberId,
        group: GroupId,
        lane: RaftLane,
        request: Bytes,
        ttl: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let (tag, lane) = match lane {
            RaftLane::Vote => (0, lanes::RAFT),
            RaftLane::Append => (1, lanes::RAFT_APPEND),
            RaftLane::Snapshot => (2, lanes::RAFT_APPEND),
        };
        let body = [&[tag][..], &group.key(), &request].concat().into();
        let control = self.control.clone();
        let peer = self.peers[&target];
        Box::pin(async move {
            control
                .request(peer, lane, body, ttl)
                .await
                .map_err(|error| TransportError::Refused(error.to_string()))
        })
    }
}
