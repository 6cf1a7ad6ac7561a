//! The composition root, which builds a running node from a configuration.

mod member;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use libp2p::identity::Keypair;
use mesh30k_arrival::{ArrivalError, Harness};
use mesh30k_arrival_core::hosted::Emulation;
use mesh30k_chain::LedgerHandle;
use mesh30k_chain::base_services::{BaseServices, BaseServicesError, BaseServicesParts};
use mesh30k_chain::database::{self, DatabaseError, disk};
use mesh30k_chain::recovery::member_recovery::{SetAsideError, set_aside_abandoned_ledger};
use mesh30k_consensus::raft::GroupSet;
use mesh30k_consensus::storage::KvStore;
use mesh30k_home::config::datadir::{DataDir, DataDirError};
use mesh30k_home::config::{Config, GenesisFileError, ListenError, NodeSettings, bind};
use mesh30k_home::keys::identity::{IdentityError, NodeIdentity};
use mesh30k_home::store::{Store, StoreError};
use mesh30k_home::tokens::{TokenError, Tokens};
use mesh30k_ledger::features::topology::PROVEN_DAYS;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::types::{
    AgentClass, Capabilities, ChainId, Hash, NodeId, Region, RegionError, TimeMs,
};
use mesh30k_membership::join::{HostProfile, Joined, Registrar};
use mesh30k_membership::mesh::MeshService;
use mesh30k_membership::private;
use mesh30k_membership::probe::network_name;
use mesh30k_membership::reachability;
use mesh30k_p2p::{AcceptError, Multiaddr};
use mesh30k_runtime::clock;
use mesh30k_runtime::disk::{DiskHandle, DiskState, DiskWatch};
use mesh30k_runtime::open_files;
use mesh30k_runtime::private_file::FileError;
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_runtime::supervise::{spawn, spawn_restarted};
use mesh30k_runtime::telemetry::{MetricError, Metrics};
use mesh30k_server::{
    AllowedHosts, ApiAccess, ApiParts, ApiState, LiveHub, Member, Starting, TrendStore,
    compose_live, sample_trends,
};
use mesh30k_tasks::Machine;
use tokio_util::sync::CancellationToken;

use self::member::{MemberParts, start_member};
use crate::data_format::{self, FormatError};
use crate::{gossip, memory};

/// An error from starting a node.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error(transparent)]
    Genesis(#[from] GenesisFileError),
    /// A multiaddress in the configuration is invalid.
    #[error("{field}: `{value}` is not a valid multiaddress (example: /ip4/0.0.0.0/tcp/7401)")]
    Address { field: &'static str, value: String },
    #[error("invalid harness.link_delays")]
    LinkDelays(#[from] mesh30k_p2p::LinkDelayError),
    /// The region in the configuration is invalid.
    #[error("invalid node.region")]
    Region(#[from] RegionError),
    /// The data directory cannot be opened.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Format(#[from] FormatError),
    /// The free disk space cannot be read.
    #[error("cannot read the free disk space for {path}")]
    Disk {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// The free-space threshold is larger than the disk.
    #[error(
        "node.disk_resume_mib = {resume_mib} MiB exceeds the size of the disk that holds {path} \
         ({total_mib} MiB), so this node would stay read-only; lower it and \
         node.disk_read_only_mib, or use a larger disk"
    )]
    SmallDisk {
        path: PathBuf,
        resume_mib: u64,
        total_mib: u64,
    },
    /// The node's keys cannot be loaded.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Attached(#[from] FileError),
    #[error(transparent)]
    Tokens(#[from] TokenError),
    /// The blob store cannot be opened.
    #[error(transparent)]
    Blobs(#[from] mesh30k_blobs::BlobError),
    #[error("cannot prepare the sandbox")]
    Sandbox(#[source] std::io::Error),
    #[error("cannot prepare the directories of native jobs")]
    Native(#[source] std::io::Error),
    #[error("cannot open the directory `plans` in the data directory")]
    Plans(#[source] std::io::Error),
    #[error(transparent)]
    Tasks(#[from] mesh30k_tasks::StartError),
    /// The event delivery thread failed to start.
    #[error(transparent)]
    Arrival(#[from] ArrivalError),
    #[error(transparent)]
    Database(#[from] DatabaseError),
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The metrics cannot be registered.
    #[error("cannot register the metrics")]
    Metrics(#[from] MetricError),
    /// The network or the ledger failed to start.
    #[error(transparent)]
    BaseServices(#[from] BaseServicesError),
    /// This node was removed from its private mesh.
    #[error(
        "this machine was removed from the mesh {0}; to return, run `mesh30k join` with a new \
         invitation token"
    )]
    Removed(ChainId),
    /// This node follows a branch that lacks some of its final blocks.
    #[error(
        "this node has accepted another branch of {0}, and must download it; run `mesh30k join`. \
         The old ledger is kept in the data directory, in abandoned-*"
    )]
    LostFork(ChainId),
    #[error("cannot set the abandoned ledger aside")]
    SetAside(#[from] SetAsideError),
    /// A lane already has a handler.
    #[error("a network lane is already in use")]
    Lane(#[from] AcceptError),
    /// The API address cannot be bound.
    #[error(transparent)]
    Listen(#[from] ListenError),
}

/// A callback that receives startup progress messages, one line per call.
pub type Progress = Arc<dyn Fn(&str) + Send + Sync>;

/// A running node. Dropping it stops the node without notifying its peers, like a crash.
pub struct Node {
    base: BaseServices,
    groups: GroupSet<RaftRuntime>,
    mesh: Arc<OnceLock<MeshService>>,
    member: Member,
    api: ApiState,
    stop: CancellationToken,
    removed: CancellationToken,
    store: Store,
    data: DataDir,
}

impl Node {
    /// Starts a node. Completes once the node is registered on the ledger and all its services are
    /// running.
    pub fn start(
        config: &Config,
        emulation: Emulation,
        progress: Progress,
    ) -> BoxFuture<'_, Result<Self, NodeError>> {
        open_files::raise_limit();
        // Box the future, so that the startup code is compiled once in this crate instead of in
        // every binary that starts a node.
        Box::pin(Self::start_all(config, emulation, progress))
    }

    async fn start_all(
        config: &Config,
        emulation: Emulation,
        progress: Progress,
    ) -> Result<Self, NodeError> {
        let genesis = config.genesis()?;
        let region = config.node.region.parse::<Region>()?;
        let data = data_format::open(&config.node.data_dir)?;
        let contacts = set_aside_abandoned_ledger(&data)?;
        let identity = load_identity(config, &data)?;
        let metrics = Metrics::new()?;

        // Bind before joining, so that a port conflict does not waste a registration.
        let (listener, starting, hosts) = open_api(config)?;
        let metrics_listener = match config.api.metrics_listen() {
            Some(address) => Some(bind("api.metrics_listen", address)?),
            None => None,
        };
        let disk = open_disk(&data, &config.node)?;
        let store_id = Hash(data.store_id());
        let kv = open_database(config, &data, &genesis, &identity)?;
        // The ledger's database comes first, because it starts RocksDB's threads at a low priority.
        let store = tokio::task::block_in_place(|| Store::open(data.path()))?;
        let access = api_access(config, &listener, hosts, &data, &store, &genesis, &identity)?;

        // Start the network and the ledger, and the services that need no registration.
        starting.step("reading the ledger and its log");
        let mut base = BaseServices::start(BaseServicesParts {
            network: network_config(
                config,
                &genesis,
                identity.transport()?,
                &store_id,
                &contacts,
            )?,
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
        progress(&format!("identity {}", base.control.local_peer_id()));

        let stop = CancellationToken::new();
        let mesh = Arc::default();
        let member = Arc::new(OnceLock::new());
        memory::trim_regularly(&stop);
        gossip::serve(&mut base, &mesh);
        let harness = if config.harness.enabled {
            Harness::enabled()
        } else {
            Harness::default()
        };
        let grid = mesh30k_resources::grid::start(&config.carbon, region, &metrics.feeds, &stop);
        let (findings, copy_reports) =
            reachability::start(&base.ledger, &base.control, &config.p2p, &stop)?;
        let removal = private::start(&base.ledger, &base.control, &stop)?;
        let removed = removal.removed.clone();
        exit_if_abandoned(base.ledger.clone(), removed.clone(), &stop);

        let state = ApiState::new(ApiParts {
            removal,
            findings: findings.clone(),
            copy_reports,
            ledger: base.ledger.clone(),
            control: base.control.clone(),
            metrics: metrics.clone(),
            harness: harness.clone(),
            member: Arc::clone(&member),
            replay: emulation
                .as_ref()
                .map(|emulator| emulator.notice())
                .unwrap_or_default(),
            network_ends: config.network.ends(),
            grid: grid.clone(),
            registration_failure: Arc::default(),
            live: LiveHub::new(stop.clone()),
            access: access.clone(),
            trends: TrendStore::open(data.path().join("trends.json")),
        });
        disk::watch(&base, disk, &metrics, &stop);
        starting.stop();
        start_api(listener, state.clone(), &stop);
        if let Some(listener) = metrics_listener {
            spawn_restarted(
                "metrics",
                (listener, state.clone(), stop.clone()),
                |(listener, state, stop)| Box::pin(serve_metrics(listener, state, stop)),
            );
        }
        progress(&format!("API and dashboard at http://{}", access.address));

        // The remaining services need this node's id, so they start after the registration.
        let agents = hosted_agents(config, &emulation);
        let announced = config.p2p.announce.clone();
        let profile = HostProfile {
            store_id,
            findings,
            announced,
            region,
            is_volunteer: config.p2p.hub,
            agents,
        };
        let registration = register(profile.clone(), &base, &identity, &stop, &progress, &state);
        let me = removed
            .run_until_cancelled(registration)
            .await
            .ok_or_else(|| exclusion_error(&base.ledger))?;

        let groups = base.groups(me)?;
        let parts = MemberParts {
            config,
            api: access,
            store: store.clone(),
            me,
            identity,
            emulation,
            harness,
            metrics,
            grid,
            stop: &stop,
        };
        let (service, started) = start_member(&base, &groups, &data, profile, parts).await?;

        // This is the only place that sets either cell.
        let _ = mesh.set(service);
        let _ = member.set(started.clone());
        Ok(Self {
            base,
            groups,
            mesh,
            member: started,
            api: state,
            stop,
            removed,
            store,
            data,
        })
    }

    pub const fn ledger(&self) -> &LedgerHandle {
        &self.base.ledger
    }

    /// Returns the state of the API's handlers, from which a gateway answers too.
    pub const fn api(&self) -> &ApiState {
        &self.api
    }

    /// Returns the handle to the jobs on this machine.
    pub fn machine(&self) -> Machine {
        self.member.tasks.machine()
    }

    /// Completes if this node is removed from its private mesh or abandons its ledger, with the
    /// error to report.
    pub async fn removed(&self) -> NodeError {
        self.removed.cancelled().await;
        exclusion_error(&self.base.ledger)
    }

    /// Shuts down gracefully: sends a final heartbeat, transfers leadership and closes
    /// the network.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(self.leave())
    }

    async fn leave(self) {
        if let Some(mesh) = self.mesh.get() {
            mesh.shutdown().await;
        }
        self.member.arrival.stop();
        self.stop.cancel();

        if !self.removed.is_cancelled()
            && let Err(error) =
                private::leave_if_temporary(&self.base.ledger, &self.base.control).await
        {
            tracing::error!(%error, "cannot leave the mesh; it will remove this temporary member \
                for its absence");
        }

        self.groups.stop_all().await;
        self.base.control.shutdown().await;

        if let Err(error) = tokio::task::block_in_place(|| {
            database::flush_copy(&self.base.ledger, self.data.path())
        }) {
            tracing::warn!(
                ?error,
                "cannot write the last blocks to the spare copy of the ledger"
            );
        }
        if let Err(error) = tokio::task::block_in_place(|| self.store.sync()) {
            tracing::warn!(%error, "cannot sync the store's last writes");
        }
    }
}

/// Cancels `removed` once the node has abandoned its ledger for another branch.
fn exit_if_abandoned(ledger: LedgerHandle, removed: CancellationToken, stop: &CancellationToken) {
    let watch = async move {
        ledger.trust().branch().until_abandoned().await;
        removed.cancel();
    };
    spawn(
        "abandoned-ledger",
        stop.clone().run_until_cancelled_owned(watch),
    );
}

/// Returns the reason why this node cannot continue.
fn exclusion_error(ledger: &LedgerHandle) -> NodeError {
    let chain = ledger.reader().context().chain;
    if ledger.trust().branch().is_ledger_abandoned() {
        NodeError::LostFork(chain)
    } else {
        NodeError::Removed(chain)
    }
}

/// Binds the API's address, and reports the startup progress there.
fn open_api(config: &Config) -> Result<(std::net::TcpListener, Starting, AllowedHosts), NodeError> {
    let listener = bind("api.listen", config.api.listen)?;
    let hosts = AllowedHosts {
        hosts: config.api.allowed_hosts.clone(),
        origins: config.api.allowed_origins.clone(),
    };
    let starting = Starting::serve(&listener, hosts.clone(), "opening the database");
    Ok((
        listener,
        starting.map_err(|source| unusable_api(config, source))?,
        hosts,
    ))
}

/// Loads the API's tokens.
fn api_access(
    config: &Config,
    listener: &std::net::TcpListener,
    hosts: AllowedHosts,
    data: &DataDir,
    store: &Store,
    genesis: &Genesis,
    identity: &NodeIdentity,
) -> Result<ApiAccess, NodeError> {
    let address = listener
        .local_addr()
        .map_err(|source| unusable_api(config, source))?;
    let tokens = Tokens::open(&data.attached(), store.clone(), address)?;
    let member_key = genesis
        .kind()
        .is_membership_closed()
        .then(|| Arc::new(identity.account()));
    Ok(ApiAccess {
        address,
        hosts,
        tokens,
        member_key,
        data_dir: data.path().to_owned(),
    })
}

fn unusable_api(config: &Config, source: std::io::Error) -> ListenError {
    ListenError::Refused {
        key: "api.listen",
        address: config.api.listen,
        source,
    }
}

/// Loads the keys, and makes spare copies of them and of the other small files.
fn load_identity(config: &Config, data: &DataDir) -> Result<Arc<NodeIdentity>, NodeError> {
    let identity = NodeIdentity::load_private(
        &data.keys(),
        data.has_run(),
        config.node.group_readable_keys,
    )?;
    for repair in data.protect()? {
        tracing::warn!("{repair}");
    }
    Ok(Arc::new(identity))
}

fn open_database(
    config: &Config,
    data: &DataDir,
    genesis: &Genesis,
    identity: &NodeIdentity,
) -> Result<Arc<dyn KvStore>, NodeError> {
    let kv = tokio::task::block_in_place(|| {
        database::open(data, genesis, identity, config.ledger.memory())
    })?;
    data.mark_database_created()?;
    Ok(kv)
}

/// Performs the first disk space check. Rejects thresholds that are larger than the disk.
fn open_disk(data: &DataDir, settings: &NodeSettings) -> Result<DiskHandle, NodeError> {
    let path = data.path().to_owned();
    let limits = settings.disk_limits();
    let reading = disk::read(&path).map_err(|source| NodeError::Disk {
        path: path.clone(),
        source,
    })?;

    if reading.total_bytes < limits.resume_bytes {
        let resume_mib = settings.disk_resume_mib;
        let total_mib = reading.total_bytes >> 20;
        return Err(NodeError::SmallDisk {
            path,
            resume_mib,
            total_mib,
        });
    }

    let mut watch = DiskWatch::new(limits, DiskState::Writable);
    watch.observe(TimeMs(clock::wall_ms()), reading);
    let handle = DiskHandle::new(path, limits);
    handle.show(watch.state(), reading);
    Ok(handle)
}

/// Returns the class and capabilities of each agent to register. The agents are wasm workers unless
/// emulation is enabled.
fn hosted_agents(config: &Config, emulation: &Emulation) -> Vec<(AgentClass, Capabilities)> {
    match emulation {
        Some(emulator) => emulator.agents(),
        None => vec![(AgentClass::C, Capabilities::COMPUTE); config.agents.count as usize],
    }
}

fn network_config(
    config: &Config,
    genesis: &Genesis,
    keypair: Keypair,
    store_id: &Hash,
    contacts: &[String],
) -> Result<mesh30k_p2p::Config, NodeError> {
    let chain = network_name(&genesis.context());
    let mut network = mesh30k_p2p::Config::new(chain, keypair, network_seed(store_id));
    network.listen = addresses("p2p.listen", &config.p2p.listen)?;
    network.bootstrap = addresses("network.bootstrap", &config.network.bootstrap)?;
    network
        .bootstrap
        .extend(addresses("branch.json", contacts)?);

    network.link_delays = config.harness.link_delays.parse()?;
    network.is_relay = config.p2p.relay;
    if genesis.kind().is_membership_closed() {
        network.is_membership_closed = true;
        network.discovers_lan = config.p2p.lan_discovery;
        network.timing = mesh30k_p2p::Timing::private();
    }

    network.limits.connections_max = config.p2p.max_peers;
    network.limits.inbound_max = config
        .p2p
        .max_peers
        .saturating_sub(config.p2p.max_peers / 4)
        .max(1);
    network.limits.pending_outbound_max = config.p2p.max_pending_dials;
    // One IP address range may use at most one eighth of these pending connections.
    network.limits.pending_inbound_max = config.p2p.max_peers;
    Ok(network)
}

fn addresses(field: &'static str, texts: &[String]) -> Result<Vec<Multiaddr>, NodeError> {
    let parse = |text: &String| {
        text.parse().map_err(|_| NodeError::Address {
            field,
            value: text.clone(),
        })
    };
    texts.iter().map(parse).collect()
}

/// Derives a per-node seed, which is used only for retry jitter.
fn network_seed(store_id: &Hash) -> u64 {
    u64::from_le_bytes(*store_id.as_bytes().first_chunk::<8>().unwrap_or(&[0; 8]))
}

/// Registers this node on the ledger, lets it catch up, and starts the loop that keeps its record
/// up to date.
async fn register(
    profile: HostProfile,
    base: &BaseServices,
    identity: &Arc<NodeIdentity>,
    stop: &CancellationToken,
    progress: &Progress,
    api: &ApiState,
) -> NodeId {
    let wanted = profile.agents.len();
    let ledger = base.ledger.clone();
    let control = base.control.clone();
    let mut registrar = Registrar::new(ledger, control, Arc::clone(identity), profile);
    let Joined { node, agents } = registrar
        .join(|reason| api.registration_failed(reason))
        .await;
    private::catch_up(&base.ledger, &base.control).await;
    progress(&format!("registered as node {node} with {agents} agents"));

    if agents < wanted {
        progress(&format!(
            "the other {} agents will be registered automatically once this node has served for \
             {PROVEN_DAYS} days",
            wanted - agents
        ));
    }

    spawn_restarted(
        "registration",
        (registrar, stop.clone()),
        |(registrar, stop)| Box::pin(registrar.keep(stop)),
    );
    node
}

/// Starts the API server and the tasks that feed its live stream and its trends.
fn start_api(listener: std::net::TcpListener, state: ApiState, stop: &CancellationToken) {
    spawn_restarted("live", (state.clone(), stop.clone()), |(state, stop)| {
        Box::pin(compose_live(state, stop))
    });
    spawn_restarted("trends", (state.clone(), stop.clone()), |(state, stop)| {
        Box::pin(sample_trends(state, stop))
    });
    spawn_restarted(
        "api",
        (listener, state, stop.clone()),
        |(listener, state, stop)| Box::pin(serve_api(listener, state, stop)),
    );
}

async fn serve_api(listener: &std::net::TcpListener, state: &ApiState, stop: &CancellationToken) {
    if let Err(error) = mesh30k_server::serve(listener, state.clone(), stop.clone()).await {
        tracing::error!(%error, "local API server stopped");
    }
}

async fn serve_metrics(
    listener: &std::net::TcpListener,
    state: &ApiState,
    stop: &CancellationToken,
) {
    if let Err(error) = mesh30k_server::serve_metrics(listener, state.clone(), stop.clone()).await {
        tracing::error!(%error, "metrics server stopped");
    }
}
