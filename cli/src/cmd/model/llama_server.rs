//! Runs llama.cpp's server as a child process.

use std::collections::VecDeque;
use std::io::{self, BufRead as _, BufReader, Read};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use mesh30k_runtime::supervise::die_with_parent;
use rustix::process::{Signal, getpid, kill_process};

use crate::exit::UsageError;
use crate::fetch::fetch;

const PROGRAM: &str = "llama-server";
/// The options that this command sets.
const RESERVED: [&str; 7] = ["--host", "--port", "--model", "-m", "--alias", "-a", "--api-key"];
const LOG_LINES_MAX: usize = 12;
const LOG_LINE_BYTES_MAX: u64 = 1_024;
const HEALTH_INTERVAL: Duration = Duration::from_millis(100);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);
const HEALTH_BYTES_MAX: u64 = 4_096;

/// A server on a loopback port. It is killed when this value is dropped, and when this process dies.
pub(super) struct LlamaServer {
    pub(super) url: String,
    child: Child,
    /// Ends when the server does, and returns the last lines of its log.
    log: Option<JoinHandle<String>>,
    /// While this is set, the server's exit sends SIGTERM to this process, which then detaches its agent.
    is_serving: Arc<AtomicBool>,
}

impl LlamaServer {
    /// Finds the program, and checks the user's `arguments` for it.
    pub(super) fn find(arguments: &[String]) -> Result<PathBuf> {
        if let Some(option) = arguments.iter().find(|it| RESERVED.contains(&it.replace('_', "-").as_str())) {
            bail!(UsageError(format!(
                "`model serve` sets {option}; remove it, or start {PROGRAM} yourself and use `mesh30k agent attach`"
            )));
        }
        let folders = std::env::var_os("PATH").unwrap_or_default();
        let found = std::env::split_paths(&folders).map(|folder| folder.join(PROGRAM)).find(|path| path.is_file());
        let advice = "install llama.cpp, for example with `brew install llama.cpp` or `conda install llama.cpp`";
        found.ok_or_else(|| UsageError(format!("{PROGRAM} is not in PATH; {advice}")).into())
    }

    /// Starts the server, and waits until it has loaded the model. Call this on the main thread.
    pub(super) fn start(program: &Path, model: &Path, name: &str, key: &str, arguments: &[String]) -> Result<Self> {
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let (output, input) = io::pipe()?;
        let mut command = Command::new(program);
        command.args(arguments).arg("--model").arg(model).args(["--alias", name, "--host", "127.0.0.1"]);
        // Other users can read the arguments of a process, but not its environment.
        command.args(["--port", &address.port().to_string()]).env("LLAMA_API_KEY", key);
        // In its own process group, the server does not receive Ctrl-C before the agent is detached.
        die_with_parent(command.process_group(0).stdin(Stdio::null()).stdout(input.try_clone()?).stderr(input));
        let child = command.spawn().with_context(|| format!("cannot start {}", program.display()))?;
        drop(command);
        let is_serving = Arc::new(AtomicBool::new(false));
        let must_signal = Arc::clone(&is_serving);
        let log = thread::spawn(move || {
            let log = last_lines(output);
            if must_signal.swap(false, Ordering::SeqCst) {
                let _ = kill_process(getpid(), Signal::TERM);
            }
            log
        });
        let mut server = Self { url: format!("http://{address}"), child, log: Some(log), is_serving };
        while fetch(&format!("{}/health", server.url), HEALTH_BYTES_MAX, HEALTH_TIMEOUT).is_err() {
            if server.child.try_wait()?.is_some() {
                return Err(server.failure());
            }
            thread::sleep(HEALTH_INTERVAL);
        }
        server.is_serving.store(true, Ordering::SeqCst);
        Ok(server)
    }

    /// Stops the server.
    ///
    /// # Errors
    /// Fails with the end of its log if it had already exited.
    pub(super) fn stop(mut self) -> Result<()> {
        if self.is_serving.swap(false, Ordering::SeqCst) { Ok(()) } else { Err(self.failure()) }
    }

    fn failure(&mut self) -> anyhow::Error {
        let status = self.child.wait().map_or_else(|error| error.to_string(), |status| status.to_string());
        let log = self.log.take().and_then(|log| log.join().ok()).unwrap_or_default();
        log.lines().for_each(|line| crate::output::note(format_args!("  | {line}")));
        anyhow!("{PROGRAM} ended ({status}); see its log above, and if memory is short, add `-- --ctx-size 4096`")
    }
}

impl Drop for LlamaServer {
    fn drop(&mut self) {
        self.is_serving.store(false, Ordering::SeqCst);
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Reads `output` to its end, and returns its last lines.
fn last_lines(output: impl Read) -> String {
    let mut output = BufReader::new(output);
    let mut lines = VecDeque::new();
    loop {
        let mut line = Vec::new();
        if !matches!(output.by_ref().take(LOG_LINE_BYTES_MAX).read_until(b'\n', &mut line), Ok(1..)) {
            return lines.into_iter().collect();
        }
        lines.push_back(String::from_utf8_lossy(&line).into_owned());
        if lines.len() > LOG_LINES_MAX {
            lines.pop_front();
        }
    }
}
