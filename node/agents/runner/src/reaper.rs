//! Subreaper: a helper process that runs one attached program and terminates all its descendants.
//!
//! A process group does not contain a daemon that calls `setsid`. On Linux, the orphans of a
//! process go to its nearest subreaper (`PR_SET_CHILD_SUBREAPER`), so every descendant of the
//! program stays a descendant of this process. There is one reaper per run, which keeps concurrent
//! calls apart and cleans up even if `agent attach` is killed.
//!
//! The reaper starts to clean up when the program exits, when it receives SIGTERM, or when its
//! parent dies. It sends SIGTERM to all descendants and SIGKILL after a grace period. It then exits
//! in the same way as the program did.
//!
//! The reaper of a gated run forks at once, and lets its child execute the program when the
//! [`Gate`] opens.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{self, Command};
use std::time::Duration;

use mesh30k_platform::control::become_subreaper;
use mesh30k_platform::launch::{COMMAND_PREFIX, Launcher, QUIET_TIME};
use mesh30k_platform::process::descendants;
use mesh30k_runtime::supervise::die_with_parent;
use mesh30k_terminal::note;
use rustix::process::{
    Pid, Resource, Rlimit, Signal, WaitOptions, WaitStatus, kill_process, setrlimit, wait,
};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{sleep, timeout};

use super::gate::Gate;

/// Time between SIGTERM and SIGKILL for a program that is stopped.
pub(super) const GRACE: Duration = Duration::from_secs(5);
/// Time between SIGTERM and SIGKILL for the processes that a finished program left. The result
/// waits for them.
const LEFTOVER_GRACE: Duration = Duration::from_secs(1);
/// Maximum number of SIGKILL rounds. A process of another user, as started by `sudo`, survives all
/// of them.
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
/// A failure of the reaper itself ends it with SIGKILL, so that it is never mistaken for the
/// program's exit code.
pub fn run(path: &str, arguments: &[String], gated_input: Option<&Path>) -> ! {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let status = runtime
        .and_then(|runtime| runtime.block_on(supervise(path, arguments, gated_input)))
        .unwrap_or_else(|error| {
            note(format_args!("cannot start {path}: {error}"));
            None
        });

    if let Some(code) = status.and_then(WaitStatus::exit_status) {
        process::exit(code);
    }

    // This process handles or ignores some signals. `exec` restores their default actions without
    // unsafe code.
    let signal = status
        .and_then(WaitStatus::terminating_signal)
        .unwrap_or(SIGKILL);
    let _ = setrlimit(
        Resource::Core,
        Rlimit {
            current: Some(0),
            maximum: Some(0),
        },
    );
    let _ = Command::new("/bin/sh")
        .arg("-c")
        .arg(format!("kill -{signal} $$; kill -{SIGKILL} $$"))
        .exec();
    process::abort()
}

async fn supervise(
    path: &str,
    arguments: &[String],
    gated_input: Option<&Path>,
) -> io::Result<Option<WaitStatus>> {
    // The program shares this process group, and may signal all of it.
    let _ignored = [
        SignalKind::interrupt(),
        SignalKind::hangup(),
        SignalKind::quit(),
    ]
    .map(unix::signal);
    let exits = unix::signal(SignalKind::child())?;
    become_subreaper()?;

    // Until SIGTERM has a handler, it kills this process, and with it a child that waits for T.
    let launched = gated_input
        .map(|input| launch(path, arguments, input))
        .transpose()?;
    let mut terminate = unix::signal(SignalKind::terminate())?;
    let program = if let Some(program) = launched {
        sleep(QUIET_TIME).await;
        program
    } else {
        let mut command = Command::new(path);
        die_with_parent(command.args(arguments));
        Pid::from_child(&command.spawn()?)
    };

    let mut reaper = Reaper {
        program,
        status: None,
        exits,
    };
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
    reaper
        .signal_and_wait(&[Signal::TERM, Signal::CONT], grace)
        .await?;

    // A process can fork between the scan and the signal, so repeat until none is left.
    for _ in 0..KILL_ROUNDS_MAX {
        if reaper.signal_and_wait(&[Signal::KILL], KILL_ROUND).await? {
            break;
        }
    }
    Ok(reaper.status)
}

/// Forks, and blocks until the child has executed the program at T or never will.
fn launch(path: &str, arguments: &[String], input: &Path) -> io::Result<Pid> {
    let gate = Gate::from_stdin()?;
    let [shell, prefix @ ..] = COMMAND_PREFIX;
    let mut command = Command::new(shell);
    die_with_parent(
        command
            .args(prefix)
            .arg(path)
            .args(arguments)
            .stdin(File::open(input)?),
    );
    let launcher = Launcher::attach(&mut command)?;
    let child = Pid::from_child(&command.spawn()?);
    drop(command);
    if gate.launch(launcher).is_err() {
        // A suspended child would start the program when it continues.
        let _ = kill_process(child, Signal::KILL);
    }
    Ok(child)
}

impl Reaper {
    /// Collects the children that have exited, without blocking. Returns whether any child remains.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if pid == self.program && self.status.is_none() => {
                    self.status = Some(status)
                }
                Ok(Some(_)) => {}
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
        for pid in descendants()?
            .into_iter()
            .filter_map(|pid| Pid::from_raw(pid.try_into().ok()?))
        {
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
