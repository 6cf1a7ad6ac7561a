//! Settings of processes and threads that only Linux has.
#![cfg_attr(not(target_os = "linux"), allow(unused_variables))]

use std::io;
use std::num::NonZeroU64;
use std::process::{Child, Command};

/// Compiles and runs `body` only on Linux. Elsewhere, it reports that `feature` is unsupported.
macro_rules! on_linux {
    ($feature:literal, $body:block) => {{
        #[cfg(target_os = "linux")]
        $body
        #[cfg(not(target_os = "linux"))]
        Err(crate::unsupported($feature))
    }};
}
pub(crate) use on_linux;

/// Makes the kernel kill the child when the thread that spawned it exits.
///
/// # Errors
/// Fails on other systems, and leaves `command` unchanged.
#[allow(unsafe_code)]
pub fn kill_on_parent_death(command: &mut Command) -> io::Result<()> {
    on_linux!("stopping a process together with its parent", {
        use std::os::unix::process::CommandExt as _;

        use rustix::process::{Signal, set_parent_process_death_signal};

        // SAFETY: the closure runs between fork and exec. It makes one async-signal-safe call and
        // allocates nothing.
        unsafe {
            command.pre_exec(|| {
                set_parent_process_death_signal(Some(Signal::KILL)).map_err(Into::into)
            });
        }
        Ok(())
    })
}

/// Makes this process adopt the orphans among its descendants, and receive SIGTERM when its own
/// parent dies.
///
/// # Errors
/// Fails on other systems, or if the kernel refuses.
pub fn become_subreaper() -> io::Result<()> {
    on_linux!("supervising the descendants of a program", {
        use rustix::process::{
            Signal, getpid, set_child_subreaper, set_parent_process_death_signal,
        };

        set_child_subreaper(Some(getpid()))?;
        Ok(set_parent_process_death_signal(Some(Signal::TERM))?)
    })
}

/// Disables core dumps, and stops the user's other processes from reading the memory of this one.
///
/// # Errors
/// Fails on other systems, or if the kernel refuses.
pub fn protect_memory() -> io::Result<()> {
    on_linux!("protecting a process's memory", {
        Ok(rustix::process::set_dumpable_behavior(
            rustix::process::DumpableBehavior::NotDumpable,
        )?)
    })
}

/// Sets the niceness of the calling thread, from -20 to 19; see `man 7 sched`.
///
/// # Errors
/// Fails on other systems, where niceness applies to the whole process. Lowering the niceness needs
/// privileges.
pub fn set_thread_niceness(niceness: i32) -> io::Result<()> {
    on_linux!("setting a thread's niceness", {
        Ok(rustix::process::setpriority_process(None, niceness)?)
    })
}

/// Sets by how much the kernel may delay the calling thread's timers.
///
/// # Errors
/// Fails on other systems, or if the kernel refuses.
pub fn set_timer_slack(slack_ns: NonZeroU64) -> io::Result<()> {
    on_linux!("setting the timer slack", {
        Ok(rustix::thread::set_current_timer_slack(Some(slack_ns))?)
    })
}

/// Pins each child to a CPU of its own, until the CPUs that this thread may use run out.
///
/// # Errors
/// Fails on other systems, or if the kernel refuses.
pub fn pin_to_separate_cpus<'a>(children: impl Iterator<Item = &'a Child>) -> io::Result<()> {
    on_linux!("pinning a process to a CPU", {
        use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

        let allowed = sched_getaffinity(None)?;
        for (child, cpu) in children.zip((0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu))) {
            let mut only = CpuSet::new();
            only.set(cpu);
            sched_setaffinity(Some(rustix::process::Pid::from_child(child)), &only)?;
        }
        Ok(())
    })
}
