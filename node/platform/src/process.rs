//! Facts about running processes.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use procfs_core::process::{Schedstat, Stat as ProcStat};
use rustix::time::{ClockId, clock_gettime};

use crate::IS_LINUX;
use crate::procfs::{self, TICK_MS, number};

/// The scheduler's view of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stat {
    parent: u32,
    /// The sum of user and system time, in steps of 10 ms.
    pub cpu_ms: u64,
    /// True if the process runs or waits for a core.
    pub is_runnable: bool,
}

impl Stat {
    /// Reads the current values.
    ///
    /// # Errors
    /// The process does not exist, or the system is unsupported.
    pub fn of(pid: u32) -> io::Result<Self> {
        procfs::parse(&format!("{pid}/stat")).map(|stat| Self::summarize(&stat))
    }

    fn summarize(stat: &ProcStat) -> Self {
        Self {
            parent: stat.ppid.unsigned_abs(),
            cpu_ms: stat
                .utime
                .saturating_add(stat.stime)
                .saturating_mul(TICK_MS),
            is_runnable: stat.state == 'R',
        }
    }
}

/// Returns the number of the core on which the main thread of a process last ran.
///
/// # Errors
/// The process does not exist, or the system is unsupported.
pub fn last_core(pid: u32) -> io::Result<usize> {
    let stat: ProcStat = procfs::parse(&format!("{pid}/stat"))?;
    stat.processor
        .and_then(|core| core.try_into().ok())
        .ok_or_else(|| io::Error::other(format!("the kernel names no core for process {pid}")))
}

/// A measure of the memory of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Memory {
    /// The resident set size (RSS).
    Resident,
    /// The highest RSS so far.
    PeakResident,
    /// The resident memory that no file backs.
    Anonymous,
}

/// Returns the memory of a process in KiB.
///
/// # Errors
/// The process has exited, or the system is unsupported.
pub fn memory_kib(pid: u32, measure: Memory) -> io::Result<u64> {
    let label = match measure {
        Memory::Resident => "VmRSS:",
        Memory::PeakResident => "VmHWM:",
        Memory::Anonymous => "RssAnon:",
    };
    procfs::read(&format!("{pid}/status"), |status| number(status, label))
}

/// The memory and threads that a process uses. Mapped files do not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrivateUsage {
    /// The sum of its anonymous memory, its swap and its page tables, in KiB.
    pub memory_kib: u64,
    pub threads: u64,
}

impl PrivateUsage {
    /// Reads the current values.
    ///
    /// # Errors
    /// The main thread of the process has exited, or the system is unsupported.
    pub fn of(pid: u32) -> io::Result<Self> {
        procfs::read(&format!("{pid}/status"), Self::parse)
    }

    fn parse(status: &str) -> Option<Self> {
        let sizes_kib = ["RssAnon:", "VmSwap:", "VmPTE:"].map(|label| number(status, label));
        let memory_kib = sizes_kib.into_iter().sum::<Option<u64>>()?;
        Some(Self {
            memory_kib,
            threads: number(status, "Threads:")?,
        })
    }
}

/// Returns the resident and the proportional set size in KiB. This is slow, because the kernel
/// visits every page.
///
/// # Errors
/// The process has exited, or the system is unsupported.
pub fn rss_and_pss_kib(pid: u32) -> io::Result<(u64, u64)> {
    procfs::read(&format!("{pid}/smaps_rollup"), |sums| {
        number(sums, "Rss:").zip(number(sums, "Pss:"))
    })
}

/// Returns the CPU time of those threads of a process that have not exited, to the nanosecond.
///
/// # Errors
/// The process does not exist, or the system is unsupported.
pub fn cpu_time_of_threads(pid: u32) -> io::Result<Duration> {
    let threads = procfs::ids(&format!("{pid}/task"))?;
    // A thread can exit after it was listed.
    Ok(threads
        .iter()
        .filter_map(|thread| cpu_time_in(&format!("{pid}/task/{thread}")).ok())
        .sum())
}

/// Returns the CPU time of the calling thread.
pub fn cpu_time_of_this_thread() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

fn cpu_time_in(thread: &str) -> io::Result<Duration> {
    let times: Schedstat = procfs::parse(&format!("{thread}/schedstat"))?;
    Ok(Duration::from_nanos(times.sum_exec_runtime))
}

/// Returns the cgroups of a process, one line for each hierarchy; see `man 7 cgroups`.
///
/// # Errors
/// The process does not exist, or the system is unsupported.
pub fn cgroups(pid: u32) -> io::Result<String> {
    procfs::read(&format!("{pid}/cgroup"), |text| Some(text.to_owned()))
}

/// Lists the descendants of this process, parents first.
///
/// # Errors
/// The processes cannot be listed, or the system is unsupported.
pub fn descendants() -> io::Result<Vec<u32>> {
    let mut children: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    for pid in procfs::ids("")? {
        // A process can exit after it was listed.
        if let Ok(stat) = Stat::of(pid) {
            children.entry(stat.parent).or_default().push(pid);
        }
    }
    let mut descendants = Vec::new();
    let mut unvisited = vec![std::process::id()];
    while let Some(parent) = unvisited.pop() {
        let direct = children.remove(&parent).unwrap_or_default();
        descendants.extend(&direct);
        unvisited.extend(direct);
    }
    Ok(descendants)
}

/// Returns whether process `pid` in this PID namespace has `file` open.
///
/// # Errors
/// The file or the process does not exist, the process belongs to another user, or the system is
/// unsupported.
pub fn has_open(pid: u32, file: &Path) -> io::Result<bool> {
    let descriptors = procfs::ids(&format!("{pid}/fd"))?;
    let file = file.canonicalize()?;
    Ok(descriptors
        .iter()
        .any(|fd| procfs::read_link(&format!("{pid}/fd/{fd}")).is_ok_and(|open| open == file)))
}

/// Returns whether this process ignores SIGHUP, as it does under `nohup`.
///
/// # Errors
/// The system is unsupported.
pub fn is_hangup_ignored() -> io::Result<bool> {
    let mask = procfs::read("self/status", |status| {
        u64::from_str_radix(procfs::value(status, "SigIgn:")?, 16).ok()
    })?;
    // SIGHUP is the lowest bit.
    Ok(mask & 1 == 1)
}

/// Returns the effective user id of this process.
pub fn own_uid() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// Returns a path that starts this program again. On Linux, it stays valid after an update has
/// replaced the file.
pub fn own_executable() -> io::Result<PathBuf> {
    if IS_LINUX {
        Ok("/proc/self/exe".into())
    } else {
        std::env::current_exe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_user_plus_system_time() {
        use procfs_core::FromRead as _;

        let line = format!(
            "7 (a) b) R 1 7 7 0 -1 4194304 90 0 0 0 120 3 55 66 39 19 1{}",
            " 0".repeat(32)
        );
        let stat = ProcStat::from_read(line.as_bytes()).unwrap();
        assert_eq!(
            Stat::summarize(&stat),
            Stat {
                parent: 1,
                cpu_ms: 1_230,
                is_runnable: true
            }
        );
    }

    #[test]
    fn private_usage_counts_swap_and_is_unknown_without_sizes() {
        // Written by hand, after `man 5 proc_pid_status`.
        let status =
            "Name:\trpc-server\nRssAnon:\t 900 kB\nVmPTE:\t 24 kB\nVmSwap:\t 100 kB\nThreads:\t2\n";
        assert_eq!(
            PrivateUsage::parse(status),
            Some(PrivateUsage {
                memory_kib: 1_024,
                threads: 2
            })
        );
        assert_eq!(
            PrivateUsage::parse("Name:\trpc-server\nThreads:\t2\n"),
            None
        );
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn process_name_cannot_hide_a_descendant() {
        use std::io::Read as _;
        use std::process::{Command, Stdio};

        let mut command = Command::new("sh");
        command.args([
            "-c",
            r"printf 'a) S 1 (\377' >/proc/$$/comm && echo && read line",
        ]);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        assert!(descendants().unwrap().contains(&child.id()));
        child.wait().unwrap();
        assert_eq!(
            Stat::of(child.id()).unwrap_err().kind(),
            io::ErrorKind::NotFound
        );
    }

    #[test]
    fn readings_are_right_or_explicitly_unsupported() {
        let pid = std::process::id();
        let file = tempfile::NamedTempFile::new().unwrap();
        let expected = if IS_LINUX {
            Ok(true)
        } else {
            Err(io::ErrorKind::Unsupported)
        };
        let readings = [
            has_open(pid, file.path()),
            has_open(pid, &file.into_temp_path()).map(|is_open| !is_open),
            memory_kib(pid, Memory::PeakResident).map(|kib| kib > 500),
            rss_and_pss_kib(pid).map(|(rss, pss)| rss >= pss),
            crate::machine::memory_kib().map(|kib| kib > 500),
        ];
        assert_eq!(
            readings.map(|reading| reading.map_err(|error| error.kind())),
            [expected; 5]
        );
    }
}
