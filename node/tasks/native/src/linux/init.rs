//! The first process of a sandbox. It starts each part's program, reaps all its processes, and reports how it ended.
//!
//! Init is a fork of the helper. It applies the limits, the priority and the seccomp filter to itself once, and every
//! program inherits them. So a part costs little more than `vfork` and `exec`. The helper sends all signals.
//!
//! A job cannot reach init. With bubblewrap, init is process 1 and has capabilities that the job lacks. With Landlock,
//! it stays outside the domain that each program enters.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::ExitStatus;

use ::landlock::RulesetCreated;
use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_types::output::Exit;
use rustix::process::{self, DumpableBehavior, Resource, Rlimit, Signal};

use super::bubblewrap::{self, Bubblewrap};
use super::exposure::Exposure;
use super::seccomp::Filter;
use super::sys::{self, Children, Words};
use super::{channel, cpu, landlock, processes};
use crate::enforcement::Confinement;
use crate::part_dir::PartDir;
use crate::protocol::{HostPath, Launch, frame};

/// The stack of a program's process until `exec`. Only the pages that it touches use memory.
const STACK_BYTES: usize = 8 << 20;
/// A shell exits with this code if it has found a command but cannot run it.
const CANNOT_EXECUTE: u8 = 126;

/// One end of the connection between the helper and init.
pub(super) struct Link {
    pub(super) messages: UnixStream,
    /// Carries the descriptors of a message, which are sent before it.
    pub(super) files: UnixDatagram,
}

#[derive(BorshSerialize, BorshDeserialize)]
pub(super) enum Order {
    /// The first order, which comes once the helper is init's parent.
    Adopt {
        /// False if `/proc` is mounted with `hidepid`, which hides a non-dumpable process from the helper.
        is_visible: bool,
    },
    /// Comes with the program's descriptors, from 0 upwards.
    Spawn(Command),
}

#[derive(BorshSerialize, BorshDeserialize)]
pub(super) struct Command {
    pub(super) path: HostPath,
    pub(super) args: Vec<Vec<u8>>,
    pub(super) env: Vec<Vec<u8>>,
    pub(super) work_dir: HostPath,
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
    /// The last process has ended. The sandbox is clean if the kernel holds nothing that the next part could find.
    Ended {
        exit: Exit,
        totals: Totals,
        is_clean: bool,
    },
}

impl Report {
    fn failed(error: &io::Error) -> Self {
        Self::Failed { errno: error.raw_os_error(), message: error.to_string() }
    }

    pub(super) fn into_error(self) -> io::Error {
        match self {
            Self::Failed { errno: Some(errno), .. } => io::Error::from_raw_os_error(errno),
            Self::Failed { errno: None, message } => io::Error::other(message),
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
    pub(super) dir: &'a PartDir,
    pub(super) exposure: &'a Exposure,
    pub(super) bubblewrap: Option<&'a Bubblewrap>,
    /// The file through which it enters its cgroup.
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
    stack: Vec<u8>,
}

/// Runs in the helper's child, until the helper closes the link.
pub(super) fn main(setup: &Setup<'_>, link: &Link) -> ! {
    let served = confine(setup, link)
        .and_then(|ruleset| Server { launch: setup.launch, link, ruleset, stack: vec![0; STACK_BYTES] }.serve());
    if let Err(error) = served {
        // This fails only if the helper has died.
        drop(send(link, &Report::failed(&error)));
    }
    sys::exit(0)
}

fn send(link: &Link, report: &Report) -> io::Result<()> {
    (&link.messages).write_all(&frame(report)?)
}

/// Returns the Landlock rules for programs, if the sandbox has any.
fn confine(setup: &Setup<'_>, link: &Link) -> io::Result<Option<RulesetCreated>> {
    let launch = setup.launch;
    sys::close_descriptors(&[link.messages.as_raw_fd(), link.files.as_raw_fd()])?;
    let null = OwnedFd::from(File::open("/dev/null")?);
    (0..=2).try_for_each(|number| sys::install_descriptor(&null, number))?;
    drop(null);
    // Process 1 receives a job's signal only if it has a handler, and Rust has installed these.
    for signal in [libc::SIGSEGV, libc::SIGBUS, libc::SIGPIPE] {
        sys::restore_default_action(signal);
    }
    rustix::thread::set_name(c"native-init")?;
    setup.entrance.iter().try_for_each(|file| fs::write(file, "0"))?;

    // A backstop for a fork bomb that outruns the supervisor. It counts all tasks of the user, so it is generous.
    let user_tasks_max = machine_tasks().map(|tasks| tasks + processes::LISTED_MAX as u64);
    for (resource, wanted) in [(Resource::Core, Some(0)), (Resource::Nproc, user_tasks_max)] {
        let lowest = wanted.into_iter().chain(process::getrlimit(resource).maximum).min();
        process::setrlimit(resource, Rlimit { current: lowest, maximum: lowest })?;
    }
    cpu::lower_priority(launch.is_foreign)?;

    match setup.bubblewrap {
        Some(bubblewrap) => bubblewrap.enter(launch)?,
        None => process::set_child_subreaper(Some(process::getpid()))?,
    }
    let has_rules = launch.confinement == Confinement::Landlock;
    let ruleset = has_rules.then(|| landlock::ruleset(launch, setup.dir, setup.exposure)).transpose()?;
    process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    match &setup.filter {
        Some(filter) if setup.has_broker => {
            sys::send_descriptors(&link.files, &[sys::install_filter(&filter.0)?.as_fd()])?
        }
        Some(filter) => drop(sys::set_filter(&filter.0, 0)?),
        None => {}
    }
    process::setrlimit(Resource::Nofile, descriptors_of_job(setup.descriptors))?;
    Ok(ruleset)
}

/// Returns a limit on open files that is below the helper's, so that no job can keep other parts from starting.
///
/// A process cannot send a descriptor while its user has more of them waiting in sockets than its own limit.
fn descriptors_of_job(node: Rlimit) -> Rlimit {
    let maximum = node.maximum.map(|maximum| maximum - maximum / 4);
    Rlimit { current: node.current.into_iter().chain(maximum).min(), maximum }
}

fn machine_tasks() -> Option<u64> {
    processes::read("/proc/loadavg")?.split_once('/')?.1.split(' ').next()?.parse().ok()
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
                Order::Spawn(command) => self.run(command)?,
            };
            send(self.link, &report)?;
        }
        Ok(())
    }

    fn run(&mut self, command: Command) -> io::Result<Report> {
        let (first, has_started) = self.spawn(command)?;
        let mut totals = Totals::default();
        let status = loop {
            let Children::Reaped(child) = sys::reap(true)? else { return Err(ErrorKind::NotFound.into()) };
            totals.count(&child);
            if child.pid == first {
                break child.status;
            }
        };
        let exit = if has_started { exit_of(status) } else { Exit::Code(CANNOT_EXECUTE) };
        let mut should_block = false;
        loop {
            match sys::reap(should_block)? {
                Children::Reaped(child) => totals.count(&child),
                Children::Running => {
                    send(self.link, &Report::Exited { exit: exit.clone(), totals })?;
                    should_block = true;
                }
                Children::None => break,
            }
        }
        let has_own_network = self.launch.confinement == Confinement::Bubblewrap && !self.launch.access.has_network;
        let is_clean = !has_own_network || bubblewrap::has_lingering_sockets().is_ok_and(|has_any| !has_any);
        Ok(Report::Ended { exit, totals, is_clean })
    }

    /// Returns the new process, and whether it has executed the program. If not, its stderr says why.
    fn spawn(&mut self, command: Command) -> io::Result<(i32, bool)> {
        let files = sys::receive_descriptors(&self.link.files)?;
        let name = String::from_utf8_lossy(command.args.first().ok_or(ErrorKind::InvalidInput)?).into_owned();
        let path = CString::new(command.path.as_os_str().as_bytes())?;
        let args = Words::new(command.args)?;
        let env = Words::new(command.env)?;
        let prepare = || {
            process::setpgid(None, None)?;
            match &self.ruleset {
                Some(ruleset) => landlock::enter(ruleset.try_clone()?, !self.launch.access.devices.is_empty())?,
                None if self.launch.confinement == Confinement::Bubblewrap => landlock::drop_capabilities()?,
                None => {}
            }
            process::set_parent_process_death_signal(Some(Signal::KILL))?;
            process::chdir(&*command.work_dir)?;
            // The received descriptors are above 2 and ascend, so none is replaced before it is copied.
            files.iter().zip(0..).try_for_each(|(file, number)| sys::install_descriptor(file, number))
        };
        let mut is_prepared = false;
        let mut start = || match prepare() {
            Ok(()) => {
                is_prepared = true;
                sys::exec(&path, &args, &env)
            }
            Err(error) => error,
        };
        match sys::spawn(&mut self.stack, &mut start)? {
            (pid, None) => Ok((pid, true)),
            (pid, Some(error)) if is_prepared && error.kind() != ErrorKind::OutOfMemory => {
                let stderr = files.into_iter().nth(2).ok_or(ErrorKind::InvalidInput)?;
                writeln!(File::from(stderr), "mesh30k: cannot run {name:?} or its interpreter: {error}")?;
                Ok((pid, false))
            }
            (_, Some(error)) => Err(error),
        }
    }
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
