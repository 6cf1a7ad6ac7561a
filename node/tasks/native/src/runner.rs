//! The runner: turns a job into a launch, and gives it to a helper process.
#![expect(
    clippy::disallowed_methods,
    reason = "a panic reaches the caller as a failure, or only delays a cleanup"
)]

mod image;
mod packages;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Cursor, Read, Seek};
use std::net::Ipv6Addr;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::Hash;
use mesh30k_platform::launch::{COMMAND_PREFIX, Progress};
use mesh30k_types::connectivity::{Connectivity, GATEWAY};
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::host_dir::CACHE_HOME;
use mesh30k_types::native::{Capacity, NativeJob, Outputs};
use mesh30k_types::output::{Exit, OutputIndex};
use parking_lot::Mutex;
use tokio::net::TcpSocket;
use tokio::sync::{OnceCell, watch};
use tokio::time::Instant;

use crate::data_set::JobView;
use crate::enforcement::{Confinement, Enforcement};
use crate::gpu::GpuSet;
use crate::live_files::FileQueries;
use crate::logs::Logs;
use crate::part_dir::PartDir;
use crate::pool::{Controls, HelperPool, Submitter, WriteLease};
use crate::portal::Portal;
use crate::protocol::{
    self, Access, Archive, CheckpointPlan, Features, HostLink, HostPath, Launch, Limits,
    NativeExecution, RunUsage, Server, TreeSource,
};
use crate::snapshot::{Checkpointing, Staging};
use crate::stdin::StdinPipe;
use crate::{program_age, view};

/// The variables from which numerical libraries take their number of threads.
const THREAD_VARIABLES: [&str; 7] = [
    "OMP_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "MKL_NUM_THREADS",
    "BLIS_NUM_THREADS",
    "NUMEXPR_NUM_THREADS",
    "NUMBA_NUM_THREADS",
    "JULIA_NUM_THREADS",
];
const UNBUFFERED_VARIABLE: &str = "PYTHONUNBUFFERED";
/// Only this much of the end of a tool's stdout, and of its stderr, is returned.
const TOOL_LOG_BYTES_MAX: u64 = 32 << 20;
const BROKER_NEEDS: &str =
    "Linux 5.19 and the system call pidfd_getfd, which Docker allows with --cap-add SYS_PTRACE";
/// Clients insist on a key. The tunnel authenticates the job, so this one is no secret and works
/// nowhere else.
const GATEWAY_KEY: &str = "valid-only-inside-this-job";
const COMMANDS_MAX: usize = 1_024;
/// A command that was found is not searched for again for this long, unless its file changes.
const LOOKUP_LIFETIME: Duration = Duration::from_secs(1);
const TRIAL_TIMEOUT_MS: u64 = 60_000;
const TRIAL_MEMORY_BYTES: u64 = 256 << 20;
/// Runs conda's activation scripts, and then its arguments. The scripts get neither those, nor
/// stdin and stdout.
const ACTIVATION: &str = r#"_mesh30k_activate() {
    for _script in "$CONDA_PREFIX"/etc/conda/activate.d/*.sh; do [ -f "$_script" ] && . "$_script"; done
}
_mesh30k_activate </dev/null >&2 3>&-
exec "$@"
"#;

/// The configuration of a [`Runner`].
#[derive(Clone, Debug)]
pub struct RunnerSettings {
    /// The directory for running parts. No other runner may use it.
    pub dir: PathBuf,
    /// Directories that jobs must not read, even below `/opt` or `/usr`. `dir` and `$HOME` are
    /// always private.
    pub private_dirs: Vec<PathBuf>,
    /// More directories that jobs may read.
    pub extra_paths: Vec<PathBuf>,
    /// Whether jobs run even if this machine cannot confine them.
    pub allows_unconfined: bool,
    /// The command line of a process that calls [`helper_main`](crate::helper_main).
    pub helper: Vec<OsString>,
    /// The disk space that jobs must leave free for the node.
    pub disk_reserve_bytes: u64,
    /// Whether a foreign batch job pauses while the owner's programs need one of its cores.
    pub backs_off_when_busy: bool,
}

/// One part to run.
pub struct NativeRun {
    /// Parts with the same value may follow each other in one sandbox. It must differ between
    /// requesters.
    pub task: Hash,
    /// The files of a project are kept only for the next task of the same submitter.
    pub submitter: Submitter,
    pub job: NativeJob,
    /// The part's index in its task.
    pub part: u32,
    pub stdin: PathBuf,
    /// If set, the program reads this instead of `stdin`.
    pub stdin_pipe: Option<StdinPipe>,
    /// Provides the directories of the job's mounts. It is called only for those that the sandbox
    /// lacks.
    pub trees: TreeSource,
    /// The prefix of the job's environment, or the root directory of its image.
    pub environment: Option<PathBuf>,
    /// The job's data sets and caches.
    pub links: Vec<HostLink>,
    pub grant: Capacity,
    /// The indices of its cards among [`Runner::gpus`].
    pub gpus: Vec<usize>,
    /// The host's limit on what the part writes.
    pub scratch_bytes: Option<u64>,
    /// The file that is created for the output archive, unless that is small enough to stay in
    /// memory.
    pub output: PathBuf,
    pub logs: Logs,
    /// Gets the part's usage from time to time, once it has run for a second.
    pub usage: watch::Sender<Option<RunUsage>>,
    pub file_queries: FileQueries,
    pub portal: Portal,
    /// Required if the job has a checkpoint policy.
    pub checkpointing: Option<Checkpointing>,
    /// Whether the job is another node's, and therefore gets the lowest priority, unless it is
    /// interactive.
    pub is_foreign: bool,
    /// The part's processes are stopped while this is `true`.
    pub suspended: watch::Receiver<bool>,
    /// When this becomes `true`, the part's processes get SIGTERM, and SIGKILL after
    /// [`STOP_GRACE`](crate::STOP_GRACE). The exit is then [`Exit::Stopped`]. A suspended part is
    /// killed at once, so resume it first if it may run again.
    pub stop: watch::Receiver<bool>,
    /// Set if the part waits in its sandbox for a start time. A suspension before the start ends
    /// it.
    pub hold: Option<watch::Sender<Progress>>,
}

/// A package manager to run in confinement, with the network. Its paths are the same inside and
/// outside.
pub(crate) struct Tool {
    pub(crate) program: PathBuf,
    pub(crate) args: Vec<String>,
    pub(crate) env: BTreeMap<String, String>,
    pub(crate) work_dir: PathBuf,
    pub(crate) writable: Vec<PathBuf>,
    pub(crate) readable: Vec<PathBuf>,
    pub(crate) timeout: Duration,
    /// Limit on the logs and on the growth of the writable directories.
    pub(crate) bytes_max: u64,
    pub(crate) needs_network: bool,
    /// The servers that it may reach even if they are on this machine.
    pub(crate) servers: Vec<Server>,
    /// The lease of the writable directories.
    pub(crate) lease: Option<WriteLease>,
}

pub(crate) struct ToolOutput {
    pub(crate) exit: Exit,
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: Vec<u8>,
}

/// Runs native jobs. It does not queue: the caller decides how many run at once.
#[derive(Clone)]
pub struct Runner(Arc<Shared>);

struct Shared {
    parts_dir: PathBuf,
    next_part: AtomicU64,
    access: watch::Sender<Access>,
    /// Sockets that occupy the blocked ports at `[::1]`, without listening.
    reservations: Mutex<Vec<TcpSocket>>,
    candidates: Vec<Confinement>,
    machine: OnceCell<Machine>,
    helpers: HelperPool,
    gpus: GpuSet,
    disk_reserve_bytes: u64,
    backs_off_when_busy: bool,
    commands: Mutex<BTreeMap<String, KnownCommand>>,
    settings_changed_at: SystemTime,
}

/// The result of looking up a command.
#[derive(Clone)]
struct KnownCommand {
    /// The entry of the search path, which may be a link.
    path: PathBuf,
    version: FileVersion,
    fingerprint: Hash,
    expires_at: Instant,
}

/// A file's inode, and the seconds and nanoseconds of its last change.
type FileVersion = (u64, i64, i64);

/// The result of probing the machine.
struct Machine {
    confinement: Confinement,
    features: Features,
    search_path: String,
    obstacles: Vec<String>,
}

impl Machine {
    fn supports_network(&self) -> bool {
        self.features.can_broker_connections || self.confinement == Confinement::Unconfined
    }
}

impl Runner {
    /// Creates a runner, and removes in the background what an earlier one left. It probes the
    /// machine on first use.
    pub fn new(settings: RunnerSettings) -> io::Result<Self> {
        Self::with_candidates(settings, &[Confinement::Bubblewrap, Confinement::Landlock])
    }

    /// Like [`Self::new`], but tries only the given kinds of confinement, in this order.
    pub fn with_candidates(
        settings: RunnerSettings,
        candidates: &[Confinement],
    ) -> io::Result<Self> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(settings.dir.join("parts"))?;
        let parts_dir = settings.dir.join("parts").canonicalize()?;
        let first_part = remove_stale_parts(&parts_dir)?;
        let settings_changed_at = program_age::settings_changed_at(&settings);

        let private = settings
            .private_dirs
            .into_iter()
            .chain([settings.dir])
            .chain(std::env::home_dir());
        let access = Access {
            // A directory that does not exist yet has no canonical name.
            private: host_paths(private.map(|dir| dir.canonicalize().unwrap_or(dir)))?,
            readable: host_paths(settings.extra_paths)?,
            ..Access::default()
        };
        let last_resort = settings
            .allows_unconfined
            .then_some(Confinement::Unconfined);

        let helpers = HelperPool::new(
            settings.helper,
            parts_dir.clone(),
            settings.disk_reserve_bytes,
        );

        Ok(Self(Arc::new(Shared {
            parts_dir,
            next_part: AtomicU64::new(first_part),
            access: watch::Sender::new(access),
            reservations: Mutex::default(),
            candidates: candidates.iter().copied().chain(last_resort).collect(),
            machine: OnceCell::new(),
            helpers,
            gpus: GpuSet::detect(Path::new("/"), |name| std::env::var(name).ok()),
            disk_reserve_bytes: settings.disk_reserve_bytes,
            backs_off_when_busy: settings.backs_off_when_busy,
            commands: Mutex::default(),
            settings_changed_at,
        })))
    }

    /// Keeps jobs that start from now on away from a TCP port of this machine, even if they have
    /// the network.
    pub fn block_port(&self, port: u16) {
        self.0
            .access
            .send_modify(|access| access.blocked_ports.push(port));

        // Clients try `[::1]` first for `localhost`, so a job that listened there would receive
        // their tokens.
        let reserve = |socket: TcpSocket| {
            socket
                .bind((Ipv6Addr::LOCALHOST, port).into())
                .map(|()| socket)
        };
        match TcpSocket::new_v6().and_then(reserve) {
            Ok(socket) => self.0.reservations.lock().push(socket),
            // The server itself listens there, or the machine has no IPv6.
            Err(error) => tracing::debug!(port, %error, "cannot reserve the port at [::1]"),
        }
    }

    /// Returns what this machine enforces.
    pub async fn enforcement(&self) -> Enforcement {
        match self.0.machine.get_or_try_init(|| self.probe()).await {
            Ok(machine) => Enforcement {
                confinement: Some(machine.confinement),
                has_cgroup: machine.features.cgroup.is_some(),
                supports_network: machine.supports_network(),
                obstacles: machine.obstacles.clone(),
            },
            Err(failure) => Enforcement {
                obstacles: vec![failure.detail],
                ..Enforcement::default()
            },
        }
    }

    /// Returns the GPUs of this machine.
    pub fn gpus(&self) -> &GpuSet {
        &self.0.gpus
    }

    /// Checks that this machine can run `command`. Returns the hash of its file, unless the job
    /// brings that file.
    ///
    /// # Errors
    /// Returns `Declined` if the machine cannot confine jobs, or if they would not find the
    /// command.
    pub async fn check(
        &self,
        command: &str,
        has_environment: bool,
    ) -> Result<Option<Hash>, Failure> {
        let machine = self.machine().await?;
        if !command.starts_with('/') && (has_environment || command.contains('/')) {
            return Ok(None);
        }

        let cached = self.0.commands.lock().get(command).cloned();
        let cached = cached.filter(|cached| {
            file_version(&cached.path).is_ok_and(|version| version == cached.version)
        });
        if let Some(cached) = cached
            .as_ref()
            .filter(|cached| Instant::now() < cached.expires_at)
        {
            return Ok(Some(cached.fingerprint));
        }

        let access = self.0.access.borrow().clone();
        let is_visible =
            |path: &PathBuf| view::resolve(machine.confinement, &access, path).is_some();
        let path = view::executables(command, &machine.search_path)
            .find(is_visible)
            .ok_or_else(|| {
                Failure::declined(format!(
                    "the command {command:?} is not installed where jobs can read it; use \
                     --environment, or install it on the host, or add its directory to \
                     native.paths there"
                ))
            })?;
        let entry = match cached.filter(|cached| cached.path == path) {
            Some(cached) => cached,
            None => tokio::task::spawn_blocking(move || KnownCommand::read(path))
                .await
                .map_err(io::Error::from)??,
        };

        let fingerprint = entry.fingerprint;
        let mut commands = self.0.commands.lock();
        if commands.len() >= COMMANDS_MAX {
            commands.clear();
        }
        commands.insert(
            command.to_owned(),
            KnownCommand {
                expires_at: Instant::now() + LOOKUP_LIFETIME,
                ..entry
            },
        );
        Ok(Some(fingerprint))
    }

    /// Checks that jobs get namespaces here, which the `option` of `mesh30k run` needs.
    ///
    /// # Errors
    /// Returns `Declined` unless the confinement is bubblewrap.
    pub async fn check_namespaces(&self, option: &str) -> Result<(), Failure> {
        self.machine().await?.confinement.check_namespaces(option)
    }

    /// Checks that this machine can give a job its tunnels.
    ///
    /// # Errors
    /// Returns `Declined` if it lacks a feature that they need.
    pub async fn check_tunnels(&self, connectivity: Connectivity) -> Result<(), Failure> {
        let Some(option) = connectivity.option() else {
            return Ok(());
        };
        self.check_namespaces(option).await?;
        if connectivity.is_dialing() && !self.machine().await?.features.can_broker_connections {
            return Err(Failure::declined(format!(
                "{option} needs a host with {BROKER_NEEDS}"
            )));
        }
        Ok(())
    }

    /// Returns what every job sees of this machine's files.
    ///
    /// # Errors
    /// Fails if the machine cannot run native jobs.
    pub async fn view(&self) -> Result<JobView, Failure> {
        let machine = self.machine().await?;
        Ok(JobView {
            confinement: machine.confinement,
            search_path: machine.search_path.clone(),
            settings_changed_at: self.0.settings_changed_at,
            access: self.0.access.borrow().clone(),
        })
    }

    /// Checks with a trial job that a sandbox can expose a data set.
    ///
    /// # Errors
    /// Fails if the sandbox cannot be built, or the job cannot enter the directory.
    pub async fn try_data_set(&self, link: HostLink) -> Result<(), Failure> {
        let mut trial = self.base_launch(self.machine().await?, false)?;
        trial.args = ["sh", "-c", r#"cd "./$0""#, link.wanted.destination.as_str()]
            .map(str::to_owned)
            .into();
        add_links(vec![link], &mut trial);
        trial.limits.time_ms = Some(TRIAL_TIMEOUT_MS);
        match Box::pin(self.capture(trial, None)).await?.exit {
            Exit::Code(0) => Ok(()),
            _ => Err(Failure::declined(
                "a trial job cannot enter it; check the permissions of its parents",
            )),
        }
    }

    /// Runs one part and returns its output archive. Dropping the future kills all of the part's
    /// processes.
    ///
    /// # Errors
    /// Fails if the job is invalid, or if the host cannot run it, for example because its disk is
    /// full. Returns `Unavailable` if the part is stopped before its program has started.
    pub async fn run(&self, run: NativeRun) -> Result<NativeExecution, Failure> {
        run.job
            .check()
            .map_err(|error| Failure::invalid(error.to_string()))?;
        let machine = self.machine().await?;
        if *run.stop.borrow() {
            return Err(protocol::stopped_before_start());
        }
        self.check_tunnels(run.job.connectivity).await?;

        let gpus = self.0.gpus.select(&run.gpus);
        let mut launch = self.base_launch(machine, run.job.needs_network)?;
        let has_image = run.job.layers().is_some();
        if has_image {
            self.check_namespaces("--image").await?;
            launch
                .env
                .insert("PATH".to_owned(), image::DEFAULT_PATH.to_owned());
        }

        launch.task = Some(run.task);
        launch.project = project_key(run.submitter, &run.job);
        launch.part = run.part;
        launch.mounts = run.job.mounts;
        launch.wanted_dir = run.job.working_dir;
        launch.start_dir = run.job.start_dir;
        launch.outputs = run.job.outputs;
        launch.args = run.job.args;
        launch.is_held = run.hold.is_some();
        if launch.is_held {
            launch.args.splice(..0, COMMAND_PREFIX.map(str::to_owned));
        }

        launch
            .env
            .extend(THREAD_VARIABLES.map(|name| (name.to_owned(), run.grant.cpus.to_string())));
        // Python buffers a pipe, which would delay live logs and lose them at a limit.
        launch
            .env
            .insert(UNBUFFERED_VARIABLE.to_owned(), "1".to_owned());
        add_links(run.links, &mut launch);
        add_tunnels(run.job.connectivity, run.part, &mut launch)?;
        launch.env.extend(run.job.env);
        launch.env.extend(gpus.variables());

        if let Some(prefix) = run.environment {
            let prefix = path::absolute(prefix)?;
            launch.environment_inode = Some(prefix.metadata()?.ino());
            if has_image {
                Box::pin(image::select(prefix, &gpus, &mut launch)).await?;
            } else {
                if launch.connectivity.is_interactive() && launch.connectivity.ranks.is_none() {
                    packages::allow_additions(&prefix, &mut launch);
                }
                activate(&prefix, &machine.search_path, &mut launch);
                launch.access.readable.push(HostPath(prefix));
            }
        }

        launch.access.devices = host_paths(gpus.devices().cloned())?;
        launch.stdin = (run.job.stdin.size > 0).then_some(HostPath(run.stdin));
        launch.streams_stdin = run.stdin_pipe.is_some();
        launch.output = HostPath(run.output);
        launch.is_foreign = run.is_foreign && !launch.connectivity.is_interactive();
        launch.is_throttled = launch.is_foreign && self.0.backs_off_when_busy;
        launch.limits = Limits {
            cpus: Some(run.grant.cpus),
            memory_bytes: Some(run.grant.memory_bytes),
            time_ms: run.job.resources.time_ms,
            written_bytes: run
                .job
                .resources
                .output_bytes
                .into_iter()
                .chain(run.scratch_bytes)
                .min(),
            scratch_bytes: run.scratch_bytes,
            ..launch.limits
        };

        if let Some((
            policy,
            Checkpointing {
                resume, staging, ..
            },
        )) = run.job.checkpoint.zip(run.checkpointing.as_ref())
        {
            launch.checkpoint = Some(CheckpointPlan {
                policy,
                resume: *resume,
                staging: HostPath(staging.clone()),
            });
        }

        let controls = Controls {
            snapshots: run
                .checkpointing
                .map(|checkpointing| checkpointing.news)
                .unwrap_or_default(),
            usage: run.usage,
            file_queries: run.file_queries,
            portal: run.portal,
            logs: run.logs.clone(),
            stdin: run.stdin_pipe.unwrap_or_default(),
            suspended: run.suspended,
            stop: run.stop,
            progress: run.hold.unwrap_or_default(),
            trees: run.trees,
            lease: None,
            submitter: Some(run.submitter),
        };

        let followed = Box::pin(run.logs.follow(
            launch.logs.to_path_buf(),
            self.0.helpers.run(launch, controls),
        ));
        let (execution, gpu_energy_mj) = gpus.measure(followed).await;
        Ok(NativeExecution {
            gpu_energy_mj,
            ..execution?
        })
    }

    /// Deletes the kept files of the projects whose submitter `is_allowed` refuses, of those that
    /// have been idle for an hour, and of the oldest ones beyond `quota_bytes` or the room on the
    /// disk. Call it every few seconds. The files are deleted in the background.
    pub fn trim_projects(&self, quota_bytes: u64, is_allowed: impl Fn(Submitter) -> bool) {
        self.0.helpers.trim_projects(quota_bytes, is_allowed);
    }

    /// Deletes the kept files of all projects, and waits until they are gone.
    pub async fn remove_projects(&self) {
        self.0.helpers.make_room(u64::MAX).await;
    }

    /// Creates the directory for the snapshots of one run.
    pub fn create_staging(&self) -> io::Result<Staging> {
        Staging::create(self.unused_path())
    }

    fn unused_path(&self) -> PathBuf {
        self.0
            .parts_dir
            .join(self.0.next_part.fetch_add(1, Ordering::Relaxed).to_string())
    }

    pub(crate) async fn run_tool(&self, tool: Tool) -> Result<ToolOutput, Failure> {
        let mut launch = self.base_launch(self.machine().await?, tool.needs_network)?;
        launch.args = [tool.program.to_string_lossy().into_owned()]
            .into_iter()
            .chain(tool.args)
            .collect();

        launch.env.extend(tool.env);
        launch.access.servers = tool.servers;
        launch.work_dir = Some(HostPath(path::absolute(&tool.work_dir)?));
        launch
            .access
            .readable
            .extend(host_paths(tool.readable.into_iter().chain([tool.program]))?);
        launch.access.writable = host_paths(tool.writable.into_iter().chain([tool.work_dir]))?;
        launch.limits.time_ms = u64::try_from(tool.timeout.as_millis()).ok();
        launch.limits.written_bytes = Some(tool.bytes_max);
        self.capture(launch, tool.lease).await
    }

    /// Returns a launch without a command, with a new directory and a temporary output.
    fn base_launch(&self, machine: &Machine, has_network: bool) -> Result<Launch, Failure> {
        if has_network && !machine.supports_network() {
            return Err(Failure::declined(format!(
                "this host cannot give a job the network without exposing the node's API; it needs \
                 {BROKER_NEEDS}"
            )));
        }

        let dir = self.unused_path();
        let env = [
            ("PATH", &*machine.search_path),
            ("LANG", "C.UTF-8"),
            ("USER", "mesh30k"),
            ("LOGNAME", "mesh30k"),
        ];
        Ok(Launch {
            task: None,
            project: None,
            has_broker: machine.features.can_broker_connections,
            environment_inode: None,
            image: None,
            links: Vec::new(),
            logs: HostPath(dir.clone()),
            confinement: machine.confinement,
            cgroup: machine.features.cgroup.clone(),
            output: HostPath(dir.with_extension("output")),
            dir: HostPath(dir),
            work_dir: None,
            wanted_dir: None,
            start_dir: None,
            args: Vec::new(),
            env: env
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            stdin: None,
            streams_stdin: false,
            checkpoint: None,
            mounts: Vec::new(),
            outputs: Outputs::OutDir,
            access: Access {
                has_network,
                ..self.0.access.borrow().clone()
            },
            connectivity: Connectivity::default(),
            part: 0,
            rank: 0,
            limits: Limits {
                disk_reserve_bytes: self.0.disk_reserve_bytes,
                ..Limits::default()
            },
            is_foreign: false,
            is_throttled: false,
            is_held: false,
        })
    }

    async fn capture(
        &self,
        launch: Launch,
        lease: Option<WriteLease>,
    ) -> Result<ToolOutput, Failure> {
        let file = TempArchive(launch.output.to_path_buf());
        let controls = Controls {
            lease,
            ..Controls::default()
        };
        Ok(match self.0.helpers.run(launch, controls).await?.archive {
            Archive::InMemory(bytes) => ToolOutput::read(Cursor::new(bytes))?,
            Archive::InFile => tokio::task::spawn_blocking(move || file.read())
                .await
                .map_err(io::Error::from)??,
        })
    }

    async fn machine(&self) -> Result<&Machine, Failure> {
        let probed = self.0.machine.get_or_try_init(|| self.probe()).await;
        probed.map_err(|failure| failure.context("this host cannot run native jobs"))
    }

    /// Finds the first confinement in which a trial job succeeds.
    async fn probe(&self) -> Result<Machine, Failure> {
        if std::env::consts::OS != "linux" {
            return Err(Failure::declined("native jobs need a Linux host"));
        }

        let inspected = self.0.helpers.inspect().await;
        let features = inspected
            .map_err(|error| Failure::failed(format!("cannot start a helper process: {error}")))?;

        let mut obstacles = Vec::new();
        for &confinement in &self.0.candidates {
            let search_path = view::search_path(confinement, &self.0.access.borrow());
            let machine = Machine {
                confinement,
                features: features.clone(),
                search_path,
                obstacles: Vec::new(),
            };
            match self.run_trial(&machine, None).await {
                Ok(Exit::Code(0)) => {
                    return Ok(self
                        .verify_cgroup(Machine {
                            obstacles,
                            ..machine
                        })
                        .await);
                }
                Ok(exit) => obstacles.push(format!("with {confinement}, `true` {exit}")),
                Err(failure) if failure.code == FailureCode::Declined => {
                    obstacles.push(failure.detail)
                }
                // A transient fault, such as a full disk, must not select a weaker confinement.
                Err(failure) => return Err(failure),
            }
        }

        obstacles.push(
            "install bubblewrap and allow user namespaces, or set native.unconfined".to_owned(),
        );
        Err(Failure::declined(obstacles.join("; ")))
    }

    /// Falls back to polling unless a trial job succeeds in a cgroup.
    async fn verify_cgroup(&self, mut machine: Machine) -> Machine {
        if machine.features.cgroup.is_none() {
            return machine;
        }
        let cause = match self.run_trial(&machine, Some(TRIAL_MEMORY_BYTES)).await {
            Ok(Exit::Code(0)) => return machine,
            Ok(exit) => format!("`true` {exit}"),
            Err(failure) => failure.detail,
        };
        machine
            .obstacles
            .push(format!("cannot use the delegated cgroup: {cause}"));
        machine.features.cgroup = None;
        machine
    }

    /// Runs `true` in a trial sandbox. It gets a cgroup only if `memory_bytes` is set.
    async fn run_trial(
        &self,
        machine: &Machine,
        memory_bytes: Option<u64>,
    ) -> Result<Exit, Failure> {
        let mut trial = self.base_launch(machine, false)?;
        trial.args = vec!["true".to_owned()];
        trial.limits = Limits {
            memory_bytes,
            time_ms: Some(TRIAL_TIMEOUT_MS),
            ..Limits::default()
        };
        Ok(Box::pin(self.capture(trial, None)).await?.exit)
    }
}

impl KnownCommand {
    fn read(path: PathBuf) -> io::Result<Self> {
        let version = file_version(&path)?;
        let fingerprint = Hash(
            blake3::Hasher::new()
                .update_reader(File::open(&path)?)?
                .finalize()
                .into(),
        );
        Ok(Self {
            path,
            version,
            fingerprint,
            expires_at: Instant::now(),
        })
    }
}

fn file_version(path: &Path) -> io::Result<FileVersion> {
    let metadata = path.metadata()?;
    Ok((metadata.ino(), metadata.ctime(), metadata.ctime_nsec()))
}

/// The output archive of a tool. Dropping it removes the file.
struct TempArchive(PathBuf);

impl TempArchive {
    fn read(&self) -> io::Result<ToolOutput> {
        ToolOutput::read(File::open(&self.0)?)
    }
}

impl ToolOutput {
    fn read(mut file: impl Read + Seek) -> io::Result<Self> {
        let index = OutputIndex::read(&mut file)?;
        let mut tail = |size: u64| {
            let tail_bytes = size.min(TOOL_LOG_BYTES_MAX);
            let mut bytes = vec![0; tail_bytes as usize];
            file.seek_relative((size - tail_bytes).cast_signed())?;
            file.read_exact(&mut bytes).map(|()| bytes)
        };
        Ok(Self {
            exit: index.exit,
            stdout: tail(index.stdout_bytes)?,
            stderr: tail(index.stderr_bytes)?,
        })
    }
}

impl Drop for TempArchive {
    fn drop(&mut self) {
        // If this fails, the node tries again when it starts.
        drop(fs::remove_file(&self.0));
    }
}

/// Starts to remove everything in `dir`, and returns a part number above all that it holds.
fn remove_stale_parts(dir: &Path) -> io::Result<u64> {
    let stale = fs::read_dir(dir)?
        .map(|entry| Ok(entry?.path()))
        .collect::<io::Result<Vec<_>>>()?;
    let numbers = stale
        .iter()
        .filter_map(|path| path.file_stem()?.to_str()?.parse::<u64>().ok());
    let Some(highest) = numbers.max() else {
        return Ok(0);
    };

    std::thread::Builder::new()
        .name("native-cleanup".to_owned())
        .spawn(move || {
            for path in stale {
                // The previous node's helper may be removing the same directory. The next start
                // removes what remains.
                drop(fs::remove_file(&path).or_else(|_| PartDir(path).remove()));
            }
        })?;
    Ok(highest.saturating_add(1))
}

/// Returns what the tasks that may share a working directory have in common. A job asks to see its
/// project at the path that this has on the submitter's machine, so that tells projects apart.
fn project_key(submitter: Submitter, job: &NativeJob) -> Option<Hash> {
    // The placeholders of an interactive job have other modes.
    let identity = (
        submitter,
        &job.working_dir,
        job.connectivity.is_interactive(),
    );
    (job.outputs == Outputs::Project)
        .then(|| Hash::derive("mesh30k kept project v1", &[&encode(&identity)]))
}

fn host_paths(paths: impl IntoIterator<Item = PathBuf>) -> io::Result<Vec<HostPath>> {
    paths
        .into_iter()
        .map(|path| path::absolute(path).map(HostPath))
        .collect()
}

fn add_links(links: Vec<HostLink>, launch: &mut Launch) {
    for link in &links {
        if !link.is_data_set() {
            launch.access.writable.push(link.target.clone());
        }
        // Unlike the job's home, this path is the same for every part, so programs may store it in
        // the cache.
        if link.wanted.destination == CACHE_HOME {
            launch.env.insert(
                "XDG_CACHE_HOME".to_owned(),
                link.target.display().to_string(),
            );
        }
    }
    launch.links = links;
}

/// Tells the job its rank, and where the gateway is.
fn add_tunnels(connectivity: Connectivity, part: u32, launch: &mut Launch) -> Result<(), Failure> {
    launch.connectivity = connectivity;
    let mut variables = Vec::new();
    if let Some(ranks) = connectivity.ranks {
        if part >= ranks.count {
            return Err(Failure::invalid(format!(
                "part {part} is not one of the task's {} ranks",
                ranks.count
            )));
        }
        launch.rank = part;
        variables.extend([
            ("MESH30K_RANK", part.to_string()),
            ("MESH30K_NODES", ranks.count.to_string()),
        ]);
    }

    if connectivity.has_models {
        variables.extend(model_variables());
    }

    launch.env.extend(
        variables
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value)),
    );
    Ok(())
}

fn model_variables() -> [(&'static str, String); 4] {
    [
        ("OPENAI_BASE_URL", format!("http://{GATEWAY}/openai/v1")),
        ("OPENAI_API_KEY", GATEWAY_KEY.to_owned()),
        ("ANTHROPIC_BASE_URL", format!("http://{GATEWAY}/openai")),
        ("ANTHROPIC_API_KEY", GATEWAY_KEY.to_owned()),
    ]
}

/// Returns whether every host gives a job its own value for a variable that users set too.
pub fn is_set_by_host(name: &str, connectivity: Connectivity) -> bool {
    THREAD_VARIABLES.contains(&name)
        || name == UNBUFFERED_VARIABLE
        || (connectivity.has_models && model_variables().iter().any(|(it, _)| *it == name))
}

/// Activates a conda environment or a Python virtual environment. Its scripts run as a part of the
/// confined job.
fn activate(prefix: &Path, search_path: &str, launch: &mut Launch) {
    // Following a package's link would reveal whether its target exists.
    let has_dir = |name: &str| {
        prefix
            .join(name)
            .symlink_metadata()
            .is_ok_and(|metadata| metadata.is_dir())
    };

    let name = if has_dir("conda-meta") {
        "CONDA_PREFIX"
    } else {
        "VIRTUAL_ENV"
    };
    launch
        .env
        .insert(name.to_owned(), prefix.display().to_string());
    launch
        .env
        .entry("PATH".to_owned())
        .or_default()
        .insert_str(0, &format!("{}/bin:", prefix.display()));

    if ["conda-meta", "etc", "etc/conda", "etc/conda/activate.d"]
        .into_iter()
        .all(has_dir)
    {
        // Some scripts, such as those of the compilers, need bash.
        let bash = view::executables("bash", search_path).next();
        let shell = bash.map_or_else(|| "/bin/sh".to_owned(), |path| path.display().to_string());
        launch.args.splice(
            ..0,
            [shell.as_str(), "-c", ACTIVATION, "mesh30k"].map(str::to_owned),
        );
    }
}
