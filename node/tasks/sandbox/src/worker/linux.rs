//! Process confinement on Linux, with seccomp and Landlock. It needs no privileges.
//!
//! The seccomp allowlist leaves a worker its own memory and the descriptors that it already has.
//! Landlock denies access to files, TCP ports and other processes a second time, in case the
//! allowlist has a gap.

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::{fs, io, thread};

use landlock::{
    ABI, Access, AccessFs, AccessNet, Ruleset, RulesetAttr, RulesetError, RulesetStatus, Scope,
};
use rustix::process::{self, DumpableBehavior, Signal};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule,
};

use crate::error::SandboxError;

/// The system calls that a running worker may make with any arguments. [`seccomp`] adds a few with
/// restricted arguments. All others fail with `EPERM`.
const ALLOWED: &[libc::c_long] = &[
    // Open descriptors.
    libc::SYS_read,
    libc::SYS_pread64,
    libc::SYS_write,
    libc::SYS_writev,
    libc::SYS_close,
    // A held run sleeps until its start time.
    libc::SYS_ppoll,
    // Memory. On ARM, wasmtime calls `membarrier` after it has written code.
    libc::SYS_brk,
    libc::SYS_mprotect,
    libc::SYS_mremap,
    libc::SYS_munmap,
    libc::SYS_membarrier,
    // WebAssembly traps are signals.
    libc::SYS_rt_sigaction,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
    libc::SYS_sigaltstack,
    // The standard library seeds its hash tables, and Cranelift times its passes.
    libc::SYS_getrandom,
    libc::SYS_clock_gettime,
    libc::SYS_exit,
    libc::SYS_exit_group,
];

/// The system calls that are also allowed until [`seal`]. Loading compiled code needs the size of
/// its file.
const ALLOWED_WHILE_LOADING: &[libc::c_long] = &[
    libc::SYS_statx,
    libc::SYS_newfstatat,
    libc::SYS_fstat,
    libc::SYS_seccomp,
];

/// Describes the confinement on this system.
pub(crate) fn confinement() -> &'static str {
    // Landlock applies to one thread, so a temporary thread can try it.
    let has_landlock = thread::scope(|scope| {
        let probe = thread::Builder::new().spawn_scoped(scope, landlock).ok()?;
        probe
            .join()
            .ok()?
            .ok()
            .filter(|status| *status != RulesetStatus::NotEnforced)
    });
    match has_landlock {
        Some(_) => "seccomp, Landlock and rlimits",
        None => "seccomp and rlimits (this kernel has no Landlock)",
    }
}

/// Attaches the process to the node, and makes it yield CPU and memory to the node.
#[expect(
    unsafe_code,
    reason = "the standard library and rustix do not wrap these system calls"
)]
pub(super) fn detach() -> io::Result<()> {
    attach_to_node(c"mesh30k-sandbox")?;
    process::setpriority_process(None, 19)?;
    // Some container runtimes refuse the next two settings. The worker is still safe without them.
    drop(fs::write("/proc/self/oom_score_adj", "1000"));
    // SAFETY: `sched_param` consists of integers, so zero is a valid value. It outlives the call.
    unsafe { libc::sched_setscheduler(0, libc::SCHED_IDLE, &std::mem::zeroed()) };
    Ok(())
}

/// Names the process, makes it die with the node, and closes the descriptors inherited from that.
#[expect(
    unsafe_code,
    reason = "the standard library and rustix do not wrap these system calls"
)]
pub(super) fn attach_to_node(name: &CStr) -> io::Result<()> {
    process::set_parent_process_death_signal(Some(Signal::KILL))?;
    rustix::thread::set_name(name)?;

    // SAFETY: `worker::main` has no file open when it gets here, so no Rust value owns these
    // descriptors.
    if unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, 0) } != 0 {
        // `close_range` needs Linux 5.9.
        let names = fs::read_dir("/proc/self/fd")?
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        for fd in names
            .filter_map(|name| name.parse().ok())
            .filter(|fd| *fd > 2)
            .collect::<Vec<_>>()
        {
            // SAFETY: As above. The descriptor of the listing is already closed, and closing it
            // again only fails.
            unsafe { libc::close(fd) };
        }
    }
    Ok(())
}

/// Ends the process without running the exit handlers of the node's libraries. They would only
/// write to memory that a forked worker must copy first.
#[expect(unsafe_code, reason = "the standard library does not wrap `_exit`")]
pub(super) fn exit(code: i32) -> ! {
    // SAFETY: The call has no preconditions.
    unsafe { libc::_exit(code) }
}

/// Forbids core dumps, which would hold the job's data. `RLIMIT_CORE` does not apply if dumps are
/// piped to a program.
///
/// This also stops the node from opening the worker's files in `/proc` for writing.
pub(super) fn hide() -> io::Result<()> {
    Ok(process::set_dumpable_behavior(
        DumpableBehavior::NotDumpable,
    )?)
}

/// Gives up all access to the system, except for [`ALLOWED_WHILE_LOADING`].
pub(super) fn confine() -> Result<(), SandboxError> {
    landlock().map_err(SandboxError::cannot("apply Landlock"))?;
    seccomp(true).map_err(SandboxError::cannot("apply the seccomp filter"))
}

/// Also gives up [`ALLOWED_WHILE_LOADING`].
pub(super) fn seal() -> Result<(), SandboxError> {
    seccomp(false).map_err(SandboxError::cannot("apply the seccomp filter"))
}

/// Denies everything that the kernel's version of Landlock can deny.
fn landlock() -> Result<RulesetStatus, RulesetError> {
    let abi = ABI::V6;
    let ruleset = Ruleset::default()
        .handle_access(AccessFs::from_all(abi))?
        .handle_access(AccessNet::from_all(abi))?;
    Ok(ruleset
        .scope(Scope::from_all(abi))?
        .create()?
        .restrict_self()?
        .ruleset)
}

fn seccomp(is_loading: bool) -> Result<(), seccompiler::Error> {
    let only = |index, comparison, value: libc::c_int| {
        let condition =
            SeccompCondition::new(index, SeccompCmpArgLen::Dword, comparison, value as u64)?;
        SeccompRule::new(vec![condition]).map(|rule| vec![rule])
    };

    let mut rules: BTreeMap<_, _> = ALLOWED.iter().map(|call| (*call, Vec::new())).collect();
    rules.insert(
        libc::SYS_madvise,
        only(2, SeccompCmpOp::Eq, libc::MADV_DONTNEED)?,
    );
    // `RLIMIT_DATA` does not count shared mappings and stacks.
    let uncounted = (libc::MAP_SHARED | libc::MAP_GROWSDOWN) as u64;
    rules.insert(
        libc::SYS_mmap,
        only(3, SeccompCmpOp::MaskedEq(uncounted), 0)?,
    );

    if is_loading {
        rules.extend(ALLOWED_WHILE_LOADING.iter().map(|call| (*call, Vec::new())));
        rules.insert(
            libc::SYS_prctl,
            only(0, SeccompCmpOp::Eq, libc::PR_SET_NO_NEW_PRIVS)?,
        );
    }

    let deny = SeccompAction::Errno(libc::EPERM as u32);
    let architecture = std::env::consts::ARCH.try_into()?;
    seccompiler::apply_filter(&BpfProgram::try_from(SeccompFilter::new(
        rules,
        deny,
        SeccompAction::Allow,
        architecture,
    )?)?)
}

#[cfg(test)]
mod tests;
