//! The processes of the running part. They all descend from init, a subreaper, so no double fork
//! hides one.
//!
//! A process can exit at any moment, so a file in `/proc` that cannot be read is not an error here.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io, iter};

use mesh30k_types::failure::Failure;
use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group};

use super::sys::{self, Children};
use crate::protocol::ProcessTree;

/// The unit of times in `/proc` (`USER_HZ`).
const TICK_US: u64 = 10_000;
/// A listing ends here, so that a fork bomb cannot keep it going.
pub(super) const LISTED_MAX: usize = 16_384;

pub(super) struct Process {
    pub(super) pid: i32,
    parent: i32,
    pub(super) group: i32,
    pub(super) session: i32,
    pub(super) threads: u64,
    /// Its CPU time, and that of the children that it has waited for.
    pub(super) cpu_us: u64,
    /// The share of those children.
    pub(super) waited_cpu_us: u64,
    /// True if its main thread is using a core or waiting for one.
    pub(super) is_runnable: bool,
    is_leader_dead: bool,
}

impl Process {
    pub(super) fn read(pid: i32) -> Option<Self> {
        let stat = read(format!("/proc/{pid}/stat"))?;
        let fields: Vec<_> = stat.rsplit_once(") ")?.1.split(' ').collect();
        // `man 5 proc_pid_stat` numbers the fields. The state is the third.
        let field = |number: usize| fields.get(number - 3).copied();
        let ticks = |numbers: [usize; 2]| {
            numbers
                .iter()
                .map(|it| field(*it)?.parse::<u64>().ok())
                .sum::<Option<u64>>()
        };

        Some(Self {
            pid,
            parent: field(4)?.parse().ok()?,
            group: field(5)?.parse().ok()?,
            session: field(6)?.parse().ok()?,
            threads: field(20)?.parse().ok()?,
            cpu_us: (ticks([14, 15])? + ticks([16, 17])?) * TICK_US,
            waited_cpu_us: ticks([16, 17])? * TICK_US,
            is_runnable: field(3)? == "R",
            is_leader_dead: field(3)? == "Z",
        })
    }

    /// Returns the path of one of its entries in `/proc`. If the main thread has exited, its
    /// entries are empty, so this uses those of another thread.
    pub(super) fn entry(&self, name: &str) -> PathBuf {
        let other_thread = self
            .is_leader_dead
            .then(|| thread_dirs(self.pid).last())
            .flatten();
        other_thread
            .unwrap_or_else(|| format!("/proc/{}", self.pid).into())
            .join(name)
    }
}

pub(super) fn check_support() -> Result<(), Failure> {
    if fs::exists("/proc/thread-self/children")? {
        return Ok(());
    }
    Err(Failure::declined(
        "the kernel cannot list a job's processes, because it lacks CONFIG_PROC_CHILDREN",
    ))
}

/// Reads a file in `/proc`. A process chooses its name, which need not be UTF-8.
pub(super) fn read(path: impl AsRef<Path>) -> Option<String> {
    Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned())
}

/// Returns the number in the line that starts with `label`.
pub(super) fn field(text: &str, label: &str) -> Option<u64> {
    text.lines()
        .find_map(|line| line.strip_prefix(label))?
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

fn thread_dirs(pid: i32) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

pub(super) fn children(pid: i32) -> Vec<i32> {
    let lists: String = thread_dirs(pid)
        .filter_map(|thread| read(thread.join("children")))
        .collect();
    lists
        .split_whitespace()
        .filter_map(|child| child.parse().ok())
        .collect()
}

/// Visits the descendants of `root`, each before its children are listed.
fn visit(root: Pid, mut visitor: impl FnMut(Process)) {
    let mut pending = children(root.as_raw_pid());
    for _ in 0..LISTED_MAX {
        let Some(pid) = pending.pop() else { return };
        if let Some(process) = Process::read(pid) {
            visitor(process);
            pending.extend(children(pid));
        }
    }
}

pub(super) fn list(root: Pid) -> Vec<Process> {
    let mut processes = Vec::new();
    visit(root, |process| processes.push(process));
    processes
}

pub(super) fn descends_from(pid: i32, ancestor: Pid) -> bool {
    let lineage = iter::successors(Process::read(pid), |process| Process::read(process.parent));
    lineage
        .take(LISTED_MAX)
        .any(|process| process.parent == ancestor.as_raw_pid())
}

/// Signals every process below `root` and its group. A group's signal also reaches children that
/// are being forked. Returns whether there was a process.
pub(super) fn signal_all(root: Pid, signal: Signal) -> bool {
    signal_below(root, getpid(), signal)
}

/// Suspends a part from outside its helper. Only the helper continues it.
pub(crate) fn suspend(tree: ProcessTree) {
    // Init may have ended, and another process may have its id.
    if let (Some(helper), Some(init)) = (Pid::from_raw(tree.helper), Pid::from_raw(tree.init))
        && descends_from(tree.init, helper)
    {
        signal_below(init, helper, Signal::STOP);
    }
}

fn signal_below(root: Pid, helper: Pid, signal: Signal) -> bool {
    // The helper leads its own group, and the group -1 would mean every process of the user.
    let mut done_groups = BTreeSet::from([helper.as_raw_pid(), 1]);
    let mut has_found = false;
    visit(root, |process| {
        has_found = true;
        if process.group > 0 && done_groups.insert(process.group) {
            _ = Pid::from_raw(process.group).map(|group| kill_process_group(group, signal));
        }
        _ = Pid::from_raw(process.pid).map(|pid| kill_process(pid, signal));
    });
    has_found
}

/// Sends SIGTERM to the processes below `root`. Returns whether one was alive.
///
/// Each gets it only once, because many programs give up their cleanup at the second signal.
pub(super) fn terminate_all(root: Pid) -> bool {
    let living = list(root)
        .into_iter()
        .filter(|process| !process.is_leader_dead || process.threads > 1);
    let groups: BTreeSet<_> = living.map(|process| process.group).collect();
    // A process that is still in the helper's group has not yet started the program.
    let groups = groups
        .into_iter()
        .filter(|group| *group > 1 && *group != getpid().as_raw_pid());

    let mut has_signalled = false;
    for group in groups.filter_map(Pid::from_raw) {
        has_signalled |= kill_process_group(group, Signal::TERM).is_ok();
        _ = kill_process_group(group, Signal::CONT);
    }
    has_signalled
}

/// A process that runs the same program as its parent, which handles SIGTERM.
pub(super) struct Worker {
    pid: i32,
    parent: i32,
}

/// Sends SIGTERM to the stopped processes below `root`, except for workers, and continues them all.
/// Returns the workers.
///
/// A pool or a data loader raises an error when it loses a worker, even in the middle of a save.
pub(super) fn terminate_except_workers(root: Pid) -> Vec<Worker> {
    let program = |pid: i32| fs::read_link(format!("/proc/{pid}/exe")).ok();

    let mut workers: Vec<Worker> = Vec::new();
    let mut others = Vec::new();
    for Process { pid, parent, .. } in list(root) {
        let is_managed =
            handles_sigterm(parent) || workers.iter().any(|worker| worker.pid == parent);
        if is_managed && program(pid).is_some_and(|own| Some(own) == program(parent)) {
            workers.push(Worker { pid, parent });
        } else {
            others.extend(Pid::from_raw(pid));
        }
    }

    for pid in others {
        _ = kill_process(pid, Signal::TERM);
    }
    signal_all(root, Signal::CONT);
    workers
}

/// Sends SIGTERM to the workers whose parents have ended, and removes them.
pub(super) fn terminate_orphans(root: Pid, workers: &mut Vec<Worker>) {
    let is_orphan = |worker: &mut Worker| {
        Process::read(worker.pid).is_none_or(|now| now.parent != worker.parent)
    };
    for orphan in workers
        .extract_if(.., is_orphan)
        .filter(|orphan| descends_from(orphan.pid, root))
    {
        _ = Pid::from_raw(orphan.pid).map(|pid| kill_process(pid, Signal::TERM));
    }
}

fn handles_sigterm(pid: i32) -> bool {
    let Some(status) = read(format!("/proc/{pid}/status")) else {
        return false;
    };
    let caught = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("SigCgt:")?.trim(), 16).ok());
    caught.is_some_and(|mask| mask & (1 << (libc::SIGTERM - 1)) != 0)
}

/// Kills and reaps until the kernel reports that the helper has no children, and therefore no
/// descendants.
pub(super) fn kill_all() -> io::Result<()> {
    let mut should_block = false;
    loop {
        match sys::reap(std::mem::take(&mut should_block))? {
            Children::Reaped(_) => {}
            Children::Running => should_block = signal_all(getpid(), Signal::KILL),
            Children::None => return Ok(()),
        }
    }
}
