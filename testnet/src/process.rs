//! Node child processes of a local testnet. They never outlive their parent.

use std::fs::{File, OpenOptions};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;

use mesh30k_runtime::supervise::die_with_parent;
use rustix::process::{Pid, Signal, kill_process};

/// Time allowed for a graceful shutdown before the node is killed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// Polling interval while waiting for a process to exit.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Environment variables that reduce a node's resource use when many nodes share a machine. The
/// glibc allocator uses one arena and returns memory early. One worker thread per node is enough
/// when there are more nodes than cores.
const LEAN: [(&str, &str); 5] = [
    ("MALLOC_ARENA_MAX", "1"),
    ("MALLOC_MMAP_THRESHOLD_", "65536"),
    ("MALLOC_TRIM_THRESHOLD_", "65536"),
    ("MALLOC_TOP_PAD_", "65536"),
    ("TOKIO_WORKER_THREADS", "1"),
];

/// The resource profile of a node process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ResourceProfile {
    /// Minimal memory and threads, for many nodes on one machine.
    #[default]
    Lean,
    /// Normal resource use, for a node that runs on its own machine.
    Dedicated,
}

impl ResourceProfile {
    fn variables(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Lean => &LEAN,
            Self::Dedicated => &[],
        }
    }

    /// Returns the extra arguments for `node run`.
    pub fn settings(self) -> &'static [&'static str] {
        match self {
            Self::Lean => &[],
            Self::Dedicated => &[
                "--set",
                "ledger.memtable_mib=64",
                "--set",
                "ledger.block_cache_mib=64",
            ],
        }
    }
}

/// An error while starting a child process.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// A system call failed.
    #[error("{name}: {action} failed")]
    Io {
        name: String,
        action: &'static str,
        #[source]
        source: std::io::Error,
    },
}

/// A running node process.
#[derive(Debug)]
pub struct NodeProcess {
    name: String,
    log: PathBuf,
    child: Child,
}

impl NodeProcess {
    /// Starts `program` with `arguments` and appends its output to `log`.
    ///
    /// The child gets a parent-death signal, so it exits even if this process is killed.
    pub fn start(
        name: &str,
        program: &Path,
        arguments: &[String],
        log: &Path,
    ) -> Result<Self, ProcessError> {
        Self::start_in(ResourceProfile::Lean, name, program, arguments, log)
    }

    /// Like [`Self::start`], with the given resource profile.
    ///
    /// # Errors
    /// Same as [`Self::start`].
    pub fn start_in(
        environment: ResourceProfile,
        name: &str,
        program: &Path,
        arguments: &[String],
        log: &Path,
    ) -> Result<Self, ProcessError> {
        let open = || -> std::io::Result<[File; 2]> {
            let output = OpenOptions::new().create(true).append(true).open(log)?;
            Ok([output.try_clone()?, output])
        };
        let output = open().map_err(|source| ProcessError::Io {
            name: name.to_owned(),
            action: "opening the log file",
            source,
        })?;
        Self::start_writing(
            environment,
            name,
            program,
            arguments,
            log,
            output.map(Stdio::from),
        )
    }

    /// Like [`Self::start_in`], but the caller supplies stdout and stderr. `log` is stored but not
    /// opened.
    pub fn start_writing(
        environment: ResourceProfile,
        name: &str,
        program: &Path,
        arguments: &[String],
        log: &Path,
        [output, errors]: [Stdio; 2],
    ) -> Result<Self, ProcessError> {
        let mut command = Command::new(program);
        command
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(output)
            .stderr(errors);
        for (variable, value) in environment.variables() {
            command.env(variable, value);
        }

        // Use a separate process group, so that Ctrl-C reaches only the supervisor, which then
        // stops the nodes cleanly.
        command.process_group(0);
        die_with_parent(&mut command);

        let child = command.spawn().map_err(|source| ProcessError::Io {
            name: name.to_owned(),
            action: "starting the process",
            source,
        })?;
        Ok(Self {
            name: name.to_owned(),
            log: log.to_owned(),
            child,
        })
    }

    /// Returns the name used in messages.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the path of the log file.
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the exit status, or `None` if the process is still running.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Kills the process with SIGKILL and waits for it to exit. Used for fault injection.
    pub fn kill(&mut self) {
        // These calls fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Sends a signal to the process.
    pub fn signal(&self, signal: Signal) {
        if let Some(pid) = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw) {
            // This fails only if the process has already exited.
            let _ = kill_process(pid, signal);
        }
    }

    /// Sends SIGTERM, and SIGKILL after a timeout. Returns true if the process shut down cleanly.
    pub fn stop(&mut self) -> bool {
        self.signal(Signal::TERM);
        let mut waited = Duration::ZERO;
        while waited < SHUTDOWN_TIMEOUT {
            if let Some(status) = self.ended() {
                return status.success() || status.signal() == Some(Signal::TERM.as_raw());
            }
            thread::sleep(EXIT_POLL_INTERVAL);
            waited += EXIT_POLL_INTERVAL;
        }
        self.kill();
        false
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        if self.ended().is_none() {
            self.kill();
        }
    }
}
