//! The services that a node starts once it is registered on the ledger.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use mesh30k_agents::checkpoints::{Checkpoints, OWN_CHECKPOINT_DIR};
use mesh30k_agents::{AttachService, Attached, SavedAgents};
use mesh30k_arrival::{
    self as arrival, ArrivalClock, ArrivalHandle, ArrivalParts, Harness, P2pLink, Rules,
};
use mesh30k_arrival_core::hosted::Emulation;
use mesh30k_blobs::{BlobError, BlobParts, Blobs, STALL_TIMEOUT};
use mesh30k_chain::base_services::BaseServices;
use mesh30k_chain::{LedgerHandle, LedgerReader};
use mesh30k_consensus::raft::GroupSet;
use mesh30k_home::config::Config;
use mesh30k_home::config::datadir::DataDir;
use mesh30k_home::keys::host_keys::ActiveHostKey;
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_home::named_members::NamedMembers;
use mesh30k_home::store::Store;
use mesh30k_ledger::types::NodeId;
use mesh30k_membership::duties::{self, DutyHandle, DutyParts};
use mesh30k_membership::failure_detector;
use mesh30k_membership::join::{HostProfile, Registrar};
use mesh30k_membership::mesh::{AgentReports, MeshHandle, MeshParts, MeshService};
use mesh30k_membership::sectors::{LeftBehind, SliStore};
use mesh30k_membership_core::heartbeat::AgentReport;
use mesh30k_models::Gateway;
use mesh30k_models::conversation::ConversationStore;
use mesh30k_models::scores::{Scores, schedule};
use mesh30k_models::serving::Serving;
use mesh30k_native::{Caches, Environments, Runner, RunnerSettings};
use mesh30k_p2p::AcceptError;
use mesh30k_plans::Plans;
use mesh30k_resources::Monitor;
use mesh30k_resources::grid::GridHandle;
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::lanes;
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_runtime::supervise::spawn_restarted;
use mesh30k_runtime::telemetry::Metrics;
use mesh30k_sandbox::{Sandbox, SandboxSettings};
use mesh30k_server::{ApiAccess, Member};
use mesh30k_tasks::engine::Executor;
use mesh30k_tasks::{RunningParts, TaskHandle};
use mesh30k_types::native::Capacity;
use tokio_util::sync::CancellationToken;

use super::NodeError;

/// The working directories of native jobs, in the data directory.
const JOBS_DIR: &str = "jobs";
/// The cached environments of native jobs, in the data directory.
const ENVIRONMENTS_DIR: &str = "environments";
const CACHES_DIR: &str = "caches";

pub(super) struct MemberParts<'a> {
    pub(super) config: &'a Config,
    pub(super) api: ApiAccess,
    pub(super) store: Store,
    pub(super) me: NodeId,
    pub(super) identity: Arc<NodeIdentity>,
    pub(super) emulation: Emulation,
    pub(super) harness: Harness,
    pub(super) metrics: Metrics,
    pub(super) grid: Option<GridHandle>,
    pub(super) stop: &'a CancellationToken,
}

/// Starts the services of a registered node, including event delivery, sectors and tasks.
pub(super) async fn start_member(
    base: &BaseServices,
    groups: &GroupSet<RaftRuntime>,
    data: &DataDir,
    profile: HostProfile,
    parts: MemberParts<'_>,
) -> Result<(MeshService, Member), NodeError> {
    let MemberParts {
        config,
        api,
        store,
        me,
        identity,
        emulation,
        harness,
        metrics,
        grid,
        stop,
    } = parts;
    let BaseServices {
        ledger,
        control,
        roster,
        ..
    } = base;

    let attach_service = open_attach_service(base, data, me, &identity, profile)?;
    attach_service.start_reconciler(stop);
    let attached = attach_service.attached().clone();
    let reports = Arc::new(MeasuredReports::new(&attached, roster));

    let host_key =
        mesh30k_chain::follow_host_key(ledger.reader(), me, Arc::clone(&identity), stop.clone());
    let service = start_mesh(
        base,
        groups,
        data,
        (me, host_key.clone()),
        Arc::clone(&reports),
        &metrics,
    )?;
    let mesh = service.handle().clone();
    mesh.clock().wait_until_plausible(ledger).await;
    failure_detector::start(mesh.sectors(), ledger.reader(), data.path(), stop);

    let arrival = start_arrival(base, emulation, &mesh, host_key.clone(), harness)?;
    reports.set(arrival.clone());
    let healer = mesh30k_repair::heal::start(data, ledger, &mesh, &attached, stop)?;
    attached.join_events(&arrival);
    mesh.freezes().set_sink(Arc::new(arrival.clone()));
    serve_events(base, &arrival, &store, stop)?;

    let reported_grid = if config.carbon.report {
        grid.clone()
    } else {
        None
    };
    let duties = start_duties(ledger, &mesh, &identity, reported_grid, &metrics, stop);

    let blobs = start_blobs(base, config, data, me, host_key.clone(), &metrics, stop)?;
    let resources = Monitor::new(config, monotonic());
    let (native, environments, caches) =
        open_native(config, data, api.address.port()).map_err(NodeError::Native)?;
    let sandbox = open_sandbox(config, data, &resources, &native).map_err(NodeError::Sandbox)?;

    // Read the GPU memory first, so that no job or model starts on a card that another program has
    // filled.
    sandbox
        .pool()
        .set_gpu_memory(&Box::pin(native.gpus().read_memory()).await);

    let services = mesh30k_tasks::Services {
        ledger: ledger.clone(),
        control: control.clone(),
        mesh: mesh.clone(),
        arrival: arrival.clone(),
        blobs: blobs.clone(),
        store: store.clone(),
        sandbox,
        native,
        environments,
        caches,
        native_settings: config.native.clone(),
        named_members: NamedMembers::open(data.path(), config.native.member_names())?,
        model_files: OnceLock::new(),
        resources,
        attached: attached.clone(),
        tokens: api.tokens,
        running: RunningParts::default(),
        identity,
        host_key,
        settings: config.tasks.clone(),
        grid,
        metrics,
        shutdown: stop.clone(),
    };
    let (tasks, gateway, plans) = start_work(services, data)?;
    reports.set_executor(&tasks.context().executor);
    let serving = Serving::start(
        &tasks,
        attach_service.clone(),
        gateway.models().clone(),
        data.path(),
    );
    schedule::start(
        gateway.scores().clone(),
        Arc::clone(&tasks.context().services),
        data.path(),
        api.address,
        stop,
    );

    let conflicts = mesh30k_repair::conflicts::start(
        data.conflicts(),
        ledger.reader(),
        groups,
        &mesh,
        &arrival,
        &tasks,
        stop,
    )?;
    mesh30k_membership::ledger_log::start(ledger.reader(), mesh.journal(), store.clone(), stop);

    let member = Member {
        mesh,
        arrival,
        blobs,
        tasks,
        gateway,
        serving,
        conversations: ConversationStore::new(store),
        plans,
        conflicts,
        attached,
        saved: SavedAgents::start(data.path(), api.address, stop),
        healer,
        attach_service,
        duties,
    };
    Ok((service, member))
}

fn open_attach_service(
    BaseServices {
        ledger, control, ..
    }: &BaseServices,
    data: &DataDir,
    me: NodeId,
    identity: &Arc<NodeIdentity>,
    profile: HostProfile,
) -> Result<AttachService, NodeError> {
    let registrar = Registrar::new(
        ledger.clone(),
        control.clone(),
        Arc::clone(identity),
        profile,
    );
    let checkpoints = Checkpoints::open(
        data.path().join(OWN_CHECKPOINT_DIR),
        identity.checkpoint_key(),
    )?;
    Ok(AttachService::open(
        &data.attached(),
        me,
        ledger.clone(),
        registrar,
        checkpoints,
    )?)
}

/// Starts tasks, and the model gateway and plans that build on them.
fn start_work(
    services: mesh30k_tasks::Services,
    data: &DataDir,
) -> Result<(TaskHandle, Gateway, Plans), NodeError> {
    let mesh30k_tasks::Services {
        ledger,
        mesh,
        arrival,
        blobs,
        store,
        attached,
        identity,
        shutdown,
        ..
    } = &services;
    let ledger = ledger.clone();
    let mesh = mesh.clone();
    let arrival = arrival.clone();
    let blobs = blobs.clone();
    let store = store.clone();
    let attached = attached.clone();
    let identity = Arc::clone(identity);
    let shutdown = shutdown.clone();

    let tasks = mesh30k_tasks::start(services, &data.tasks())?;
    let scores = Scores::open(data.path().join("model-scores.json"));
    let models = mesh30k_models::calls::start(&tasks, &data.tasks(), &scores)?;
    let gateway = Gateway::new(models, scores);

    let plans = Plans::open(mesh30k_plans::Services {
        ledger,
        mesh,
        arrival,
        blobs,
        store,
        tasks: tasks.clone(),
        attached,
        gateway: gateway.clone(),
        identity,
        data_dir: data.path().to_owned(),
        shutdown,
    });
    Ok((tasks, gateway, plans.map_err(NodeError::Plans)?))
}

fn start_mesh(
    BaseServices {
        ledger,
        control,
        roster,
        ..
    }: &BaseServices,
    groups: &GroupSet<RaftRuntime>,
    data: &DataDir,
    (me, key): (NodeId, ActiveHostKey),
    reports: Arc<MeasuredReports>,
    metrics: &Metrics,
) -> Result<MeshService, NodeError> {
    Ok(MeshService::start(MeshParts {
        me,
        key,
        control: control.clone(),
        roster: roster.clone(),
        groups: groups.clone(),
        ledger: Arc::new(ledger.clone()),
        is_left_behind: left_behind(ledger.reader().clone()),
        sli_store: SliStore::open(data.figures()),
        reports,
        metrics: metrics.clone(),
    })?)
}

fn start_duties(
    ledger: &LedgerHandle,
    mesh: &MeshHandle,
    identity: &Arc<NodeIdentity>,
    grid: Option<GridHandle>,
    metrics: &Metrics,
    stop: &CancellationToken,
) -> DutyHandle {
    duties::start(DutyParts {
        me: mesh.me(),
        identity: Arc::clone(identity),
        ledger: ledger.clone(),
        sectors: mesh.sectors().clone(),
        grid,
        metrics: metrics.clone(),
        stop: stop.clone(),
    })
}

fn open_native(
    config: &Config,
    data: &DataDir,
    api_port: u16,
) -> std::io::Result<(Runner, Environments, Caches)> {
    // A job has another working directory than the node, so these paths must be absolute.
    let data_dir = data.path().canonicalize()?;
    let runner = Runner::new(RunnerSettings {
        dir: data_dir.join(JOBS_DIR),
        private_dirs: vec![data_dir.clone()],
        extra_paths: config.native.paths.iter().map(Into::into).collect(),
        allows_unconfined: config.native.unconfined,
        helper: mesh30k_native::own_helper()?,
        disk_reserve_bytes: config.node.disk_resume_mib << 20,
        backs_off_when_busy: config.resources.back_off_when_busy,
    })?;
    runner.block_port(api_port);

    let quota_bytes = config.native.environments_mib << 20;
    let environments =
        Environments::new(runner.clone(), data_dir.join(ENVIRONMENTS_DIR), quota_bytes)?;
    let caches = Caches::open(&data_dir.join(CACHES_DIR), config.native.caches_mib << 20)?;
    Ok((runner, environments, caches))
}

fn open_sandbox(
    config: &Config,
    data: &DataDir,
    resources: &Monitor,
    native: &Runner,
) -> std::io::Result<Sandbox> {
    let readings = resources.latest().readings;
    let worker = vec![std::env::current_exe()?.into(), "sandbox-worker".into()];

    let parallel = match config.tasks.parallel {
        0 => readings.cores as usize,
        parallel => parallel,
    };
    let foreign_memory_bytes = resources.limits().memory_mib << 20;
    let gpus = u32::try_from(native.gpus().cards().len()).unwrap_or(u32::MAX);
    // The owner may allow more memory than the machine reports, for example because it has swap.
    let memory_bytes = foreign_memory_bytes.max(readings.memory_mib << 20);
    let machine = Capacity {
        cpus: readings.cores,
        memory_bytes,
        gpus,
    };

    Sandbox::new(SandboxSettings {
        worker,
        cache_dir: data.compiled(),
        parallel,
        machine,
        foreign_memory_bytes,
        backs_off_when_busy: config.resources.back_off_when_busy,
    })
}

fn start_blobs(
    BaseServices {
        ledger,
        control,
        roster,
        ..
    }: &BaseServices,
    config: &Config,
    data: &DataDir,
    me: NodeId,
    host_key: ActiveHostKey,
    metrics: &Metrics,
    stop: &CancellationToken,
) -> Result<Blobs, BlobError> {
    let purchases = ledger.reader().clone();
    let members = ledger.reader().clone();

    Blobs::start(BlobParts {
        me,
        context: ledger.reader().context(),
        key: Arc::new(move || host_key.get()),
        control: control.clone(),
        roster: roster.clone(),
        delivery_node: Arc::new(move |buyer, listing| {
            match purchases.read(|state| mesh30k_ledger::query::purchase(state, buyer, listing)) {
                Ok(purchase) => purchase?.deliver_to,
                Err(error) => {
                    tracing::warn!(rate_limited = true, %error, "cannot read a purchase; refusing its delivery");
                    None
                }
            }
        }),
        must_refuse: Arc::new(move |node| members.must_refuse(node)),
        dir: data.blobs(),
        quota_bytes: config.blobs.quota_mib << 20,
        is_quota_soft: ledger.reader().genesis().kind().is_membership_closed(),
        replica_bytes: config.blobs.replica_mib << 20,
        disk_reserve_bytes: ledger.disk().limits().resume_bytes,
        repair_interval: Duration::from_secs(config.blobs.repair_s),
        stall_timeout: STALL_TIMEOUT,
        metrics: metrics.blobs.clone(),
        stop: stop.clone(),
    })
}

fn start_arrival(
    BaseServices {
        ledger,
        control,
        roster,
        ..
    }: &BaseServices,
    environment: Emulation,
    mesh: &MeshHandle,
    host_key: ActiveHostKey,
    harness: Harness,
) -> Result<ArrivalHandle, NodeError> {
    let reader = ledger.reader().clone();
    Ok(arrival::start(ArrivalParts {
        me: mesh.me(),
        context: ledger.reader().context(),
        key: Arc::new(move || host_key.get()),
        roster: roster.clone(),
        view: Arc::new(mesh.clone()),
        link: Box::new(P2pLink::new(control.clone(), roster.clone())),
        clock: arrival_clock(mesh),
        rules: Arc::new(move || {
            Ok(Rules {
                operators: reader.obeyed_operators()?.keys,
                ..reader.read(Rules::read)?
            })
        }),
        environment,
        harness,
        metrics: mesh.transport().metrics().clone(),
    })?)
}

fn arrival_clock(mesh: &MeshHandle) -> ArrivalClock {
    let mesh_clock = mesh.clock().clone();
    ArrivalClock::new(move |wall_us| {
        let reading = mesh_clock.reading();
        let bound_us = reading
            .bound_us
            .is_finite()
            .then(|| reading.bound_us.ceil() as u32);
        arrival::Now {
            wall_us,
            mesh: reading.mesh_time(wall_us),
            corrected_us: reading.corrected_us,
            bound_us,
        }
    })
}

/// Forwards event messages from other nodes, and rule changes from the ledger, to the event
/// delivery thread.
fn serve_events(
    base: &BaseServices,
    arrival: &ArrivalHandle,
    store: &Store,
    stop: &CancellationToken,
) -> Result<(), AcceptError> {
    let ledger = &base.ledger;
    let control = &base.control;
    let roster = &base.roster;
    let inbox = control.accept(lanes::EVENT)?;
    spawn_restarted(
        "events",
        (arrival.clone(), inbox, roster.clone(), stop.clone()),
        |(arrival, inbox, roster, stop)| Box::pin(arrival::serve(arrival, inbox, roster, stop)),
    );
    spawn_restarted(
        "event-rules",
        (arrival.clone(), ledger.reader().finals(), stop.clone()),
        |(arrival, finals, stop)| Box::pin(arrival::follow_rules(arrival, finals, stop)),
    );

    let saved = arrival.restore_reports(store.clone());
    spawn_restarted(
        "event-reports",
        (arrival.clone(), Arc::new(saved.into()), stop.clone()),
        |(arrival, saved, stop)| Box::pin(arrival::save_reports(arrival, saved, stop)),
    );
    Ok(())
}

fn left_behind(ledger: LedgerReader) -> LeftBehind {
    Arc::new(move || ledger.is_left_behind())
}

/// Provides agent reports from the event delivery thread's measurements and the executor's queues.
/// There are no reports until that thread has started.
struct MeasuredReports {
    arrival: OnceLock<ArrivalHandle>,
    /// It is weak, because the executor holds the mesh, which holds these reports.
    executor: OnceLock<Weak<Executor>>,
    attached: Attached,
    roster: SharedRoster,
}

impl MeasuredReports {
    fn new(attached: &Attached, roster: &SharedRoster) -> Self {
        Self {
            arrival: OnceLock::new(),
            executor: OnceLock::new(),
            attached: attached.clone(),
            roster: roster.clone(),
        }
    }

    fn set(&self, arrival: ArrivalHandle) {
        // This is set once, right after the thread starts.
        let _ = self.arrival.set(arrival);
    }

    fn set_executor(&self, executor: &Arc<Executor>) {
        self.executor.get_or_init(|| Arc::downgrade(executor));
    }
}

impl AgentReports for MeasuredReports {
    fn reports(&self) -> Vec<AgentReport> {
        let mut reports = self
            .arrival
            .get()
            .map(AgentReports::reports)
            .unwrap_or_default();
        self.attached.describe(&self.roster.load(), &mut reports);
        if let Some(executor) = self.executor.get().and_then(Weak::upgrade) {
            executor.describe_work(&mut reports);
        }
        reports
    }
}
