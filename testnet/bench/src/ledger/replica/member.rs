//! One member as a process: a group on RocksDB over the mesh's lanes, and as much of etcd's JSON gateway as the client speaks.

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
use mesh30k_consensus::raft::{Group, fixed_voters};
use mesh30k_consensus::storage::{RocksMemory, RocksStore, abort_on_fatal};
use mesh30k_ledger::features::topology::{NodeRecord, Service, TopologyChanges};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::types::{AccountId, Hash, NodeId, Region};
use mesh30k_p2p::{Config, Control, Multiaddr, Standing, Standings, keypair_from_seed, spawn};
use mesh30k_runtime::raft::ProcessGroups;
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_runtime::roster::{Roster, SharedRoster, peer_of};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::door::{Door, PutError};
use super::values::{Put, Values};

/// What a validator of the bench has, too.
const MEMORY: RocksMemory = RocksMemory { block_cache_bytes: 64 << 20, memtable_bytes: 64 << 20 };

/// Where a member is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub client: SocketAddr,
    /// By the other members.
    pub peer: SocketAddr,
}

/// What one member is told.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// Its number, from 1.
    pub number: u8,
    /// Where it keeps its data.
    pub folder: PathBuf,
    /// All members, in order.
    pub places: Vec<Place>,
}

/// What serves the clients.
#[derive(Clone)]
struct Gateway {
    group: Group<RaftRuntime>,
    door: Door,
    number: u8,
}

#[derive(Deserialize)]
struct PutBody {
    key: String,
    value: String,
}

/// Is a member until it is killed.
///
/// # Errors
/// Its folder or its addresses can't be used.
pub fn run(part: &Part) -> Result<()> {
    // As the nodes of a local network: one worker, since they share the machine.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    runtime.block_on(async {
        let place = part.places.get(usize::from(part.number) - 1).context("a member without a place")?;
        let group = join(part, network(part, place)?).await?;
        let gateway = Gateway { door: Door::open(group.clone()), group, number: part.number };
        let routes = Router::new().route("/v3/kv/put", post(put)).route("/v3/maintenance/status", post(status));
        let listener = tokio::net::TcpListener::bind(place.client).await?;
        Ok(axum::serve(listener, routes.with_state(gateway)).await?)
    })
}

const fn seed(number: u8) -> [u8; 32] {
    [number; 32]
}

fn network(part: &Part, place: &Place) -> Result<Control> {
    let mut config = Config::new("bench-log", keypair_from_seed(seed(part.number))?, u64::from(part.number));
    config.standings = Standings::new(|_| Standing::Member);
    config.listen = vec![multiaddr(&place.peer)?];
    config.wanted_peers = 0;
    let (control, mut events) = spawn(config)?;
    // Events of no interest must not pile up.
    tokio::spawn(async move { while events.recv().await.is_some() {} });
    Ok(control)
}

/// Opens the data and joins the group of all members.
async fn join(part: &Part, control: Control) -> Result<Group<RaftRuntime>> {
    let store = RocksStore::open_with(&part.folder, MEMORY, abort_on_fatal())?;
    let nodes: Vec<NodeRecord> = (1..).zip(&part.places).map(record).collect::<Result<_>>()?;
    for (number, node) in (1..).zip(&nodes).filter(|(number, _)| *number != part.number) {
        let peer = peer_of(&node.transport_key).with_context(|| format!("member {number} has no identity"))?;
        control.reserve(peer, node.addresses.iter().filter_map(|address| address.parse().ok()).collect())?;
    }
    let members: BTreeSet<u64> = nodes.iter().map(|node| node.id.0).collect();
    let roster = SharedRoster::default();
    roster.store(Roster::default().with(&TopologyChanges { nodes, ..TopologyChanges::default() }));
    let groups = ProcessGroups::new(StoreId(seed(part.number)), Arc::new(store), control, roster);
    let groups = groups.of(NodeId(u64::from(part.number)))?;
    let config = groups.preset(GroupId::global(0, 0));
    let group = groups.start(config, fixed_voters(members.clone()), Box::new(Values::default())).await?;
    group.initialize(&members).await?;
    Ok(group)
}

/// What a ledger would know of a member.
fn record((number, place): (u8, &Place)) -> Result<NodeRecord> {
    let key = SecretKey::from_seed(seed(number)).public();
    Ok(NodeRecord {
        id: NodeId(u64::from(number)),
        transport_key: SigningKey::from_bytes(&seed(number)).verifying_key().to_bytes().to_vec(),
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

async fn put(State(gateway): State<Gateway>, Json(body): Json<PutBody>) -> Result<Json<Value>, StatusCode> {
    let read = |text: &str| BASE64_STANDARD.decode(text).map_err(|_| StatusCode::BAD_REQUEST);
    let put = Put { key: read(&body.key)?, value: read(&body.value)? };
    let revision = gateway.door.put(put).await.map_err(|error| match error {
        PutError::NotLeader => StatusCode::MISDIRECTED_REQUEST,
        PutError::Uncertain => StatusCode::SERVICE_UNAVAILABLE,
    })?;
    Ok(Json(json!({ "header": { "member_id": gateway.number.to_string(), "revision": revision.to_string() } })))
}

async fn status(State(gateway): State<Gateway>) -> Json<Value> {
    // Who was elected takes writes only once a majority has its first entry on disk.
    let is_only_elected = gateway.group.is_leader() && !gateway.group.is_ready_leader();
    let leader = gateway.group.leader().filter(|_| !is_only_elected).unwrap_or(0);
    Json(json!({ "header": { "member_id": gateway.number.to_string() }, "leader": leader.to_string() }))
}
