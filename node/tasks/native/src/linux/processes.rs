//! The processes of the running part. The helper is a subreaper, so neither `setsid` nor a double fork hides one.
//!
//! A process can exit at any moment, so a file in `/proc` that cannot be read is not an error here.

use std::path::{Path, PathBuf};
use std::{fs, io, iter};

use mesh30k_types::failure::Failure;
use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group};

use super::sys::{self, Children, Reaped};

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
    /// True if its main thread is using a core or waiting for one.
    pub(super) is_runnable: bool,
    is_leader_dead: bool,
}

impl Process {
    fn read(pid: i32) -> Option<Self> {
        let stat = read(format!("/proc/{pid}/stat"))?;
        let fields: Vec<_> = stat.rsplit_once(") ")?.1.split(' ').collect();
        // `man 5 proc_pid_stat` numbers the fields. The state is the third.
        let field = |number: usize| fields.get(number - 3).copied();
        let ticks: u64 = (14..=17).map(|number| field(number)?.parse::<u64>().ok()).sum::<Option<_>>()?;
        Some(Self {
            pid,
            parent: field(4)?.parse().ok()?,
            group: field(5)?.parse().ok()?,
            session: field(6)?.parse().ok()?,
            threads: field(20)?.parse().ok()?,
            cpu_us: ticks * TICK_US,
            is_runnable: field(3)? == "R",
            is_leader_dead: field(3)? == "Z",
        })
    }

    /// Returns the path of one of its entries in `/proc`. Those of a main thread that has exited are empty.
    pub(super) fn entry(&self, name: &str) -> PathBuf {
        let other_thread = self.is_leader_dead.then(|| thread_dirs(self.pid).last()).flatten();
        other_thread.unwrap_or_else(|| format!("/proc/{}", self.pid).into()).join(name)
    }
}

pub(super) fn check_support() -> Result<(), Failure> {
    if fs::exists("/proc/thread-self/children")? {
        return Ok(());
    }
    Err(Failure::declined("the kernel cannot list a job's processes, because it lacks CONFIG_PROC_CHILDREN"))
}

/// Reads a file in `/proc`. A process chooses its name, which need not be UTF-8.
pub(super) fn read(path: impl AsRef<Path>) -> Option<String> {
    Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned())
}

/// Returns the number in the line that starts with `label`.
pub(super) fn field(text: &str, label: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}

fn thread_dirs(pid: i32) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn children(pid: i32) -> Vec<i32> {
    let lists: String = thread_dirs(pid).filter_map(|thread| read(thread.join("children"))).collect();
    lists.split_whitespace().filter_map(|child| child.parse().ok()).collect()
}

/// Visits the helper's descendants, each before its children are listed.
fn visit(mut visitor: impl FnMut(Process)) {
    let mut pending = children(getpid().as_raw_pid());
    for _ in 0..LISTED_MAX {
        let Some(pid) = pending.pop() else { return };
        if let Some(process) = Process::read(pid) {
            visitor(process);
            pending.extend(children(pid));
        }
    }
}

pub(super) fn list() -> Vec<Process> {
    let mut processes = Vec::new();
    visit(|process| processes.push(process));
    processes
}

pub(super) fn is_descendant(pid: i32) -> bool {
    descends_from(pid, getpid())
}

pub(super) fn descends_from(pid: i32, ancestor: Pid) -> bool {
    let lineage = iter::successors(Process::read(pid), |process| Process::read(process.parent));
    lineage.take(LISTED_MAX).any(|process| process.parent == ancestor.as_raw_pid())
}

/// Signals every process and its group. A group's signal also reaches children that are being forked.
/// Returns whether there was a process.
pub(super) fn signal_all(signal: Signal) -> bool {
    // The helper leads its own group, and the group -1 would mean every process of the user.
    let mut done_groups = std::collections::BTreeSet::from([getpid().as_raw_pid(), 1]);
    let mut has_found = false;
    visit(|process| {
        has_found = true;
        if process.group > 0 && done_groups.insert(process.group) {
            _ = Pid::from_raw(process.group).map(|group| kill_process_group(group, signal));
        }
        _ = Pid::from_raw(process.pid).map(|pid| kill_process(pid, signal));
    });
    has_found
}

/// Signals the children of `parent`, but not their descendants.
pub(super) fn signal_children(parent: Pid, signal: Signal) {
    for child in children(parent.as_raw_pid()).into_iter().filter_map(Pid::from_raw) {
        _ = kill_process(child, signal);
    }
}

/// Kills and reaps until the kernel reports that the helper has no children, and therefore no descendants.
pub(super) fn kill_all(mut on_reaped: impl FnMut(Reaped)) -> io::Result<()> {
    let mut should_block = false;
    loop {
        match sys::reap(std::mem::take(&mut should_block))? {
            Children::Reaped(child) => on_reaped(child),
            Children::Running => should_block = signal_all(Signal::KILL),
            Children::None => return Ok(()),
        }
    }
}
