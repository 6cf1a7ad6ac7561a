//! A third-party server that the benchmark compares against. It runs as a child process and is killed on drop.

use std::io::ErrorKind;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use rustix::process::{Pid, Signal, kill_process};

/// Maximum number of polls while waiting for the server to listen.
const START_TRIES: u32 = 200;
const START_PAUSE: Duration = Duration::from_millis(25);

/// A running server.
pub(super) struct BaselineServer {
    child: Child,
}

impl BaselineServer {
    /// Runs `command` and waits until `is_up` returns true. Returns `None` if the program is not installed.
    ///
    /// # Errors
    /// Fails if the program is installed but does not start.
    pub(super) fn start(command: &mut Command, is_up: impl Fn() -> bool) -> Result<Option<Self>> {
        let name = command.get_program().to_string_lossy().into_owned();
        let spawned = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let mut rival = match spawned {
            Ok(child) => Self { child },
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("cannot start {name}")),
        };
        for _ in 0..START_TRIES {
            if is_up() {
                return Ok(Some(rival));
            }
            if let Some(status) = rival.child.try_wait()? {
                bail!("{name} exited during startup: {status}");
            }
            thread::sleep(START_PAUSE);
        }
        bail!("{name} is not listening after {:?}", START_PAUSE * START_TRIES)
    }

    /// Sends `signal` and waits for the process to exit, up to the startup timeout. If it is still running, it is
    /// killed on drop.
    pub(super) fn terminate(&mut self, signal: Signal) {
        let Some(pid) = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw) else { return };
        // This fails only if the process has already exited.
        let _ = kill_process(pid, signal);
        for _ in 0..START_TRIES {
            if self.child.try_wait().is_ok_and(|ended| ended.is_some()) {
                return;
            }
            thread::sleep(START_PAUSE);
        }
    }

    /// Returns the process id.
    #[must_use]
    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for BaselineServer {
    fn drop(&mut self) {
        // These calls fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
