//! Subreaper: a helper process that runs one attached program and terminates all its descendants.
//!
//! A process group does not contain a daemon that calls `setsid`. On Linux, the orphans of a process go to its nearest
//! subreaper (`PR_SET_CHILD_SUBREAPER`), so every descendant of the program stays a descendant of this process. There is
//! one reaper per run, which keeps concurrent jobs apart and cleans up even if `agent attach` is killed.
//!
//! The reaper starts to clean up when the program exits, when it receives SIGTERM, or when its parent dies. It sends
//! SIGTERM to all descendants and SIGKILL after a grace period. It then exits in the same way as the program did.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{self, Command};
use std::time::Duration;

use mesh30k_platform::control::become_subreaper;
use mesh30k_platform::process::descendants;
use mesh30k_runtime::supervise::die_with_parent;
use rustix::process::{Pid, Resource, Rlimit, Signal, WaitOptions, WaitStatus, kill_process, setrlimit, wait};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::timeout;

use crate::output::note;

/// Time between SIGTERM and SIGKILL for a program that is stopped.
pub(super) const GRACE: Duration = Duration::from_secs(5);
/// Time between SIGTERM and SIGKILL for the processes that a finished program left. The result waits for them.
const LEFTOVER_GRACE: Duration = Duration::from_secs(1);
/// Maximum number of SIGKILL rounds. A process of another user, as started by `sudo`, survives all of them.
const KILL_ROUNDS_MAX: usize = 100;
const KILL_ROUND: Duration = Duration::from_millis(20);
const SIGKILL: i32 = 9;

/// The children of this process: the program and the orphans among its descendants.
struct Reaper {
    program: Pid,
    /// Set once the program has ended.
    status: Option<WaitStatus>,
    /// The stream of SIGCHLD signals.
    exits: unix::Signal,
}

/// Runs the program and ends this process with its exit code or signal.
///
/// A failure of the reaper itself ends it with SIGKILL, so that it is never mistaken for the program's exit code.
pub(super) fn run(path: &str, arguments: &[String]) -> ! {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let status = runtime.and_then(|runtime| runtime.block_on(supervise(path, arguments))).unwrap_or_else(|error| {
        note(format_args!("cannot start {path}: {error}"));
        None
    });
    if let Some(code) = status.and_then(WaitStatus::exit_status) {
        process::exit(code);
    }
    // This process handles or ignores some signals. `exec` restores their default actions without unsafe code.
    let signal = status.and_then(WaitStatus::terminating_signal).unwrap_or(SIGKILL);
    let _ = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
    let _ = Command::new("/bin/sh").arg("-c").arg(format!("kill -{signal} $$; kill -{SIGKILL} $$")).exec();
    process::abort()
}

async fn supervise(path: &str, arguments: &[String]) -> io::Result<Option<WaitStatus>> {
    // The program shares this process group, and may signal all of it.
    let _ignored = [SignalKind::interrupt(), SignalKind::hangup(), SignalKind::quit()].map(unix::signal);
    let mut terminate = unix::signal(SignalKind::terminate())?;
    let exits = unix::signal(SignalKind::child())?;
    // Until now, the parent's death would have killed this process outright.
    become_subreaper()?;
    let mut command = Command::new(path);
    die_with_parent(command.args(arguments));
    let mut reaper = Reaper { program: Pid::from_child(&command.spawn()?), status: None, exits };
    let grace = loop {
        if !reaper.reap() || reaper.status.is_some() {
            break LEFTOVER_GRACE;
        }
        tokio::select! {
            _ = terminate.recv() => break GRACE,
            _ = reaper.exits.recv() => {}
        }
    };
    // A suspended process handles SIGTERM only after SIGCONT.
    reaper.signal_and_wait(&[Signal::TERM, Signal::CONT], grace).await?;
    // A process can fork between the scan and the signal, so repeat until none is left.
    for _ in 0..KILL_ROUNDS_MAX {
        if reaper.signal_and_wait(&[Signal::KILL], KILL_ROUND).await? {
            break;
        }
    }
    Ok(reaper.status)
}

impl Reaper {
    /// Collects the children that have exited, without blocking. Returns whether any child remains.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) => self.status = self.status.or((pid == self.program).then_some(status)),
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }

    /// Sends `signals` to all descendants. Returns whether they have all exited within `limit`.
    async fn signal_and_wait(&mut self, signals: &[Signal], limit: Duration) -> io::Result<bool> {
        if !self.reap() {
            return Ok(true);
        }
        for pid in descendants()?.into_iter().filter_map(|pid| Pid::from_raw(pid.try_into().ok()?)) {
            for signal in signals {
                // This fails if the process has just exited or belongs to another user.
                let _ = kill_process(pid, *signal);
            }
        }
        let all_exited = async {
            while self.reap() {
                self.exits.recv().await;
            }
        };
        Ok(timeout(limit, all_exited).await.is_ok())
    }
}
