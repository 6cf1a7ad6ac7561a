//! The child processes of llama.cpp.

use std::io::{self, BufRead as _, BufReader, PipeReader, Read as _};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::supervise::{critical_thread, spawn_blocking};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group};

use super::log::ModelLog;

const LOG_LINE_BYTES_MAX: u64 = 1_024;
/// Time and output limits for a short helper run, such as the estimator.
const QUERY_TIMEOUT_MS: u64 = 30_000;
const QUERY_BYTES_MAX: u64 = 4_096;
/// The wait for the rest of a dead server's output. An unconfined server may have left a process
/// that keeps the pipe.
const LAST_OUTPUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A server whose output goes to a model's log. It is killed when this value is dropped, and when
/// the node exits.
pub(super) struct Process {
    id: u32,
    /// `None` once the process has been killed.
    child: Option<Child>,
    /// Dropping it kills every process of a confined server.
    command: Option<Command>,
    /// Disconnects when all output is in the log.
    output: Mutex<Receiver<()>>,
    /// Dropping it ends the thread that has started the server.
    _parent: SyncSender<()>,
}

impl Process {
    /// Starts `command`. Blocks.
    pub(super) fn spawn(mut command: Command, log: ModelLog) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        command.stdout(writer.try_clone()?).stderr(writer);
        let (sender, started) = sync_channel(1);
        let (copying, output) = sync_channel(0);
        let (parent, released) = sync_channel(0);

        // The kernel kills the server when the thread that spawned it ends. So a dedicated thread
        // spawns it, and stays alive even if the server closes its output.
        critical_thread("model-server", move |_| {
            let child = command.spawn();
            // The output ends only when no process has the pipe open.
            command.stdout(Stdio::null()).stderr(Stdio::null());
            drop(sender.send(child.map(|child| (child, command))));
            copy_lines(reader, &log);
            drop(copying);
            let _ = released.recv();
        })?;

        let (child, command) = started.recv().map_err(io::Error::other)??;
        Ok(Self {
            id: child.id(),
            child: Some(child),
            command: Some(command),
            output: output.into(),
            _parent: parent,
        })
    }

    pub(super) const fn id(&self) -> u32 {
        self.id
    }

    /// Returns how the process has ended, or `None` while it runs.
    pub(super) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().ok().flatten()
    }

    /// Kills the server, and returns once its memory is free and its output is in the log. Blocks.
    pub(super) fn stop(&mut self) {
        if let Some(mut child) = self.kill() {
            drop(child.wait());
        }
        let _ = self.output.get_mut().recv_timeout(LAST_OUTPUT);
    }

    /// Kills the server, and returns the child for the caller to reap.
    fn kill(&mut self) -> Option<Child> {
        let is_running = self.exit_status().is_none();
        let mut child = self.child.take()?;
        // Kill the whole group, because the program may be a wrapper script. Skip that if the
        // process was reaped, because its id may have been reused.
        if is_running {
            let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
        }
        drop(child.kill());
        self.command = None;
        Some(child)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let Some(mut child) = self.kill() else { return };
        // A large process takes a while to exit, which must not block an async task.
        if tokio::runtime::Handle::try_current().is_ok() {
            spawn_blocking("model-exit", move || drop(child.wait()));
        } else {
            drop(child.wait());
        }
    }
}

fn copy_lines(output: PipeReader, log: &ModelLog) {
    let mut output = BufReader::new(output);
    let mut line = Vec::new();
    while let Ok(1..) = output
        .by_ref()
        .take(LOG_LINE_BYTES_MAX)
        .read_until(b'\n', &mut line)
    {
        log.add_output(&String::from_utf8_lossy(&line));
        line.clear();
    }
}

/// Runs a program that prints a short answer. Returns `None` if it is missing, fails or hangs.
/// Blocks.
pub(super) fn output_of(mut command: Command) -> Option<String> {
    let mut child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .ok()?;

    let begun = monotonic();
    // The standard library cannot wait for a process with a timeout.
    while matches!(child.try_wait(), Ok(None)) && monotonic().since_ms(begun) < QUERY_TIMEOUT_MS {
        thread::sleep(POLL_INTERVAL);
    }
    drop(child.kill());
    // This kills what a confined program has left running.
    drop(command);

    child.wait().ok().filter(ExitStatus::success)?;
    let mut text = String::new();
    child
        .stdout
        .take()?
        .take(QUERY_BYTES_MAX)
        .read_to_string(&mut text)
        .ok()?;
    Some(text)
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::CommandExt as _;

    use mesh30k_runtime::supervise::die_with_parent;

    use super::*;

    #[test]
    fn server_behind_a_wrapper_script_is_stopped() {
        let log = ModelLog::default();
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", "(sleep 20; echo survived) & echo started; wait"])
            .process_group(0);
        let mut process = Process::spawn(command, log.clone()).unwrap();
        while log.rows().is_empty() {
            thread::sleep(POLL_INTERVAL);
        }
        drop(process.kill().unwrap().wait());
        process.output.get_mut().recv().unwrap_err();
        assert_eq!(log.keep_last_output(), ["started"]);
    }

    #[test]
    fn server_that_closes_its_output_keeps_running() {
        let mut command = Command::new("/bin/sh");
        die_with_parent(command.args(["-c", "exec >/dev/null 2>&1; sleep 0.3"]));
        let mut process = Process::spawn(command, ModelLog::default()).unwrap();
        assert!(process.child.take().unwrap().wait().unwrap().success());
    }
}
