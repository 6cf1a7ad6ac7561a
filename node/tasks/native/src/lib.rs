//! The native executor: runs ordinary programs in confinement, without root.
//!
//! A [`Runner`] keeps a pool of helper processes, one for each running part, and reuses them. A
//! helper builds a sandbox, puts the inputs in place, has the sandbox's init process start the
//! program, enforces its limits and writes the output archive. It then resets the sandbox, and
//! keeps it for a few seconds for the next part of the same task. After a task of a project, it
//! keeps the unchanged inputs for the next task of that project. The node itself never forks, and
//! never walks a directory in which a job is running.
//!
//! ```text
//! node (Runner) --pipes--> helper --socket--> init --> program
//! ```
//!
//! # Invariants
//! - No process of a job survives its part. The helper kills them all when the program ends or when
//!   its pipe closes. So dropping a run and killing the node take the same path. If the helper
//!   itself is killed, its parent, a guard process, does the same.
//! - A sandbox never serves two tasks, and a part finds nothing that an earlier one has left or
//!   changed. Kept inputs never serve two submitters.
//! - The helper reads the outputs only after the last process has died, so a job cannot swap a file
//!   for a link.
//! - A job never holds a writable path or a descriptor that leads to a file in the blob store.
//! - What the program did is an [`Exit`](mesh30k_types::output::Exit). What went wrong on the host
//!   is a [`Failure`](mesh30k_types::failure::Failure), and the part can run elsewhere.
//!
//! [`Environments`] builds conda and Python environments, with package managers that run in the
//! same confinement. It also unpacks container images there, and a job with an image gets it as its
//! root directory. [`Caches`] keeps writable directories between tasks. A job reaches those, and
//! data sets, through a [`HostLink`]. A [`Portal`] opens connections and shells in a running
//! sandbox, and receives the job's own connections. [`confine_server`] applies Landlock and seccomp
//! to a program that the caller starts and supervises itself.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]
#![cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, reason = "only Linux has a helper")
)]

mod data_set;
mod enforcement;
pub mod environment;
mod gpu;
mod gpu_memory;
mod gpu_power;
mod grants;
#[cfg(target_os = "linux")]
mod linux;
mod live_files;
mod logs;
mod part_dir;
mod pool;
mod portal;
mod program_age;
mod protocol;
mod runner;
mod snapshot;
mod stdin;
mod view;

pub use data_set::{DataDirError, JobView};
pub use enforcement::{Confinement, Enforcement};
pub use environment::{CacheLease, Caches, Environments, Prefix, Resolved};
pub use gpu::{Gpu, GpuSet, GpuVendor};
pub use grants::{Grants, SocketCall, SocketSource};
pub use live_files::{FileQueries, LiveFiles};
pub use logs::{Logs, TAIL_BYTES_MAX, Tail, Tails};
pub use part_dir::remove_tree;
pub use pool::Submitter;
pub use portal::{Dial, Portal, RunningShell};
pub use protocol::{
    ARCHIVE_IN_MEMORY_BYTES_MAX, Archive, HostLink, InputTree, NativeExecution, RunUsage,
    STOP_GRACE, TreeSource,
};
pub use runner::{NativeRun, Runner, RunnerSettings, is_set_by_host};
pub use snapshot::{Checkpointing, Snapshot, SnapshotEntry, SnapshotNews, Staging};
pub use stdin::StdinPipe;

/// The hidden first argument with which the `mesh30k` binary calls [`helper_main`].
pub const HELPER_ARGUMENT: &str = "native-helper";

/// A systemd unit with `Delegate=yes` sets this environment variable, so that the node may create
/// cgroups in its own.
pub const DELEGATED_VARIABLE: &str = "MESH30K_CGROUP_DELEGATED";

/// Returns the command line that starts this binary as a helper, even after an update has replaced
/// its file.
pub fn own_helper() -> std::io::Result<Vec<std::ffi::OsString>> {
    Ok(vec![
        mesh30k_platform::process::own_executable()?.into(),
        HELPER_ARGUMENT.into(),
    ])
}

/// Returns whether AppArmor denies user namespaces to programs without a profile, as it does on
/// Ubuntu 24.04.
pub fn is_restricted_by_apparmor() -> bool {
    std::fs::read("/proc/sys/kernel/apparmor_restrict_unprivileged_userns")
        .is_ok_and(|value| value.starts_with(b"1"))
}

/// Overwrites secret arguments of this process, so that jobs cannot read them. `is_secret` gets
/// each one in order.
///
/// Call it after copying the arguments, and before the process starts a thread or protects its
/// memory.
///
/// # Errors
/// Fails if the process cannot write its own memory.
#[cfg_attr(
    not(target_os = "linux"),
    allow(unused_variables, reason = "only Linux runs native jobs")
)]
pub fn hide_arguments(is_secret: impl FnMut(&std::ffi::OsStr) -> bool) -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    linux::command_line::hide(is_secret)?;
    Ok(())
}

/// Makes `command` start under Landlock and seccomp, like a job, in a new process group.
///
/// The kernel kills all of its processes when `command` is dropped or this process ends. Spawn
/// `command` only once.
///
/// # Errors
/// Fails if this system lacks Landlock, or a granted directory cannot be read.
#[cfg_attr(
    not(target_os = "linux"),
    allow(unused_variables, reason = "only Linux has Landlock")
)]
pub fn confine_server(command: &mut std::process::Command, grants: Grants) -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        linux::server::confine(command, grants)
    }
    #[cfg(not(target_os = "linux"))]
    Err(std::io::Error::new(
        std::io::ErrorKind::Unsupported,
        "it needs Linux",
    ))
}

/// Serves a [`Runner`] on stdin and stdout, and then exits.
///
/// # Safety
/// The process must not have opened a file or started a thread.
#[expect(unsafe_code, reason = "the helper closes all descriptors, and forks")]
pub unsafe fn helper_main() -> ! {
    #[cfg(target_os = "linux")]
    // SAFETY: The contract is the same.
    match unsafe { linux::serve() } {
        Ok(()) => std::process::exit(0),
        Err(error) => linux::warn(format_args!("the helper for native jobs failed: {error}")),
    }
    std::process::exit(1)
}

/// Suspends a part's processes without waiting for its helper.
#[cfg_attr(
    not(target_os = "linux"),
    allow(unused_variables, reason = "only Linux runs native jobs")
)]
fn suspend(tree: protocol::ProcessTree) {
    #[cfg(target_os = "linux")]
    linux::suspend(tree);
}
