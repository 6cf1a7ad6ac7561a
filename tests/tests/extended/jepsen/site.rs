//! One simulated machine: a network namespace, a small disk, a home directory and a node process.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use mesh30k_client::ApiClient;
use mesh30k_tests::cli::{Background, Shell, unwrapped};
use mesh30k_tests::clock::FakeClock;
use mesh30k_tests::internet::Machine;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, pause};
use parking_lot::Mutex;
use rustix::process::Signal;

use crate::chaos::full_disk::{READ_ONLY_MIB, RESUME_MIB, SmallDisk};

const API: &str = "http://127.0.0.1:7400";
const API_TIMEOUT: Duration = Duration::from_secs(10);
const START_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Limits a wait. A timeout is an ordinary outcome under faults, so it does not panic.
#[derive(Clone, Copy)]
pub(super) struct Deadline<'a> {
    began: Stopwatch,
    timeout: Duration,
    is_cancelled: Option<&'a AtomicBool>,
}

impl<'a> Deadline<'a> {
    pub(super) fn after(timeout: Duration) -> Self {
        Self {
            began: Stopwatch::start(),
            timeout,
            is_cancelled: None,
        }
    }

    pub(super) const fn or_when(self, is_cancelled: &'a AtomicBool) -> Self {
        Self {
            is_cancelled: Some(is_cancelled),
            ..self
        }
    }

    pub(super) fn has_passed(self) -> bool {
        self.began.elapsed() >= self.timeout
            || self
                .is_cancelled
                .is_some_and(|flag| flag.load(Ordering::Relaxed))
    }

    pub(super) fn wait(self) {
        while !self.has_passed() {
            pause(POLL_INTERVAL);
        }
    }

    /// Repeats `attempt` until it succeeds, and at least once. Returns its last error.
    pub(super) fn retry<T>(self, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        loop {
            let is_last = self.has_passed();
            let outcome = attempt();
            if outcome.is_ok() || is_last {
                return outcome;
            }
            pause(POLL_INTERVAL);
        }
    }
}

pub(super) struct Site {
    pub(super) number: usize,
    pub(super) shell: Shell,
    pub(super) disk: SmallDisk,
    pub(super) machine: Machine,
    clock: Option<FakeClock>,
    node: Mutex<Option<Background>>,
    /// The exit status and the last output of each node process that exited by itself.
    crashes: Mutex<Vec<String>>,
    starts: AtomicUsize,
    commands: AtomicUsize,
}

impl Site {
    pub(super) fn new(root: &Path, number: usize, machine: Machine, fakes_clock: bool) -> Self {
        let home = root.join(format!("node-{number}"));
        for name in ["disk", "files", "commands"] {
            fs::create_dir_all(home.join(name)).unwrap();
        }
        let shell = Shell::new(&home)
            .with("MESH30K_RESOURCES_BACK_OFF_WHEN_BUSY", "false")
            .with(
                "MESH30K_NODE_DISK_READ_ONLY_MIB",
                &READ_ONLY_MIB.to_string(),
            )
            .with("MESH30K_NODE_DISK_RESUME_MIB", &RESUME_MIB.to_string());
        Self {
            number,
            shell,
            disk: SmallDisk::over(&home.join("disk")),
            machine,
            clock: fakes_clock.then(|| FakeClock::new(home.join("clock"))),
            node: Mutex::default(),
            crashes: Mutex::default(),
            starts: AtomicUsize::new(1),
            commands: AtomicUsize::new(1),
        }
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.shell.home().join("disk/node")
    }

    /// Returns a path in the working directory of commands.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.shell.home().join("files").join(name)
    }

    /// Moves this thread to the machine. The client is valid until the thread uses another site.
    pub(super) fn api(&self) -> ApiClient {
        self.machine.enter();
        ApiClient::with_timeout(API, API_TIMEOUT)
    }

    /// Runs the binary with `arguments`, in shell syntax, and returns its trimmed stdout. Kills it
    /// at the deadline.
    pub(super) fn run(&self, arguments: &str, deadline: Deadline<'_>) -> Result<String> {
        self.machine.enter();
        let name = format!("commands/{}", self.commands.fetch_add(1, Ordering::Relaxed));
        let mut command = self
            .shell
            .paste(&name, &format!("cd files\nexec mesh30k {arguments}"));
        deadline.retry(|| {
            ensure!(
                command.has_ended(),
                "timeout: {}",
                unwrapped(&command.said())
            );
            Ok(())
        })?;
        let output = command.ended();
        ensure!(
            output.code == Some(0),
            "exit code {:?}: {}",
            output.code,
            unwrapped(&output.stderr)
        );
        Ok(output.stdout.trim().to_owned())
    }

    /// Runs a command of the set-up, which must succeed.
    pub(super) fn run_ok(&self, arguments: &str) -> String {
        self.run(arguments, Deadline::after(OUTCOME_TIMEOUT))
            .expect(arguments)
    }

    /// Starts the node with an `init` or `join` command. Each start has its own log.
    pub(super) fn start(&self, arguments: &str) {
        self.machine.enter();
        let name = format!("log-{:02}", self.starts.fetch_add(1, Ordering::Relaxed));
        let variables = self
            .clock
            .as_ref()
            .map_or_else(String::new, FakeClock::variables);
        let dir = self.data_dir();
        let script = format!(
            "exec env MESH30K_LOG_LEVEL=info {variables} mesh30k {arguments} --dir '{}' 2>&1",
            dir.display()
        );
        *self.node.lock() = Some(self.shell.paste(&name, &script));
    }

    pub(super) fn restart(&self) {
        self.start("join");
    }

    /// Waits until the node answers or has exited. The checker reports a node that does neither.
    pub(super) fn wait_started(&self) {
        let _ = Deadline::after(START_TIMEOUT).retry(|| {
            ensure!(
                self.pid().is_none() || self.api().status().is_ok(),
                "the node is starting"
            );
            Ok(())
        });
    }

    pub(super) fn wait_ready(&self, deadline: Deadline<'_>) -> Result<()> {
        deadline.retry(|| {
            let log = self.log();
            ensure!(
                log.contains("Ctrl-C stops the node"),
                "node {} is not ready: {}",
                self.number,
                last_lines(&log)
            );
            Ok(())
        })
    }

    /// Returns the output of the node since its latest start.
    pub(super) fn log(&self) -> String {
        self.node
            .lock()
            .as_ref()
            .map_or_else(String::new, Background::said)
    }

    /// Returns the node's process id, if it is running.
    pub(super) fn pid(&self) -> Option<u32> {
        self.node
            .lock()
            .as_mut()
            .and_then(|node| (!node.has_ended()).then(|| node.pid()))
    }

    pub(super) fn set_clock(&self, offset_s: i64) {
        self.clock
            .as_ref()
            .expect("a site with a fake clock")
            .set(offset_s);
    }

    pub(super) fn signal(&self, signal: Signal) {
        if self.pid().is_some()
            && let Some(node) = self.node.lock().as_ref()
        {
            node.signal(signal);
        }
    }

    /// Kills a node that should be running. Records a crash if it is not.
    pub(super) fn kill(&self) {
        self.crashes.lock().extend(self.crash());
        self.stop();
    }

    /// Kills a node that may have had a reason to exit.
    pub(super) fn stop(&self) {
        let pid = self.pid();
        *self.node.lock() = None;
        if let Some(pid) = pid {
            FakeClock::clean_up_after(pid);
        }
    }

    pub(super) fn crashes(&self) -> Vec<String> {
        self.crashes
            .lock()
            .iter()
            .cloned()
            .chain(self.crash())
            .collect()
    }

    fn crash(&self) -> Option<String> {
        let exit = self
            .node
            .lock()
            .as_mut()
            .map_or_else(|| Some("no process".to_owned()), describe_exit)?;
        Some(format!("node {} exited by itself: {exit}", self.number))
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.stop();
        // The tmpfs disappears, but a failed run should keep the node's files. There are none if it
        // never started.
        let _ = Command::new("cp")
            .arg("-a")
            .arg(self.data_dir())
            .arg(self.shell.home().join("final-data"))
            .output();
    }
}

/// Returns `None` while the node is running. A node that a signal kills logs nothing, so only the
/// status has the cause.
fn describe_exit(node: &mut Background) -> Option<String> {
    let status = node.exit_status()?;
    Some(format!(
        "{status}; its log ends with: {}",
        last_lines(&node.said())
    ))
}

fn last_lines(log: &str) -> &str {
    let log = log.trim();
    log.rmatch_indices('\n')
        .nth(4)
        .map_or(log, |(at, _)| &log[at..])
}

#[test]
fn crash_report_names_the_signal() {
    use anyhow::Context as _;

    let home = tempfile::tempdir().unwrap();
    let mut node = Shell::new(home.path()).paste("log", "echo ready; kill -KILL $$");
    let report = Deadline::after(OUTCOME_TIMEOUT)
        .retry(|| describe_exit(&mut node).context("the node is running"));
    assert_eq!(
        report.unwrap(),
        "signal: 9 (SIGKILL); its log ends with: ready"
    );
}
