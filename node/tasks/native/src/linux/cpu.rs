//! The cores and the priority of a part.

use std::fs::{self, File};
use std::io;

use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu};

use super::{processes, sys};

/// The entries of a core's directory that its first, second, third and fourth part lock. Any would do.
const LOCK_FILES: [&str; 4] = [".", "uevent", "topology", "topology/core_id"];
/// The kernel kills jobs first if the machine runs out of memory.
const OOM_SCORE: &str = "1000";

/// The cores of one part. Dropping it frees them.
pub(super) struct Cores {
    pub(super) set: CpuSet,
    _locks: Vec<File>,
}

impl Cores {
    /// Picks `count` cores, starting with those that the fewest other parts use.
    ///
    /// A part locks a file of each core in sysfs, so that several nodes on one machine also avoid each other.
    pub(super) fn claim(count: u32) -> io::Result<Self> {
        let allowed = sched_getaffinity(None)?;
        // The scheduler has just woken this process, probably on an idle core.
        let current = sched_getcpu();
        let candidates = (current..CpuSet::MAX_CPU).chain(0..current).filter(|core| allowed.is_set(*core));
        let mut unused: Vec<_> = candidates.take(allowed.count() as usize).collect();
        let mut set = CpuSet::new();
        let mut locks = Vec::new();
        let wanted = count.max(1) as usize;
        for name in LOCK_FILES {
            for &core in &unused {
                if locks.len() < wanted
                    && let Ok(lock) = File::open(format!("/sys/devices/system/cpu/cpu{core}/{name}"))
                    && lock.try_lock().is_ok()
                {
                    set.set(core);
                    locks.push(lock);
                }
            }
            unused.retain(|core| !set.is_set(*core));
        }
        unused.into_iter().take(wanted - locks.len()).for_each(|core| set.set(core));
        Ok(Self { set, _locks: locks })
    }
}

/// Makes the calling process yield CPU and memory to its helper and to the node. Runs in the child.
pub(super) fn lower_priority(is_foreign: bool) -> io::Result<()> {
    // Some container runtimes refuse these two settings. The job is still confined without them.
    drop(fs::write("/proc/self/oom_score_adj", OOM_SCORE));
    if is_foreign {
        drop(sys::schedule_when_idle());
    }
    Ok(rustix::process::setpriority_process(None, 19)?)
}

/// Undoes a change of a process's OOM score. The kernel lets every process return to the score of its ancestors.
pub(super) fn restore_oom_score(pid: i32) {
    drop(fs::write(format!("/proc/{pid}/oom_score_adj"), OOM_SCORE));
}

/// Gives a session the lowest priority. With autogroups, a process's niceness counts only within its session.
///
/// The kernel limits the rate of these changes, so the caller tries again with each sample.
pub(super) fn lower_session(member: i32) {
    let path = format!("/proc/{member}/autogroup");
    if processes::read(&path).is_some_and(|group| !group.trim_end().ends_with("nice 19")) {
        drop(fs::write(path, "19"));
    }
}
