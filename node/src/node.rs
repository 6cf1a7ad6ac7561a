//! The composition root: from a configuration to a running node.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use libp2p::identity::Keypair;
use mesh30k_arrival::{
    self as arrival, ArrivalClock, ArrivalError, ArrivalHandle, ArrivalParts, Harness, P2pLink, Rules,
};
use mesh30k_config::datadir::{self, DataDir, DataDirError};
use mesh30k_config::{Config, ListenError, NodeSettings, bind};
use mesh30k_consensus::raft::GroupSet;
use mesh30k_consensus::storage::{RocksStore, StoreError};
use mesh30k_core::heartbeat::AgentReport;
use mesh30k_core::hosted::ReplayError;
use mesh30k_grid::GridHandle;
use mesh30k_keys::identity::{IdentityError, NodeIdentity};
use mesh30k_ledger::features::topology::PROVEN_DAYS;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::types::{Hash, NodeId, Region, RegionError, TimeMs};
use mesh30k_ledger_service::LedgerHandle;
use mesh30k_ledger_service::foundation::{Foundation, FoundationError, FoundationParts};
use mesh30k_p2p::{AcceptError, Multiaddr};
use mesh30k_runtime::clock;
use mesh30k_runtime::disk::{DiskHandle, DiskState, DiskWatch};
use mesh30k_runtime::lanes;
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_runtime::supervise::{end_process, spawn_restarted};
use mesh30k_runtime::telemetry::{MetricError, Metrics};
use tokio_util::sync::CancellationToken;

use crate::api::{ApiParts, ApiState, Buyer, LiveDesk, Member, Starting, compose_live};
use crate::attached::{Attached, FileError, Seating, TokenError, Tokens};
use crate::disk::{self, DiskTask};
use crate::duties::{self, DutyParts};
use crate::join::{HostProfile, Joined, Registrar};
use crate::mesh::{AgentReports, MeshHandle, MeshParts, MeshService};
use crate::probe::network_name;
use crate::sectors::LeftBehind;
use crate::tasks::{self, RunningParts, TaskParts};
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
    api: SocketAddr,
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
        Ok(Self { foundation, groups, mesh, arrival, api, stop, _data: data })
    }

    /// Where the API listens.
    #[must_use]
    pub const fn api(&self) -> SocketAddr {
        self.api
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

struct MemberParts<'a> {
    config: &'a Config,
    api: std::net::SocketAddr,
    me: NodeId,
    identity: Arc<NodeIdentity>,
    groups: &'a GroupSet<RaftRuntime>,
    harness: Harness,
    metrics: Metrics,
    grid: Option<GridHandle>,
    stop: &'a CancellationToken,
}

/// Starts what a registered node adds: arrival, sectors, tasks.
fn start_member(
    foundation: &Foundation,
    data: &DataDir,
    profile: HostProfile,
    parts: MemberParts<'_>,
) -> Result<(MeshService, Member), NodeError> {
    let MemberParts { config, api, me, identity, groups, harness, metrics, grid, stop } = parts;
    let (ledger, control, roster) = (&foundation.ledger, &foundation.control, &foundation.roster);
    let registrar = Registrar::new(ledger.clone(), control.clone(), Arc::clone(&identity), profile);
    let seating = Seating::open(&data.attached(), me, ledger.clone(), registrar)?;
    let (attached, tokens) = (seating.attached().clone(), Tokens::open(&data.attached(), api)?);
    let reports = Arc::new(MeasuredReports::new(&attached, roster));
    let host_key = ledger.follow_host_key(me, Arc::clone(&identity), stop.clone());
    let service = MeshService::start(MeshParts {
        me,
        key: host_key.clone(),
        control: control.clone(),
        roster: roster.clone(),
        groups: groups.clone(),
        ledger: Arc::new(ledger.clone()),
        is_left_behind: left_behind(ledger.clone()),
        reports: Arc::clone(&reports) as Arc<dyn AgentReports>,
        metrics: metrics.clone(),
    })?;
    let mesh = service.handle().clone();
    let (rules_of, signs) = (ledger.clone(), host_key.clone());
    let arrival = arrival::start(ArrivalParts {
        me,
        context: ledger.context(),
        key: Arc::new(move || signs.get()),
        roster: roster.clone(),
        view: Arc::new(mesh.clone()),
        link: Box::new(P2pLink::new(control.clone(), roster.clone())),
        clock: arrival_clock(&mesh),
        rules: Arc::new(move || rules_of.read(Rules::read)),
        environment: agents::environment(&config.agents)?,
        harness,
        metrics: metrics.clone(),
    })?;
    reports.set(arrival.clone());
    attached.join_events(&arrival);
    mesh.freezes().set_sink(Arc::new(arrival.clone()));
    serve_events(foundation, &arrival, stop)?;
    let duties = duties::start(DutyParts {
        me,
        identity: Arc::clone(&identity),
        ledger: ledger.clone(),
        sectors: mesh.sectors().clone(),
        grid: grid.clone().filter(|_| config.carbon.report),
        metrics: metrics.clone(),
        stop: stop.clone(),
    });
    let tasks = tasks::start(TaskParts {
        ledger: ledger.clone(),
        control: control.clone(),
        mesh: mesh.clone(),
        identity,
        host_key,
        attached: attached.clone(),
        arrival: arrival.clone(),
        running: reports.running.clone(),
        settings: config.tasks.clone(),
        grid,
        metrics,
        shutdown: stop.clone(),
    })?;
    Ok((service, Member { mesh, arrival, tasks, attached, seating, tokens, duties }))
}

fn arrival_clock(mesh: &MeshHandle) -> ArrivalClock {
    let mesh_clock = mesh.clock().clone();
    ArrivalClock::new(move |wall_us| {
        let reading = mesh_clock.reading();
        arrival::Now { wall_us, mesh: reading.mesh_time(wall_us), corrected_us: reading.corrected_us }
    })
}

/// Brings messages of other nodes, and rules of the ledger, to the arrival thread.
fn serve_events(foundation: &Foundation, arrival: &ArrivalHandle, stop: &CancellationToken) -> Result<(), AcceptError> {
    let (ledger, control, roster) = (&foundation.ledger, &foundation.control, &foundation.roster);
    let inbox = control.accept(lanes::EVENT)?;
    spawn_restarted(
        "events",
        (arrival.clone(), inbox, roster.clone(), stop.clone()),
        |(arrival, inbox, roster, stop)| Box::pin(arrival::serve(arrival, inbox, roster, stop)),
    );
    spawn_restarted("event-rules", (arrival.clone(), ledger.finals(), stop.clone()), |(arrival, finals, stop)| {
        Box::pin(arrival::follow_rules(arrival, finals, stop))
    });
    Ok(())
}

fn left_behind(ledger: LedgerHandle) -> LeftBehind {
    Arc::new(move || ledger.is_left_behind())
}

/// The reports of agents, once the arrival thread runs that measures them.
struct MeasuredReports {
    running: RunningParts,
    arrival: OnceLock<ArrivalHandle>,
    attached: Attached,
    roster: SharedRoster,
}

impl MeasuredReports {
    fn new(attached: &Attached, roster: &SharedRoster) -> Self {
        Self {
            running: RunningParts::default(),
            arrival: OnceLock::new(),
            attached: attached.clone(),
            roster: roster.clone(),
        }
    }

    fn set(&self, arrival: ArrivalHandle) {
        // Set once, right after the thread was started.
        let _ = self.arrival.set(arrival);
    }
}

impl AgentReports for MeasuredReports {
    fn reports(&self) -> Vec<AgentReport> {
        let mut reports = self.arrival.get().map(AgentReports::reports).unwrap_or_default();
        for report in &mut reports {
            report.impedance.queue_depth = self.running.queue_depth(report.agent);
        }
        self.attached.describe(&self.roster.load(), &mut reports);
        reports
    }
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
