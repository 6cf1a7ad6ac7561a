//! The cores and the priority of a part.

use std::fs::{self, File};
use std::io;
use std::time::Duration;

use mesh30k_platform::throttle::Throttle;
use rustix::process::{Pid, Signal, getpriority_process, setpriority_process};
use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu};

use crate::linux::{processes, sys};
use crate::protocol::Launch;

/// The entries of a core's sysfs directory that the first four parts on that core lock, in order.
/// The choice of entries is arbitrary.
const LOCK_FILES: [&str; 4] = [".", "uevent", "topology", "topology/core_id"];
/// The kernel kills jobs first if the machine runs out of memory.
const OOM_SCORE: &str = "1000";
const BATCH_NICENESS: i32 = 19;
/// When it competes with one busy program of the owner, an interactive job gets a quarter of a
/// core.
const INTERACTIVE_NICENESS: i32 = 5;

/// The cores of one part. Dropping it frees them.
pub(crate) struct Cores {
    pub(crate) set: CpuSet,
    _locks: Vec<File>,
}

impl Cores {
    /// Picks `count` cores, starting with those that the fewest other parts use.
    ///
    /// A part locks a file of each core in sysfs, so that several nodes on one machine also avoid
    /// each other.
    pub(crate) fn claim(count: u32) -> io::Result<Self> {
        let allowed = sched_getaffinity(None)?;
        // The scheduler has just woken this process, probably on an idle core.
        let current = sched_getcpu();
        let candidates = (current..CpuSet::MAX_CPU)
            .chain(0..current)
            .filter(|core| allowed.is_set(*core));
        let mut unused: Vec<_> = candidates.take(allowed.count() as usize).collect();

        let mut set = CpuSet::new();
        let mut locks = Vec::new();
        let wanted = count.max(1) as usize;
        for name in LOCK_FILES {
            for &core in &unused {
                if locks.len() < wanted
                    && let Ok(lock) =
                        File::open(format!("/sys/devices/system/cpu/cpu{core}/{name}"))
                    && lock.try_lock().is_ok()
                {
                    set.set(core);
                    locks.push(lock);
                }
            }
            unused.retain(|core| !set.is_set(*core));
        }

        // If too few locks were free, share cores with other parts.
        for core in unused.into_iter().take(wanted - locks.len()) {
            set.set(core);
        }
        Ok(Self { set, _locks: locks })
    }
}

/// Makes the calling process yield CPU and memory to its helper and to the node. Runs in the child.
pub(crate) fn lower_priority(launch: &Launch) -> io::Result<()> {
    // Some container runtimes refuse these two settings. The job is still confined without them.
    drop(fs::write("/proc/self/oom_score_adj", OOM_SCORE));
    if launch.is_foreign {
        drop(sys::schedule_when_idle());
    }
    let niceness = if launch.connectivity.is_interactive() {
        INTERACTIVE_NICENESS
    } else {
        BATCH_NICENESS
    };
    // An ordinary user cannot get a higher priority than the node has.
    Ok(setpriority_process(
        None,
        niceness.max(getpriority_process(None)?),
    )?)
}

/// Ends the throttle's window, and pauses or continues the part below `init` as it decides.
pub(crate) fn throttle(throttle: &mut Throttle, init: Pid, now: Duration, part_cpu: Duration) {
    // The part's processes inherit the cores of init, and cannot change them.
    let cores = sched_getaffinity(Some(init)).unwrap_or_default();
    let was_paused = throttle.is_pausing();
    throttle.update(now, part_cpu, |core| {
        core < CpuSet::MAX_CPU && cores.is_set(core)
    });

    // A job can continue itself with a timer, so each window stops it again.
    if throttle.is_pausing() {
        processes::signal_all(init, Signal::STOP);
    } else if was_paused {
        processes::signal_all(init, Signal::CONT);
    }
}

/// Undoes a change of a process's OOM score. The kernel lets every process return to the score of
/// its ancestors.
pub(crate) fn restore_oom_score(pid: i32) {
    drop(fs::write(format!("/proc/{pid}/oom_score_adj"), OOM_SCORE));
}

/// Gives a session the lowest priority. With autogroups, a process's niceness counts only within
/// its session.
///
/// The kernel limits the rate of these changes, so the caller tries again with each sample.
pub(crate) fn lower_session(member: i32) {
    let path = format!("/proc/{member}/autogroup");
    if processes::read(&path).is_some_and(|group| !group.trim_end().ends_with("nice 19")) {
        drop(fs::write(path, "19"));
    }
}
