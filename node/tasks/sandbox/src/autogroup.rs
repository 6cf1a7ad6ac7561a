//! Gives the worker of a foreign job the lowest priority on the whole machine.
//!
//! With Linux's autogroups, niceness and `SCHED_IDLE` count only within one session, and all
//! sessions get equal shares of the CPU (`man 7 sched`). Such a worker therefore starts a session
//! of its own and sets that session's niceness to 19.
//!
//! The kernel allows unprivileged processes only ten such changes per second on the whole machine,
//! and a confined worker cannot try again. So the sandbox repeats the change from outside until it
//! succeeds.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::time::Duration;

use rustix::process::{setpgid, setsid};

/// This file reads like `/autogroup-14 nice 0`.
const OWN_AUTOGROUP: &str = "/proc/self/autogroup";
const LOWEST: &[u8] = b"19";
/// [`Autogroup::wait_until_lowered`] tries this often, at this interval.
const ATTEMPTS_MAX: u32 = 500;
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The autogroup of a worker, as the sandbox sees it.
pub(crate) struct Autogroup {
    path: String,
    file: File,
}

impl Autogroup {
    /// Opens a worker's autogroup. This works only until the worker confines itself, and only on
    /// Linux.
    pub(crate) fn open(pid: u32) -> Option<Self> {
        let path = format!("/proc/{pid}/autogroup");
        let file = File::options().write(true).open(&path).ok()?;
        Some(Self { path, file })
    }

    /// Tries to lower the priority. Returns `true` if that has succeeded or never will, and `false`
    /// if it is worth trying again.
    pub(crate) fn lower(&self) -> bool {
        let (Ok(worker), Ok(node)) = (
            fs::read_to_string(&self.path),
            fs::read_to_string(OWN_AUTOGROUP),
        ) else {
            return true;
        };
        // Until the worker has its own session, a write would change the node's session.
        worker.split(' ').next() != node.split(' ').next()
            && (worker.trim_end().ends_with("nice 19")
                || !(&self.file)
                    .write_all(LOWEST)
                    .is_err_and(|error| error.kind() == ErrorKind::WouldBlock))
    }

    /// Waits until the priority is lowered, but only for a few seconds.
    pub(crate) async fn wait_until_lowered(&self) {
        for _ in 0..ATTEMPTS_MAX {
            if self.lower() {
                return;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Moves the calling worker into its own session with the lowest priority, or else into its own
/// process group.
///
/// The worker of one of the node's own jobs already leads a process group. `setsid` then fails, so
/// it stays in the node's session.
pub(crate) fn enter() {
    match File::options().write(true).open(OWN_AUTOGROUP) {
        Ok(mut file) if setsid().is_ok() => drop(file.write_all(LOWEST)),
        _ => _ = setpgid(None, None),
    }
}
