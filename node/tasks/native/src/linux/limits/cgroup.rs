//! Hard limits on memory and processes, where systemd has delegated a cgroup v2 to the node
//! (`Delegate=yes`).

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use rustix::process::Pid;

use crate::DELEGATED_VARIABLE;
use crate::linux::processes;
use crate::protocol::HostPath;

/// The node's own processes move here, because a cgroup that limits its children must hold no
/// processes.
const NODE_LEAF: &str = "mesh30k-node";
/// The move fails if one of those processes exits (`ESRCH`) or forks (`EBUSY`) meanwhile.
const MOVE_ATTEMPTS: u32 = 5;

/// Prepares the node's cgroup for parts. Returns `None` unless it is delegated and its memory
/// controller works.
pub(crate) fn delegated(node: Pid) -> Option<HostPath> {
    let memberships = processes::read("/proc/self/cgroup")?;
    let mut dir = Path::new("/sys/fs/cgroup").join(
        memberships
            .lines()
            .find_map(|line| line.strip_prefix("0::/"))?,
    );
    if dir.ends_with(NODE_LEAF) {
        dir.pop();
    }

    let is_marked = |name| rustix::fs::getxattr(&dir, name, &mut [0_u8; 1]).is_ok();
    let is_delegated = env::var_os(DELEGATED_VARIABLE).is_some()
        || is_marked("user.delegate")
        || is_marked("trusted.delegate");
    let has_memory = processes::read(dir.join("cgroup.controllers"))?
        .split_whitespace()
        .any(|name| name == "memory");
    let members = processes::read(dir.join("cgroup.procs"))?;
    let is_ours = |pid: &str| {
        pid.parse()
            .is_ok_and(|pid| pid == node.as_raw_pid() || processes::descends_from(pid, node))
    };
    if !(has_memory && is_delegated && members.lines().all(is_ours)) {
        return None;
    }

    // A cgroup that enables controllers for its children must have no processes of its own.
    let leaf = dir.join(NODE_LEAF);
    fs::create_dir_all(&leaf).ok()?;
    (0..MOVE_ATTEMPTS).find_map(|_| enable_controllers(&dir, &leaf).ok())?;
    Some(HostPath(dir))
}

fn enable_controllers(dir: &Path, leaf: &Path) -> io::Result<()> {
    let members = fs::read_to_string(dir.join("cgroup.procs"))?;
    members
        .lines()
        .try_for_each(|pid| fs::write(leaf.join("cgroup.procs"), pid))?;
    fs::write(dir.join("cgroup.subtree_control"), "+memory +pids")
}

/// The cgroup of one sandbox. It holds the init process too, because moving a process can take
/// milliseconds.
pub(crate) struct Cgroup(PathBuf);

impl Cgroup {
    /// At the memory limit, the kernel kills all processes, or only the largest of an interactive
    /// job.
    pub(crate) fn create(
        parent: &Path,
        memory_bytes: u64,
        tasks_max: u32,
        is_interactive: bool,
    ) -> io::Result<Self> {
        let cgroup = Self(parent.join(format!("part-{}", std::process::id())));
        if cgroup.0.exists() {
            fs::remove_dir(&cgroup.0)?;
        }
        fs::create_dir(&cgroup.0)?;

        fs::write(cgroup.0.join("memory.max"), memory_bytes.to_string())?;
        let kills_all = if is_interactive { "0" } else { "1" };
        fs::write(cgroup.0.join("memory.oom.group"), kills_all)?;
        fs::write(cgroup.0.join("pids.max"), tasks_max.to_string())?;
        let swap_limit = cgroup.0.join("memory.swap.max");
        if swap_limit.exists() {
            fs::write(swap_limit, "0")?;
        }
        Ok(cgroup)
    }

    /// A process enters the cgroup by writing `0` to this file.
    pub(crate) fn entrance(&self) -> PathBuf {
        self.0.join("cgroup.procs")
    }

    /// Returns how many processes were killed at the part's own limit, rather than because the
    /// machine ran out of memory.
    pub(crate) fn oom_kills(&self) -> io::Result<u64> {
        let events = fs::read_to_string(self.0.join("memory.events"))?;
        let count = |label| processes::field(&events, label).unwrap_or(0);
        Ok(if count("oom ") > 0 {
            count("oom_kill ")
        } else {
            0
        })
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // If this fails, the helper's next sandbox removes the cgroup, or systemd does.
        drop(fs::remove_dir(&self.0));
    }
}
