//! The helper's side of a sandbox's init process: starts it, and has it start programs.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, ErrorKind, PipeWriter, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::fchown;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mesh30k_platform::descriptors;
use mesh30k_platform::launch::COMMAND_PREFIX;
use mesh30k_types::failure::Failure;
use mesh30k_types::native::LOCALE_DIR;
use rustix::process::{self, Pid, Rlimit, WaitOptions};
use rustix::thread::CpuSet;
use rustix::time::ClockId;

use super::channel::Channel;
use super::confinement::broker::Broker;
use super::confinement::bubblewrap::{self, Bubblewrap};
use super::confinement::exposure::{Exposure, Rule, SCAN_LIFETIME};
use super::confinement::router::Router;
use super::confinement::seccomp::Filter;
use super::confinement::{image, landlock};
use super::files::log::Log;
use super::files::workspace::Workspace;
use super::init::{self, Command, Link, Order, Report, Setup};
use super::limits::cgroup::Cgroup;
use super::limits::cpu::Cores;
use super::limits::memory::Memfds;
use super::limits::pids;
use super::processes::{self, Process};
use super::{channel, sys};
use crate::enforcement::Confinement;
use crate::protocol::{HostPath, ImageUse, Launch, frame, stopped_before_start};
use crate::view;

/// A part may have this many processes and threads per core, within [`TASKS_MIN`] and
/// [`TASKS_MAX`].
const TASKS_PER_CORE: u32 = 512;
const TASKS_MIN: u32 = 1_024;
const TASKS_MAX: u32 = processes::LISTED_MAX as u32 / 2;
/// How often the helper checks that the part is still wanted, while init confines itself.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A running init process.
pub(super) struct Init {
    pub(super) pid: Pid,
    pub(super) is_alive: bool,
    /// The CPU time of the parts that have ended.
    pub(super) earlier_cpu_us: u64,
    link: Link,
    broker: Option<Arc<Broker>>,
    cgroup: Option<Cgroup>,
    /// After this time, the sandbox may expose secrets that are newer than its rules.
    expires_at: Duration,
    affinity: Option<CpuSet>,
    /// Whether the node has the portal. If so, the sandbox is not reused, because a late order must
    /// not reach another part.
    is_portal_lent: bool,
    pub(super) commands: Commands,
}

const STDIN_PIPE_BYTES: usize = 256 << 10;

/// A started program.
pub(super) struct Program {
    /// Set if the program waits for its start time.
    pub(super) launcher: Option<UnixStream>,
    /// Set if its stdin is a stream. The program cannot see end-of-file while this is open.
    pub(super) stdin: Option<PipeWriter>,
    _cores: Option<Cores>,
}

/// Returns a pipe that a job can open again as `/dev/stdin`. `owner` is the job's user, if that
/// differs from the node's.
fn stdin_pipe(owner: Option<u32>) -> io::Result<(File, PipeWriter)> {
    let (reader, writer) = io::pipe()?;
    if owner.is_some() {
        fchown(&reader, owner, owner)?;
    }
    // A smaller pipe only costs more context switches.
    _ = rustix::pipe::fcntl_setpipe_size(&writer, STDIN_PIPE_BYTES);
    Ok((OwnedFd::from(reader).into(), writer))
}

fn cannot_confine(launch: &Launch, cause: impl Display) -> Failure {
    Failure::declined(format!("cannot use {}: {cause}", launch.confinement))
}

/// Waits until init's first report can be read. Init may scan a large data set for minutes, so this
/// fails as soon as the part is stopped or cancelled.
fn wait_for_report(link: &Link, channel: &mut Channel) -> Result<(), Failure> {
    while !sys::is_readable(&link.messages, STOP_CHECK_INTERVAL)? {
        channel.update()?;
        if channel.wanted.is_stopped {
            return Err(stopped_before_start());
        }
    }
    Ok(())
}

/// Returns how many processes and threads a part may have.
pub(super) fn tasks_max(launch: &Launch) -> u32 {
    launch.limits.cpus.map_or(TASKS_MAX, |cpus| {
        cpus.saturating_mul(TASKS_PER_CORE)
            .clamp(TASKS_MIN, TASKS_MAX)
    })
}

impl Init {
    /// Builds the confinement, and waits until init is ready in it. The helper must have no other
    /// child. Without a `channel`, no part is waiting, so nothing can cancel this.
    #[expect(unsafe_code, reason = "it forks")]
    pub(super) fn start(
        launch: &Launch,
        workspace: &Workspace,
        exposure: &Exposure,
        descriptors: Rlimit,
        channel: Option<&mut Channel>,
    ) -> Result<Self, Failure> {
        let explain = |error: io::Error| match error.kind() {
            // Report a transient fault as a failure, so that it does not select a weaker
            // confinement.
            ErrorKind::WouldBlock | ErrorKind::OutOfMemory => {
                Failure::failed(format!("cannot start a sandbox: {error}"))
            }
            _ => cannot_confine(launch, error),
        };

        let cgroup = match (&launch.cgroup, launch.limits.memory_bytes) {
            // The margin lets the supervisor see a fork bomb, and name it.
            (Some(parent), Some(memory_bytes)) => Some(Cgroup::create(
                parent,
                memory_bytes,
                2 * tasks_max(launch),
                launch.connectivity.is_interactive(),
            )?),
            _ => None,
        };

        let filter = filter(launch).map_err(explain)?;
        let has_broker =
            launch.confinement == Confinement::Landlock || (filter.is_some() && launch.has_broker);
        let is_in_namespaces = launch.confinement == Confinement::Bubblewrap;
        let bubblewrap = is_in_namespaces
            .then(|| Bubblewrap::start(launch, exposure, &workspace.seen_as))
            .transpose()
            .map_err(explain)?;

        let (messages, their_messages) = UnixStream::pair()?;
        let (files, their_files) = UnixDatagram::pair()?;
        let (portal, their_portal) = UnixDatagram::pair()?;
        let router = launch
            .has_router()
            .then(|| Router::new(launch, their_portal.try_clone()?))
            .transpose()?;
        let link = Link {
            messages,
            files,
            portal,
        };
        let theirs = Link {
            messages: their_messages,
            files: their_files,
            portal: their_portal,
        };

        let entrance = cgroup.as_ref().map(Cgroup::entrance);
        let setup = Setup {
            launch,
            workspace,
            exposure,
            bubblewrap: bubblewrap.as_ref(),
            entrance,
            filter,
            has_broker,
            descriptors,
        };

        // The child becomes init, and never returns from `main`.
        // SAFETY: The helper's other threads belong to brokers, and init uses nothing of theirs.
        let Some(child) = (unsafe { sys::fork() })? else {
            // SAFETY: A fork has only one thread.
            unsafe { init::main(&setup, &theirs) }
        };
        drop(theirs);
        if let Some(channel) = channel
            && let Err(stopped) = wait_for_report(&link, channel)
        {
            processes::kill_all()?;
            return Err(stopped);
        }

        let report = channel::read_frame(&link.messages)?;
        if is_in_namespaces {
            // This child has forked init into the new PID namespace, and the helper adopts that.
            process::waitpid(Some(child), WaitOptions::empty()).map_err(io::Error::from)?;
        }
        drop(bubblewrap);

        match report {
            Some(Report::Ready) => {}
            Some(report) => return Err(explain(report.into_error())),
            None => {
                return Err(cannot_confine(
                    launch,
                    "the sandbox's first process was killed",
                ));
            }
        }

        let pid = processes::children(process::getpid().as_raw_pid())
            .pop()
            .and_then(Pid::from_raw);
        let pid = pid.ok_or_else(init_died)?;

        let start_broker = || {
            let own_dirs = exposure
                .paths(Rule::Write)
                .map(Path::to_owned)
                .chain(inner_dirs(launch, workspace))
                .collect();
            let listener = sys::receive_listener(&link.files)?;
            let access = launch.access.clone();
            Broker {
                listener,
                own_dirs,
                shared_memory: workspace.dir.shared_memory(),
                access,
                init: pid,
                memfds: Memfds::default(),
                router: router.map(Arc::new),
            }
            .start()
        };
        let broker = has_broker.then(start_broker).transpose()?;

        let expires_at = sys::time(ClockId::Monotonic) + SCAN_LIFETIME;
        let init = Self {
            pid,
            is_alive: true,
            earlier_cpu_us: 0,
            link,
            broker,
            cgroup,
            expires_at,
            affinity: None,
            is_portal_lent: false,
            commands: Commands::default(),
        };

        // The supervisor enforces the limits through `/proc`, so it must be able to see init there.
        let is_visible = || Process::read(pid.as_raw_pid()).is_some();
        init.send(&Order::Adopt {
            is_visible: is_visible(),
        })?;
        if !matches!(init.receive()?, Report::Ready) || !is_visible() {
            return Err(cannot_confine(
                launch,
                "/proc hides the processes of jobs from the node",
            ));
        }
        Ok(init)
    }

    /// Returns whether another program may start in this sandbox.
    pub(super) fn is_usable(&self) -> bool {
        self.is_alive
            && !self.is_portal_lent
            && sys::time(ClockId::Monotonic) < self.expires_at
            && !self.broker.as_ref().is_some_and(Broker::is_connecting)
            // An idle init sends nothing, so its socket is readable only if it has died.
            && sys::is_readable(&self.link.messages, Duration::ZERO).is_ok_and(|is_readable| !is_readable)
    }

    pub(super) fn events(&self) -> BorrowedFd<'_> {
        self.link.messages.as_fd()
    }

    /// Returns the node's end of the portal.
    pub(super) fn lend_portal(&mut self) -> BorrowedFd<'_> {
        self.is_portal_lent = true;
        self.link.portal.as_fd()
    }

    fn send(&self, order: &Order) -> io::Result<()> {
        (&self.link.messages).write_all(&frame(order)?)
    }

    pub(super) fn receive(&self) -> Result<Report, Failure> {
        channel::read_frame(&self.link.messages)?.ok_or_else(init_died)
    }

    /// Orders the start of the part's program, which is the file at `path`.
    pub(super) fn spawn(
        &mut self,
        launch: &Launch,
        workspace: &Workspace,
        path: &Path,
        logs: &[Log; 2],
    ) -> io::Result<Program> {
        let cores = launch.limits.cpus.map(Cores::claim).transpose()?;
        if let Some(set) = cores
            .as_ref()
            .map(|cores| cores.set)
            .filter(|set| Some(*set) != self.affinity)
        {
            // The program inherits this. Root needs `CAP_SYS_NICE` for it, and otherwise the job
            // shares all cores.
            _ = rustix::thread::sched_setaffinity(Some(self.pid), &set);
            self.affinity = Some(set);
        }

        let pipe = launch.streams_stdin.then(|| stdin_pipe(workspace.owner));
        let (reader, writer) = pipe.transpose()?.unzip();
        let stdin = match (&launch.image, reader) {
            // The unpacker is our own code, so it needs no copy of the blob.
            (Some(ImageUse::Unpack { layer, .. }), _) => File::open(&**layer)?,
            (_, Some(reader)) => reader,
            _ if launch.stdin.is_some() => File::open(workspace.dir.stdin())?,
            _ => File::open("/dev/null")?,
        };
        let launcher = launch.is_held.then(UnixStream::pair).transpose()?;

        let mut files = vec![stdin.as_fd()];
        files.extend(logs.iter().map(Log::writer));
        files.extend(launcher.as_ref().map(|(_, theirs)| theirs.as_fd()));
        descriptors::send(&self.link.files, &files)?;
        self.send(&Order::Spawn(command(launch, workspace, path)))?;
        Ok(Program {
            launcher: launcher.map(|(ours, _)| ours),
            stdin: writer,
            _cores: cores,
        })
    }

    pub(super) fn memfd_paths(&self) -> Vec<PathBuf> {
        self.broker
            .as_ref()
            .map(|broker| broker.memfds.paths())
            .unwrap_or_default()
    }

    pub(super) fn free_memfds(&self) {
        if let Some(broker) = &self.broker {
            broker.memfds.clear();
        }
    }

    pub(super) fn oom_kills(&self) -> io::Result<u64> {
        self.cgroup.as_ref().map_or(Ok(0), Cgroup::oom_kills)
    }

    /// Kills init and all other processes of the sandbox.
    pub(super) fn kill(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.is_alive) {
            _ = process::kill_process(self.pid, process::Signal::KILL);
        }
        processes::kill_all()
    }
}

fn init_died() -> Failure {
    Failure::failed("the first process of the job's sandbox was killed")
}

fn filter(launch: &Launch) -> io::Result<Option<Filter>> {
    let has_network = launch.access.has_network;
    Ok(match launch.confinement {
        Confinement::Bubblewrap => Some(Filter::inside_bubblewrap(launch)?),
        Confinement::Landlock => Some(Filter::with_landlock(
            has_network,
            landlock::can_scope_signals()?,
        )?),
        Confinement::Unconfined => None,
    })
}

/// Returns the part's own directories, by all names that the job can use.
fn inner_dirs(launch: &Launch, workspace: &Workspace) -> Vec<PathBuf> {
    let mut dirs = vec![workspace.seen_as.clone()];
    dirs.extend(home_and_scratch(launch, workspace));
    if launch.confinement == Confinement::Bubblewrap {
        dirs.push(bubblewrap::WORK_DIR.into());
        dirs.extend(bubblewrap::TEMP_DIRS.map(PathBuf::from));
    }
    dirs
}

/// Returns the job's `$HOME` and `$TMPDIR`.
pub(super) fn home_and_scratch(launch: &Launch, workspace: &Workspace) -> [PathBuf; 2] {
    match launch.confinement {
        Confinement::Bubblewrap => [bubblewrap::HOME_DIR, bubblewrap::SCRATCH_DIR].map(Into::into),
        Confinement::Landlock | Confinement::Unconfined => {
            [workspace.dir.home(), workspace.dir.scratch()]
        }
    }
}

fn command(launch: &Launch, workspace: &Workspace, path: &Path) -> Command {
    let [home, temp_dir] = home_and_scratch(launch, workspace);
    let work_dir = launch
        .work_dir
        .clone()
        .unwrap_or_else(|| HostPath(workspace.seen_as.clone()));

    let mut env: BTreeMap<&str, OsString> =
        [("HOME", home.into()), ("TMPDIR", temp_dir.clone().into())].into();
    // Unlike `PWD`, `MESH30K_WORK_DIR` stays the same when the job changes its directory.
    env.insert("MESH30K_WORK_DIR", work_dir.as_os_str().to_owned());
    let work_dir = HostPath(start_dir(launch, &work_dir));
    env.insert("PWD", work_dir.as_os_str().to_owned());
    if launch.mounts.iter().any(|it| it.path.ends_with(LOCALE_DIR)) {
        env.insert("LOCPATH", temp_dir.join(LOCALE_DIR).into());
    }
    if launch.confinement == Confinement::Landlock {
        // Java ignores TMPDIR.
        env.insert(
            "JAVA_TOOL_OPTIONS",
            format!("-Djava.io.tmpdir=\"{}\"", temp_dir.display()).into(),
        );
    }

    env.extend(
        launch
            .env
            .iter()
            .map(|(name, value)| (name.as_str(), value.into())),
    );

    Command {
        path: HostPath(path.to_owned()),
        args: launch
            .args
            .iter()
            .map(|word| word.as_bytes().to_vec())
            .collect(),
        env: env
            .iter()
            .map(|(name, value)| [name.as_bytes(), b"=", value.as_bytes()].concat())
            .collect(),
        work_dir,
        pid_position: match launch.confinement {
            Confinement::Bubblewrap => pids::position(launch),
            Confinement::Landlock | Confinement::Unconfined => None,
        },
    }
}

/// Returns the directory in which the program starts, if its working directory is at `work_dir`.
pub(super) fn start_dir(launch: &Launch, work_dir: &Path) -> PathBuf {
    let mut dir = work_dir.to_owned();
    dir.extend(&launch.start_dir);
    dir
}

/// The files of the commands that a sandbox has run, by name and search path.
#[derive(Default)]
pub(super) struct Commands(BTreeMap<(String, String), PathBuf>);

/// A command of which the job can see no file.
pub(super) struct NotFound<'a>(pub(super) &'a str);

impl Commands {
    /// Returns the file of the first word in the command line, as the job would name it.
    pub(super) fn find<'a>(
        &mut self,
        launch: &'a Launch,
        workspace: &Workspace,
    ) -> Result<PathBuf, NotFound<'a>> {
        // A part whose command is missing must not say that it is ready.
        if launch
            .args
            .iter()
            .take(COMMAND_PREFIX.len())
            .eq(COMMAND_PREFIX)
        {
            self.find_word(launch, workspace, COMMAND_PREFIX.len())?;
        }
        self.find_word(launch, workspace, 0)
    }

    fn find_word<'a>(
        &mut self,
        launch: &'a Launch,
        workspace: &Workspace,
        index: usize,
    ) -> Result<PathBuf, NotFound<'a>> {
        let name = launch.args.get(index).map_or("", String::as_str);
        let search_path = match launch.env.get("PATH") {
            Some(path) if !name.contains('/') => path.as_str(),
            _ => ".",
        };
        let key = (name.to_owned(), search_path.to_owned());
        if let Some(path) = self.0.get(&key) {
            return Ok(path.clone());
        }

        let work_dir = launch
            .work_dir
            .as_ref()
            .map_or_else(|| workspace.dir.work(), |path| path.to_path_buf());
        let mut access = launch.access.clone();
        access.writable.push(HostPath(work_dir.clone()));
        let data_sets = launch.data_sets().map(|link| link.target.clone());
        access.readable.extend(data_sets);

        // The path must have a slash, or `exec` would search for it again.
        let candidates: Vec<_> = if name.contains('/') {
            vec![PathBuf::from(name)]
        } else {
            std::env::split_paths(search_path)
                .map(|dir| Path::new(".").join(dir).join(name))
                .collect()
        };

        match &launch.image {
            Some(ImageUse::Run { root, drivers }) => {
                return image::View {
                    launch,
                    workspace,
                    root,
                    drivers,
                }
                .find(candidates)
                .ok_or(NotFound(name));
            }
            Some(ImageUse::Unpack { .. }) => return Ok(PathBuf::new()),
            None => {}
        }

        let on_host = |path: &Path| match path.strip_prefix(&workspace.seen_as) {
            Ok(inner) => work_dir.join(inner),
            Err(_) => start_dir(launch, &work_dir).join(path),
        };
        let is_visible =
            |path: &&PathBuf| view::resolve(launch.confinement, &access, &on_host(path)).is_some();
        let executable = candidates
            .iter()
            .filter(|path| view::is_executable(&on_host(path)))
            .find(is_visible);
        let path = executable
            .or_else(|| candidates.iter().find(is_visible))
            .ok_or(NotFound(name))?;

        // Cache the result only if it does not depend on the inputs, which may differ for the next
        // part.
        if candidates
            .iter()
            .all(|path| !on_host(path).starts_with(&work_dir))
        {
            self.0.insert(key, path.clone());
        }
        Ok(path.clone())
    }
}
