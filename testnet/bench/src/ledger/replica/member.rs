//! One member process of the replicated log. It runs a Raft group on RocksDB and uses the mesh's
//! transport. It serves the subset of etcd's JSON gateway that the benchmark needs.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use ed25519_dalek::SigningKey;
use mesh30k_consensus::group::{GroupId, StoreId};
use mesh30k_consensus::raft::{Electorate, Group};
use mesh30k_consensus::storage::{RocksMemory, RocksStore, abort_on_fatal};
use mesh30k_ledger::features::topology::{NodeRecord, Service, TopologyChanges};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{AccountId, ChainId, Hash, NodeId, Region};
use mesh30k_p2p::{
    Config, Control, Multiaddr, PeerClass, PeerClassifier, keypair_from_seed, spawn,
};
use mesh30k_runtime::raft::ProcessGroups;
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_runtime::roster::{Roster, SharedRoster, peer_of};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::put_queue::{PutError, PutQueue};
use super::values::{Put, Values};

/// RocksDB memory settings, equal to those of the benchmark's validators.
const MEMORY: RocksMemory = RocksMemory {
    block_cache_bytes: 64 << 20,
    memtable_bytes: 64 << 20,
};

/// The network addresses of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberAddrs {
    pub client: SocketAddr,
    /// Address for traffic from the other members.
    pub peer: SocketAddr,
}

/// Configuration of one member process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberConfig {
    /// The member's number, starting at 1.
    pub number: u8,
    /// The member's data directory.
    pub folder: PathBuf,
    /// Addresses of all members, in order.
    pub places: Vec<MemberAddrs>,
}

/// State of the HTTP handlers.
#[derive(Clone)]
struct Gateway {
    group: Group<RaftRuntime>,
    put_queue: PutQueue,
    number: u8,
}

#[derive(Deserialize)]
struct PutBody {
    key: String,
    value: String,
}

/// Runs a member until the process is killed.
pub fn run(part: &MemberConfig) -> Result<()> {
    // Use one worker thread, like the nodes of a local testnet, because all members share this
    // machine.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let place = part
            .places
            .get(usize::from(part.number) - 1)
            .context("no address is configured for this member")?;
        let group = join(part, network(part, place)?).await?;
        let gateway = Gateway {
            put_queue: PutQueue::open(group.clone()),
            group,
            number: part.number,
        };

        let routes = Router::new()
            .route("/v3/kv/put", post(put))
            .route("/v3/maintenance/status", post(status));
        let listener = tokio::net::TcpListener::bind(place.client).await?;
        Ok(axum::serve(listener, routes.with_state(gateway)).await?)
    })
}

const fn seed(number: u8) -> [u8; 32] {
    [number; 32]
}

fn network(part: &MemberConfig, place: &MemberAddrs) -> Result<Control> {
    let mut config = Config::new(
        "bench-log",
        keypair_from_seed(seed(part.number))?,
        u64::from(part.number),
    );
    config.classifier = PeerClassifier::new(|_| PeerClass::Member);
    config.listen = vec![multiaddr(&place.peer)?];
    config.wanted_peers = 0;
    let (control, mut events) = spawn(config)?;
    // Drain unused events so that they do not accumulate.
    tokio::spawn(async move { while events.recv().await.is_some() {} });
    Ok(control)
}

/// Opens the store and starts the Raft group with all members as voters.
async fn join(part: &MemberConfig, control: Control) -> Result<Group<RaftRuntime>> {
    let store = RocksStore::open_with(&part.folder, MEMORY, abort_on_fatal())?;
    let nodes: Vec<NodeRecord> = (1..).zip(&part.places).map(record).collect::<Result<_>>()?;
    for (number, node) in (1..)
        .zip(&nodes)
        .filter(|(number, _)| *number != part.number)
    {
        let peer = peer_of(&node.transport_key)
            .with_context(|| format!("member {number} has no valid peer id"))?;
        control.reserve(
            peer,
            node.addresses
                .iter()
                .filter_map(|address| address.parse().ok())
                .collect(),
        )?;
    }

    let members: BTreeSet<u64> = nodes.iter().map(|node| node.id.0).collect();
    let context = ChainContext {
        chain: ChainId::new("bench-log")?,
        genesis: Hash::ZERO,
    };
    let voters = nodes.iter().map(|node| (node.id.0, node.host_key));
    let electorate = Electorate::fixed(context, SecretKey::from_seed(seed(part.number)), voters);

    let roster = SharedRoster::default();
    roster.store(Roster::default().with(&TopologyChanges {
        nodes,
        ..TopologyChanges::default()
    }));
    let groups = ProcessGroups::new(
        StoreId::from(seed(part.number)),
        Arc::new(store),
        control,
        roster,
    );

    let groups = groups.of(NodeId(u64::from(part.number)))?;
    let config = groups.preset(GroupId::global(0, 0));
    let group = groups
        .start(config, electorate, Box::new(Values::default()))
        .await?;
    group.initialize(&members).await?;
    Ok(group)
}

/// Builds a member's node record. In a real mesh, this record comes from the ledger.
fn record((number, place): (u8, &MemberAddrs)) -> Result<NodeRecord> {
    let key = SecretKey::from_seed(seed(number)).public();
    Ok(NodeRecord {
        id: NodeId(u64::from(number)),
        transport_key: SigningKey::from_bytes(&seed(number))
            .verifying_key()
            .to_bytes()
            .to_vec(),
        account: AccountId::from_hash(&Hash(seed(number))),
        host_key: key,
        store_id: Hash(seed(number)),
        addresses: vec![multiaddr(&place.peer)?.to_string()],
        region: "US".parse::<Region>()?,
        renewable_ppm: 0,
        sector: None,
        voter_seats: 0,
        agents: Vec::new(),
        service: Service::default(),
    })
}

fn multiaddr(at: &SocketAddr) -> Result<Multiaddr> {
    Ok(format!("/ip4/{}/tcp/{}", at.ip(), at.port()).parse()?)
}

async fn put(
    State(gateway): State<Gateway>,
    Json(body): Json<PutBody>,
) -> Result<Json<Value>, StatusCode> {
    let read = |text: &str| {
        BASE64_STANDARD
            .decode(text)
            .map_err(|_| StatusCode::BAD_REQUEST)
    };
    let put = Put {
        key: read(&body.key)?,
        value: read(&body.value)?,
    };

    let revision = gateway
        .put_queue
        .put(put)
        .await
        .map_err(|error| match error {
            PutError::NotLeader => StatusCode::MISDIRECTED_REQUEST,
            PutError::Uncertain => StatusCode::SERVICE_UNAVAILABLE,
        })?;
    Ok(Json(
        json!({ "header": { "member_id": gateway.number.to_string(), "revision": revision.to_string() } }),
    ))
}

async fn status(State(gateway): State<Gateway>) -> Json<Value> {
    // A new leader accepts writes only after a majority has its first entry on disk.
    let is_only_elected = gateway.group.is_leader() && !gateway.group.is_ready_leader();
    let leader = if is_only_elected {
        0
    } else {
        gateway.group.leader().unwrap_or(0)
    };
    Json(
        json!({ "header": { "member_id": gateway.number.to_string() }, "leader": leader.to_string() }),
    )
}
