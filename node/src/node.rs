//! The composition root: from a configuration to a running node.

mod member;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use libp2p::identity::Keypair;
use mesh30k_arrival::{ArrivalError, ArrivalHandle, Harness};
use mesh30k_config::datadir::{self, DataDir, DataDirError};
use mesh30k_config::{Config, ListenError, NodeSettings, bind};
use mesh30k_consensus::raft::GroupSet;
use mesh30k_consensus::storage::{RocksStore, StoreError};
use mesh30k_core::hosted::ReplayError;
use mesh30k_keys::identity::{IdentityError, NodeIdentity};
use mesh30k_ledger::features::topology::PROVEN_DAYS;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::types::{Hash, NodeId, Region, RegionError, TimeMs};
use mesh30k_ledger_service::LedgerHandle;
use mesh30k_ledger_service::foundation::{Foundation, FoundationError, FoundationParts};
use mesh30k_p2p::{AcceptError, Multiaddr};
use mesh30k_runtime::clock;
use mesh30k_runtime::disk::{DiskHandle, DiskState, DiskWatch};
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_runtime::supervise::{end_process, spawn_restarted};
use mesh30k_runtime::telemetry::{MetricError, Metrics};
use tokio_util::sync::CancellationToken;

use self::member::{MemberParts, start_member};
use crate::api::{ApiParts, ApiState, Buyer, LiveDesk, Starting, compose_live};
use crate::attached::{FileError, TokenError};
use crate::disk::{self, DiskTask};
use crate::join::{HostProfile, Joined, Registrar};
use crate::mesh::MeshService;
use crate::probe::network_name;
use crate::{agents, gossip, reachability};

/// Why a node did not start, each with what to do.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The genesis file.
    #[error("the genesis {path} can't be used")]
    Genesis {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// A multiaddress in the configuration.
    #[error("{field}: `{value}` is no multiaddress such as /ip4/0.0.0.0/tcp/7401")]
    Address { field: &'static str, value: String },
    /// The region in the configuration.
    #[error("node.region can't be used")]
    Region(#[from] RegionError),
    /// The data directory.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// Room on the disk.
    #[error("the free room on the disk of {path} can't be read")]
    Disk {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// Limits of the room that the disk can't have.
    #[error(
        "node.disk_resume_mib = {resume_mib} MiB is more than the whole disk of {path} has, {total_mib} MiB: this node would never \
         write anything; lower it and node.disk_read_only_mib, or take a larger disk"
    )]
    SmallDisk { path: PathBuf, resume_mib: u64, total_mib: u64 },
    /// The keys.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Attached(#[from] FileError),
    #[error(transparent)]
    Tokens(#[from] TokenError),
    /// The embedded delay series.
    #[error("the replayed delay series in this binary are damaged")]
    Replay(#[from] ReplayError),
    /// The arrival thread.
    #[error(transparent)]
    Arrival(#[from] ArrivalError),
    #[error("the node's database can't be opened")]
    Store(#[from] StoreError),
    /// The counters.
    #[error("the metrics can't be set up")]
    Metrics(#[from] MetricError),
    /// Network and ledger.
    #[error(transparent)]
    Foundation(#[from] FoundationError),
    /// A lane is taken.
    #[error("a network lane is in use already")]
    Lane(#[from] AcceptError),
    /// The API's address.
    #[error(transparent)]
    Listen(#[from] ListenError),
}

/// What starting a node tells the person who started it, one line each.
pub type Progress = Arc<dyn Fn(&str) + Send + Sync>;

/// A running node. Dropping it ends the process's part in the mesh without a farewell, as a crash would.
pub struct Node {
    foundation: Foundation,
    groups: GroupSet<RaftRuntime>,
    mesh: Arc<OnceLock<MeshService>>,
    arrival: ArrivalHandle,
    stop: CancellationToken,
    _data: DataDir,
}

impl Node {
    /// Starts a node; returns when it is registered on the ledger and its parts run.
    ///
    /// # Errors
    /// [`NodeError`], each with what to do.
    pub fn start(config: &Config, progress: Progress) -> BoxFuture<'_, Result<Self, NodeError>> {
        // Boxed here, the whole node is compiled with this crate, and not anew with each program that starts one.
        Box::pin(Self::start_all(config, progress))
    }

    async fn start_all(config: &Config, progress: Progress) -> Result<Self, NodeError> {
        let genesis = read_genesis(&config.network.genesis)?;
        let region = config.node.region.parse::<Region>()?;
        let data = open_data(config, &genesis)?;
        let identity = Arc::new(NodeIdentity::load_private(&data.keys())?);
        let metrics = Metrics::new()?;
        // Bound before anything is joined: a port in use must not cost a registration.
        let listener = bind("api.listen", config.api.listen)?;
        let api = listener.local_addr().map_err(|source| ListenError::Refused {
            key: "api.listen",
            address: config.api.listen,
            source,
        })?;
        let unusable = |source| ListenError::Refused { key: "api.listen", address: config.api.listen, source };
        let starting = Starting::serve(&listener, "opening the database").map_err(unusable)?;
        let disk = open_disk(&data, &config.node)?;
        let store_id = Hash(data.store_id());
        let open = || RocksStore::open_with(&data.db(), config.ledger.memory(), Arc::new(|why| end_process(why)));
        let kv = Arc::new(tokio::task::block_in_place(open)?);
        data.note_database()?;
        starting.doing("reading the ledger and its log");
        let mut foundation = Foundation::start(FoundationParts {
            network: network_config(config, &genesis, identity.transport()?, &store_id)?,
            genesis,
            checkpoint: config.network.checkpoint(),
            kv,
            ledger: config.ledger.clone(),
            identity: &identity,
            store_id,
            dir: data.path().to_owned(),
            sign_log: data.sign_log(),
            metrics: metrics.clone(),
            disk: disk.clone(),
        })
        .await?;
        progress(&format!("identity {}", foundation.control.local_peer_id()));
        let (stop, mesh, member) = (CancellationToken::new(), Arc::default(), Arc::new(OnceLock::new()));
        gossip::serve(&mut foundation, &mesh);
        let harness = if config.harness.enabled { Harness::enabled() } else { Harness::default() };
        let grid = mesh30k_grid::start(&config.carbon, &config.node.region, stop.clone());
        let findings = reachability::start(&foundation.ledger, &foundation.control, &config.p2p, &stop)?;
        let state = ApiState::new(ApiParts {
            findings: findings.clone(),
            buyer: Buyer::new(api, identity.account()),
            ledger: foundation.ledger.clone(),
            control: foundation.control.clone(),
            metrics: metrics.clone(),
            harness: harness.clone(),
            member: Arc::clone(&member),
            replay: agents::replay_note(&config.agents),
            network_ends: config.network.ends(),
            grid: grid.clone(),
            registration_failure: Arc::default(),
            live: LiveDesk::new(stop.clone()),
        });
        watch_disk(&foundation, disk, &metrics, &stop);
        starting.is_over();
        start_api(listener, state.clone(), &stop);
        progress(&format!("API at http://{api}, and there a page for a browser"));
        let profile = HostProfile { store_id, findings, region, agents: agents::kinds(&config.agents) };
        let me = register(profile.clone(), &foundation, &identity, &stop, &progress, &state).await;
        let groups = foundation.groups(me)?;
        let parts = MemberParts { config, api, me, identity, groups: &groups, harness, metrics, grid, stop: &stop };
        let (service, started) = start_member(&foundation, &data, profile, parts)?;
        let arrival = started.arrival.clone();
        // Both are set here and nowhere else.
        let _ = (mesh.set(service), member.set(started));
        Ok(Self { foundation, groups, mesh, arrival, stop, _data: data })
    }

    #[must_use]
    pub const fn ledger(&self) -> &LedgerHandle {
        &self.foundation.ledger
    }

    /// Leaves: hands leadership on, says farewell, closes the network.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(self.leave())
    }

    async fn leave(self) {
        if let Some(mesh) = self.mesh.get() {
            mesh.shutdown().await;
        }
        self.arrival.stop();
        self.stop.cancel();
        self.groups.stop_all().await;
        self.foundation.control.shutdown().await;
    }
}

/// Looks at the disk for the first time. Limits that could never be kept are refused.
fn open_disk(data: &DataDir, settings: &NodeSettings) -> Result<DiskHandle, NodeError> {
    let (path, limits) = (data.path().to_owned(), settings.disk_limits());
    let reading = disk::read(&path).map_err(|source| NodeError::Disk { path: path.clone(), source })?;
    if reading.total_bytes < limits.resume_bytes {
        let (resume_mib, total_mib) = (settings.disk_resume_mib, reading.total_bytes >> 20);
        return Err(NodeError::SmallDisk { path, resume_mib, total_mib });
    }
    let mut watch = DiskWatch::new(limits, DiskState::Writable);
    watch.observe(TimeMs(clock::wall_ms()), reading);
    let handle = DiskHandle::new(path, limits);
    handle.show(watch.state(), reading);
    Ok(handle)
}

/// Watches the room on the disk from now on.
fn watch_disk(foundation: &Foundation, disk: DiskHandle, metrics: &Metrics, stop: &CancellationToken) {
    let (ledger, groups) = (foundation.ledger.clone(), Arc::clone(&foundation.groups));
    let task = DiskTask { disk, ledger, groups, metrics: metrics.clone(), stop: stop.clone() };
    spawn_restarted("disk", task, |task| Box::pin(disk::run(task)));
}

pub(crate) fn read_genesis(path: &Path) -> Result<Genesis, NodeError> {
    let read = || {
        let text = std::fs::read_to_string(path)?;
        serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(std::io::Error::from)
    };
    read().map_err(|source| NodeError::Genesis { path: path.to_owned(), source })
}

pub(crate) fn open_data(config: &Config, genesis: &Genesis) -> Result<DataDir, NodeError> {
    if !config.node.data_dir.as_os_str().is_empty() {
        return Ok(DataDir::open(&config.node.data_dir)?);
    }
    let variable = |name: &str| std::env::var(name).ok();
    let (xdg, home) = (variable("XDG_DATA_HOME"), variable("HOME"));
    let path = datadir::default_path(genesis.chain.as_str(), xdg.as_deref(), home.as_deref())?;
    Ok(DataDir::open(&path)?)
}

fn network_config(
    config: &Config,
    genesis: &Genesis,
    keypair: Keypair,
    store_id: &Hash,
) -> Result<mesh30k_p2p::Config, NodeError> {
    let chain = network_name(&genesis.context());
    let mut network = mesh30k_p2p::Config::new(chain, keypair, network_seed(store_id));
    network.listen = addresses("p2p.listen", &config.p2p.listen)?;
    network.bootstrap = addresses("network.bootstrap", &config.network.bootstrap)?;
    network.is_relay = config.p2p.relay;
    network.limits.connections_max = config.p2p.max_peers;
    network.limits.inbound_max = config.p2p.max_peers.saturating_sub(config.p2p.max_peers / 4).max(1);
    network.limits.pending_outbound_max = config.p2p.max_pending_dials;
    // Of these one address range has an eighth.
    network.limits.pending_inbound_max = config.p2p.max_peers;
    Ok(network)
}

fn addresses(field: &'static str, texts: &[String]) -> Result<Vec<Multiaddr>, NodeError> {
    let parse = |text: &String| text.parse().map_err(|_| NodeError::Address { field, value: text.clone() });
    texts.iter().map(parse).collect()
}

/// Differs from node to node; it only spreads retries in time.
fn network_seed(store_id: &Hash) -> u64 {
    u64::from_le_bytes(*store_id.as_bytes().first_chunk::<8>().unwrap_or(&[0; 8]))
}

/// Has the ledger know this node, now and when something of it changes.
async fn register(
    profile: HostProfile,
    foundation: &Foundation,
    identity: &Arc<NodeIdentity>,
    stop: &CancellationToken,
    progress: &Progress,
    api: &ApiState,
) -> NodeId {
    let wanted = profile.agents.len();
    let (ledger, control) = (foundation.ledger.clone(), foundation.control.clone());
    let mut registrar = Registrar::new(ledger, control, Arc::clone(identity), profile);
    let Joined { node, agents } = registrar.join(|reason| api.registration_failed(reason)).await;
    progress(&format!("registered as node {node} with {agents} agents"));
    if agents < wanted {
        progress(&format!(
            "the other {} agents follow by themselves once this node has served for {PROVEN_DAYS} days",
            wanted - agents
        ));
    }
    spawn_restarted("registration", (registrar, stop.clone()), |(registrar, stop)| Box::pin(registrar.keep(stop)));
    node
}

/// The API, and beside it what its live stream is made of.
fn start_api(listener: std::net::TcpListener, state: ApiState, stop: &CancellationToken) {
    spawn_restarted("live", (state.clone(), stop.clone()), |(state, stop)| Box::pin(compose_live(state, stop)));
    spawn_restarted("api", (listener, state, stop.clone()), |(listener, state, stop)| {
        Box::pin(serve_api(listener, state, stop))
    });
}

async fn serve_api(listener: &std::net::TcpListener, state: &ApiState, stop: &CancellationToken) {
    if let Err(error) = crate::api::serve(listener, state.clone(), stop.clone()).await {
        tracing::error!(%error, "the local API ended");
    }
}
