//! The first process of a sandbox. It starts each part's program, reaps all its processes, and
//! reports how it ended.
//!
//! Init is a fork of the helper. It applies the limits, the priority and the seccomp filter to
//! itself once, and every program inherits them. So a part costs little more than `vfork` and
//! `exec`. The helper sends all signals.
//!
//! While a program runs, init also creates sockets and starts shells for the node's
//! [portal](crate::Portal).
//!
//! A job cannot reach init. With bubblewrap, init is process 1 and has capabilities that the job
//! lacks. With Landlock, it stays outside the domain that each program enters.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::os::unix::process::ExitStatusExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::process::ExitStatus;

use ::landlock::RulesetCreated;
use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_platform::descriptors;
use mesh30k_types::connectivity::{Shell, WORKER_SOCKET};
use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{FileType, Mode, OFlags};
use rustix::io::retry_on_intr;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use rustix::process::{self, DumpableBehavior, Pid, Resource, Rlimit, Signal};

use super::confinement::bubblewrap::{self, Bubblewrap};
use super::confinement::exposure::Exposure;
use super::confinement::seccomp::Filter;
use super::confinement::{image, landlock};
use super::files::workspace::Workspace;
use super::limits::cpu;
use super::limits::pids::PidCounter;
use super::sys::{self, Children, Words};
use super::{channel, processes, shell, spawn};
use crate::enforcement::Confinement;
use crate::portal;
use crate::protocol::{HostPath, ImageUse, Launch, frame};

/// The stack of a program's process until `exec`. Only the pages that it touches use memory.
const STACK_BYTES: usize = 8 << 20;
/// A shell exits with this code if it has found a command but cannot run it.
const CANNOT_EXECUTE: u8 = 126;

/// One end of the connection between the helper and init.
pub(super) struct Link {
    pub(super) messages: UnixStream,
    /// Carries the descriptors of a message, which are sent before it.
    pub(super) files: UnixDatagram,
    /// The helper passes its end on to the node.
    pub(super) portal: UnixDatagram,
}

#[derive(BorshSerialize, BorshDeserialize)]
pub(super) enum Order {
    /// The first order, which comes once the helper is init's parent.
    Adopt {
        /// False if `/proc` is mounted with `hidepid`, which hides a non-dumpable process from the
        /// helper.
        is_visible: bool,
    },
    /// Starts a program. Its descriptors are sent with this order, starting with stdin.
    Spawn(Command),
}

#[derive(BorshSerialize, BorshDeserialize)]
pub(super) struct Command {
    pub(super) path: HostPath,
    pub(super) args: Vec<Vec<u8>>,
    pub(super) env: Vec<Vec<u8>>,
    pub(super) work_dir: HostPath,
    /// Where the ids of its processes start. If `None`, they follow those of earlier processes.
    pub(super) pid_position: Option<u32>,
}

#[derive(BorshSerialize, BorshDeserialize)]
pub(super) enum Report {
    /// Init has started, or has carried out an order that starts no program.
    Ready,
    Failed {
        errno: Option<i32>,
        message: String,
    },
    /// The program has ended, but other processes remain.
    Exited {
        exit: Exit,
        totals: Totals,
    },
    /// The last process has ended. The sandbox is clean if the kernel holds nothing that the next
    /// part could find.
    Ended {
        exit: Exit,
        totals: Totals,
        is_clean: bool,
    },
}

impl Report {
    fn failed(error: &io::Error) -> Self {
        Self::Failed {
            errno: error.raw_os_error(),
            message: error.to_string(),
        }
    }

    pub(super) fn into_error(self) -> io::Error {
        match self {
            Self::Failed {
                errno: Some(errno), ..
            } => io::Error::from_raw_os_error(errno),
            Self::Failed {
                errno: None,
                message,
            } => io::Error::other(message),
            Self::Ready | Self::Exited { .. } | Self::Ended { .. } => ErrorKind::InvalidData.into(),
        }
    }
}

/// What the processes of a part have used.
#[derive(Clone, Copy, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct Totals {
    pub(super) cpu_us: u64,
    pub(super) peak_memory_bytes: u64,
}

/// What init needs to confine itself.
pub(super) struct Setup<'a> {
    /// The first part of the sandbox.
    pub(super) launch: &'a Launch,
    pub(super) workspace: &'a Workspace,
    pub(super) exposure: &'a Exposure,
    pub(super) bubblewrap: Option<&'a Bubblewrap>,
    /// The `cgroup.procs` file through which init enters its cgroup.
    pub(super) entrance: Option<PathBuf>,
    pub(super) filter: Option<Filter>,
    pub(super) has_broker: bool,
    /// The node's limit on open files.
    pub(super) descriptors: Rlimit,
}

struct Server<'a> {
    launch: &'a Launch,
    link: &'a Link,
    ruleset: Option<RulesetCreated>,
    pid_counter: Option<PidCounter>,
    stack: Vec<u8>,
    /// Readable once a child has ended.
    child_signals: OwnedFd,
    /// Where the exit code of each running shell goes.
    shells: BTreeMap<i32, UnixStream>,
    /// The job's own `$TMPDIR`, whatever its submitter has set that variable to.
    scratch: PathBuf,
}

/// How a new process relates to terminals.
#[derive(Clone, Copy)]
enum Session {
    /// It leads a process group in the session of init.
    Inherited,
    /// It leads a session. If its stdin is a terminal, it controls that.
    New { has_terminal: bool },
}

/// Runs in the helper's child, until the helper closes the link.
///
/// # Safety
/// The process must have only one thread.
#[expect(unsafe_code, reason = "it closes the descriptors of the helper")]
pub(super) unsafe fn main(setup: &Setup<'_>, link: &Link) -> ! {
    // A panic must not return into the code of the helper, which would drop closed descriptors.
    let served = catch_unwind(AssertUnwindSafe(|| {
        // SAFETY: Init uses no descriptor of `setup`, and exits without dropping anything.
        unsafe {
            sys::close_descriptors(&[
                link.messages.as_raw_fd(),
                link.files.as_raw_fd(),
                link.portal.as_raw_fd(),
            ])?;
        }
        let null = OwnedFd::from(File::open("/dev/null")?);
        for number in 0..=2 {
            // SAFETY: This is a standard stream.
            unsafe { sys::install_descriptor(&null, number) }?;
        }
        drop(null);

        let (ruleset, pid_counter) = confine(setup, link)?;
        let child_signals = sys::watch_children()?;
        let stack = vec![0; STACK_BYTES];
        let [_, scratch] = spawn::home_and_scratch(setup.launch, setup.workspace);
        Server {
            launch: setup.launch,
            link,
            ruleset,
            pid_counter,
            stack,
            child_signals,
            shells: BTreeMap::new(),
            scratch,
        }
        .serve()
    }));
    if let Ok(Err(error)) = served {
        // This fails only if the helper has died.
        drop(send(link, &Report::failed(&error)));
    }
    sys::exit(0)
}

fn send(link: &Link, report: &Report) -> io::Result<()> {
    (&link.messages).write_all(&frame(report)?)
}

/// Returns the Landlock rules for programs and the counter of process ids, if the sandbox has them.
fn confine(
    setup: &Setup<'_>,
    link: &Link,
) -> io::Result<(Option<RulesetCreated>, Option<PidCounter>)> {
    let launch = setup.launch;
    // Process 1 receives a job's signal only if it has a handler, and Rust has installed these.
    for signal in [libc::SIGSEGV, libc::SIGBUS, libc::SIGPIPE] {
        sys::restore_default_action(signal);
    }
    rustix::thread::set_name(c"native-init")?;
    setup
        .entrance
        .iter()
        .try_for_each(|file| fs::write(file, "0"))?;

    // A backstop for a fork bomb that outruns the supervisor. It counts all tasks of the user, so
    // it is generous.
    let user_tasks_max = machine_tasks().map(|tasks| tasks + processes::LISTED_MAX as u64);
    for (resource, wanted) in [(Resource::Core, Some(0)), (Resource::Nproc, user_tasks_max)] {
        let lowest = wanted
            .into_iter()
            .chain(process::getrlimit(resource).maximum)
            .min();
        process::setrlimit(
            resource,
            Rlimit {
                current: lowest,
                maximum: lowest,
            },
        )?;
    }
    cpu::lower_priority(launch)?;

    let mut pid_counter = None;
    let ruleset = if let Some(bubblewrap) = setup.bubblewrap {
        let mut ruleset = landlock::data_set_ruleset(launch, &setup.workspace.dir)?;
        pid_counter = bubblewrap.enter(launch, &setup.workspace.seen_as)?;
        if let Some(ruleset) = &mut ruleset {
            landlock::allow_all_but_data_sets(ruleset)?;
        }
        ruleset
    } else {
        process::set_child_subreaper(Some(process::getpid()))?;
        (launch.confinement == Confinement::Landlock)
            .then(|| landlock::ruleset(launch, &setup.workspace.dir, setup.exposure))
            .transpose()?
    };

    process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    match &setup.filter {
        Some(filter) if setup.has_broker => {
            descriptors::send(&link.files, &[sys::install_filter(&filter.0)?.as_fd()])?
        }
        Some(filter) => drop(sys::set_filter(&filter.0, 0)?),
        None => {}
    }
    process::setrlimit(Resource::Nofile, descriptors_of_job(setup.descriptors))?;
    Ok((ruleset, pid_counter))
}

/// Returns a limit on open files that is below the helper's, so that no job can keep other parts
/// from starting.
///
/// A process cannot send a descriptor while its user has more of them waiting in sockets than its
/// own limit.
fn descriptors_of_job(node: Rlimit) -> Rlimit {
    let maximum = node.maximum.map(|maximum| maximum - maximum / 4);
    Rlimit {
        current: node.current.into_iter().chain(maximum).min(),
        maximum,
    }
}

fn machine_tasks() -> Option<u64> {
    processes::read("/proc/loadavg")?
        .split_once('/')?
        .1
        .split(' ')
        .next()?
        .parse()
        .ok()
}

impl Server<'_> {
    fn serve(mut self) -> io::Result<()> {
        send(self.link, &Report::Ready)?;
        while let Some(order) = channel::read_frame(&self.link.messages)? {
            let report = match order {
                Order::Adopt { is_visible } => {
                    process::set_parent_process_death_signal(Some(Signal::KILL))?;
                    if !is_visible {
                        process::set_dumpable_behavior(DumpableBehavior::Dumpable)?;
                    }
                    Report::Ready
                }
                Order::Spawn(command) => self.run(&command)?,
            };
            send(self.link, &report)?;
        }
        Ok(())
    }

    fn run(&mut self, command: &Command) -> io::Result<Report> {
        let files = descriptors::receive(&self.link.files)?;
        if let Some(position) = command.pid_position {
            self.move_pid_counter(position, &files)?;
        }
        let (first, has_started) = self.spawn(command, files, Session::Inherited)?;

        let mut totals = Totals::default();
        let status = loop {
            self.wait(command)?;
            if let Some(status) = self.reap_until(first, &mut totals)? {
                break status;
            }
        };

        // The shells end with the program, as if their terminals had closed.
        for shell in self.shells.keys().copied().filter_map(Pid::from_raw) {
            _ = process::kill_process_group(shell, Signal::HUP);
        }
        let exit = if has_started {
            exit_of(status)
        } else {
            Exit::Code(CANNOT_EXECUTE)
        };

        // If processes remain, report the program's exit first, and then wait for them.
        let mut should_block = false;
        loop {
            match sys::reap(should_block)? {
                Children::Reaped(child) => self.on_reaped(&child, &mut totals),
                Children::Running => {
                    send(
                        self.link,
                        &Report::Exited {
                            exit: exit.clone(),
                            totals,
                        },
                    )?;
                    should_block = true;
                }
                Children::None => break,
            }
        }

        let is_clean = !self.launch.has_own_network()
            || bubblewrap::has_lingering_sockets().is_ok_and(|has_any| !has_any);
        Ok(Report::Ended {
            exit,
            totals,
            is_clean,
        })
    }

    /// Prepares the ids of the next program, or else warns on its stderr.
    fn move_pid_counter(&self, position: u32, files: &[OwnedFd]) -> io::Result<()> {
        let counter = self.pid_counter.as_ref();
        if counter.is_some_and(|counter| counter.set(position).is_ok()) {
            return Ok(());
        }

        let stderr = files.get(2).ok_or(ErrorKind::InvalidInput)?;
        File::from(stderr.try_clone()?).write_all(
            b"mesh30k: warning: this host cannot set kernel.ns_last_pid, so its jobs repeat \
              process ids; do not use them as seeds\n",
        )
    }

    /// Waits for the end of a child, or carries out one order of the portal.
    fn wait(&mut self, program: &Command) -> io::Result<()> {
        let mut events = [
            PollFd::new(&self.child_signals, PollFlags::IN),
            PollFd::new(&self.link.portal, PollFlags::IN),
        ];
        retry_on_intr(|| poll(&mut events, None))?;
        let [has_signal, has_order] = events.map(|event| event.revents().contains(PollFlags::IN));

        if has_signal {
            rustix::io::read(
                &self.child_signals,
                &mut [0; size_of::<libc::signalfd_siginfo>()],
            )?;
        }
        if has_order {
            // The node may have given up, and a job may have used up the descriptors. Neither ends
            // the job.
            drop(self.serve_portal(program));
        }
        Ok(())
    }

    /// Reaps the children that have ended. Stops at the process `first`, and returns its status.
    fn reap_until(&mut self, first: i32, totals: &mut Totals) -> io::Result<Option<ExitStatus>> {
        while let Children::Reaped(child) = sys::reap(false)? {
            self.on_reaped(&child, totals);
            if child.pid == first {
                return Ok(Some(child.status));
            }
        }
        Ok(None)
    }

    fn on_reaped(&mut self, child: &sys::Reaped, totals: &mut Totals) {
        totals.count(child);
        if let Some(mut call) = self.shells.remove(&child.pid) {
            // This fails if the shell's user has disconnected.
            drop(call.write_all(&[exit_of(child.status).code()]));
        }
    }

    fn serve_portal(&mut self, program: &Command) -> io::Result<()> {
        let mut call = UnixStream::from(descriptors::receive_one(&self.link.portal)?);
        let opened = match channel::read_frame(&call)?.ok_or(ErrorKind::UnexpectedEof)? {
            portal::Order::Socket { is_ipv6 } => self.create_socket(is_ipv6),
            portal::Order::Shell(shell) => self.start_shell(&shell, program, &call),
            portal::Order::WorkerSocket => self.open_worker_socket(),
        };
        let files: Vec<_> = opened.iter().flatten().map(OwnedFd::as_fd).collect();
        descriptors::send(&call, &files)?;
        call.write_all(&frame(&opened.as_ref().map(|_| ()))?)
    }

    /// Follows no link, because the node could reach sockets that the job may not.
    fn open_worker_socket(&self) -> Result<Vec<OwnedFd>, Failure> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = rustix::fs::open(self.scratch.join(WORKER_SOCKET), flags, Mode::empty())
            .map_err(|_| portal::no_worker())?;
        let status = rustix::fs::fstat(&file).map_err(io::Error::from)?;
        if FileType::from_raw_mode(status.st_mode) != FileType::Socket {
            return Err(portal::no_worker());
        }
        Ok(vec![file])
    }

    fn check_namespaces(&self) -> Result<(), Failure> {
        let confinement = self.launch.confinement;
        confinement.check_namespaces("a shell or a forwarded port")
    }

    fn create_socket(&self, is_ipv6: bool) -> Result<Vec<OwnedFd>, Failure> {
        self.check_namespaces()?;
        // A socket in the host's network would reach the services of the host.
        if !self.launch.has_own_network() {
            return Err(Failure::declined(
                "the job shares its host's network; to reach its ports, start it with --port \
                 beside --allow-network",
            ));
        }
        let family = if is_ipv6 {
            AddressFamily::INET6
        } else {
            AddressFamily::INET
        };
        let socket = socket_with(
            family,
            SocketType::STREAM,
            SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
            None,
        );
        Ok(vec![socket.map_err(io::Error::from)?])
    }

    fn start_shell(
        &mut self,
        shell: &Shell,
        program: &Command,
        call: &UnixStream,
    ) -> Result<Vec<OwnedFd>, Failure> {
        self.check_namespaces()?;
        let call = call.try_clone()?;
        let streams = shell::streams(shell)?;
        let session = Session::New {
            has_terminal: shell.terminal.is_some(),
        };
        let (pid, _) = self.spawn(&shell::command(shell, program), streams.inner, session)?;
        self.shells.insert(pid, call);
        Ok(streams.outer)
    }

    /// Starts a process. Returns its id, and whether it has executed the program. If not, its
    /// stderr says why.
    #[expect(unsafe_code, reason = "the child shares this process's memory")]
    fn spawn(
        &mut self,
        command: &Command,
        files: Vec<OwnedFd>,
        session: Session,
    ) -> io::Result<(i32, bool)> {
        if let Some(ImageUse::Unpack { bytes_max, .. }) = self.launch.image {
            return Ok((image::start_unpacker(self.launch, bytes_max, files)?, true));
        }

        let name = String::from_utf8_lossy(command.args.first().ok_or(ErrorKind::InvalidInput)?)
            .into_owned();
        let path = CString::new(command.path.as_os_str().as_bytes())?;
        let args = Words::new(command.args.clone())?;
        let env = Words::new(command.env.clone())?;

        // This runs in the child, which shares the memory of this process until `exec`.
        let prepare = || -> io::Result<()> {
            sys::unblock_sigchld()?;
            match session {
                Session::Inherited => process::setpgid(None, None)?,
                Session::New { has_terminal } => {
                    start_session(files.first().filter(|_| has_terminal))?
                }
            }
            match &self.ruleset {
                Some(ruleset) => {
                    // Inside bubblewrap, Landlock guards no writes.
                    let names_threads = self.launch.confinement == Confinement::Landlock
                        && !self.launch.access.devices.is_empty();
                    landlock::enter(ruleset.try_clone()?, names_threads)?
                }
                None if self.launch.confinement == Confinement::Bubblewrap => {
                    landlock::drop_capabilities()?
                }
                None => {}
            }
            process::set_parent_process_death_signal(Some(Signal::KILL))?;
            process::chdir(&*command.work_dir)?;
            // The descriptors are above 2, and those of a program ascend. So none is replaced
            // before it is copied.
            for (file, number) in files.iter().zip(0..) {
                // SAFETY: The child has its own descriptors, and next calls `exec` or exits.
                unsafe { sys::install_descriptor(file, number) }?;
            }
            Ok(())
        };

        let mut is_prepared = false;
        let mut start = || match prepare() {
            Ok(()) => {
                is_prepared = true;
                sys::exec(&path, &args, &env)
            }
            Err(error) => error,
        };
        // SAFETY: Init has only one thread. `start` does not recurse, and keeps no descriptor.
        match unsafe { sys::spawn(&mut self.stack, &mut start) }? {
            (pid, None) => Ok((pid, true)),
            (pid, Some(error)) if is_prepared && error.kind() != ErrorKind::OutOfMemory => {
                let stderr = files.into_iter().nth(2).ok_or(ErrorKind::InvalidInput)?;
                writeln!(
                    File::from(stderr),
                    "mesh30k: cannot run {name:?} or its interpreter: {error}"
                )?;
                Ok((pid, false))
            }
            (_, Some(error)) => Err(error),
        }
    }
}

/// Runs in the child.
fn start_session(terminal: Option<&OwnedFd>) -> io::Result<()> {
    process::setsid()?;
    // A node that was started in the background ignores these, and Ctrl-C must work.
    for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT] {
        sys::restore_default_action(signal);
    }
    Ok(terminal.map_or(Ok(()), process::ioctl_tiocsctty)?)
}

impl Totals {
    fn count(&mut self, child: &sys::Reaped) {
        self.cpu_us += child.cpu_us;
        self.peak_memory_bytes = self.peak_memory_bytes.max(child.peak_rss_bytes);
    }
}

fn exit_of(status: ExitStatus) -> Exit {
    match status.signal() {
        Some(signal) => Exit::Signal(signal as u8),
        None => Exit::Code(libc::WEXITSTATUS(status.into_raw()) as u8),
    }
}
