//! A third-party server that the benchmark compares against. It runs as a child process and is
//! killed on drop.

use std::io::ErrorKind;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};

/// Maximum number of polls while waiting for the server to listen.
const START_TRIES: u32 = 200;
const START_PAUSE: Duration = Duration::from_millis(25);

/// A running server.
pub(super) struct BaselineServer {
    child: Child,
}

impl BaselineServer {
    /// Runs `command` and waits until `is_up` returns true. Returns `None` if the program is not
    /// installed.
    ///
    /// # Errors
    /// Fails if the program is installed but does not start.
    pub(super) fn start(command: &mut Command, is_up: impl Fn() -> bool) -> Result<Option<Self>> {
        let name = command.get_program().to_string_lossy().into_owned();
        let spawned = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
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

        bail!(
            "{name} is not listening after {:?}",
            START_PAUSE * START_TRIES
        )
    }

    /// Returns the process id.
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
