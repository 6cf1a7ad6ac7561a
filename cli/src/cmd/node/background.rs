//! Runs a node as a background process, and stops a node wherever it runs.
//!
//! A background node needs no service manager, and outlives its terminal. Nothing restarts it after
//! a crash or a reboot; `node service` does that.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, thread};

use anyhow::{Context as _, Result, bail, ensure};
use mesh30k_home::config::Origin;
use mesh30k_home::config::datadir::{LOG_FILE, PREVIOUS_LOG_FILE};
use mesh30k_platform::files::if_present;
use mesh30k_runtime::clock::monotonic;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::layers;
use crate::claim;
use crate::node_dir::NodeDir;
use crate::render::Output;

/// Time for a node to stop, or for a node that has started to answer.
pub(crate) const WAIT_MS: u64 = 60_000;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A node that this process has started. It keeps running when this value is dropped.
pub(crate) struct BackgroundNode {
    process: Child,
    log: PathBuf,
}

impl BackgroundNode {
    /// Starts the existing node in `folder`. Each of `settings` is a `KEY=VALUE` that overrides its
    /// configuration file and the environment.
    pub(crate) fn start(folder: &NodeDir, mut settings: Vec<String>) -> Result<Self> {
        // Nothing rotates the log, so by default it gets only warnings.
        let config = folder.config_file();
        if layers(Some(config.as_path()), &settings)?.origin("log.level") == Origin::Default {
            settings.push("log.level=warn".to_owned());
        }

        let log = folder.path().join(LOG_FILE);
        if_present(fs::rename(&log, folder.path().join(PREVIOUS_LOG_FILE)))
            .with_context(|| format!("cannot rename {}", log.display()))?;
        let output =
            File::create(&log).with_context(|| format!("cannot create {}", log.display()))?;

        // Use `node run`, because `join` would find the reserved ports busy and choose others.
        let mut command = Command::new(env::current_exe()?);
        command.args(["node", "run", "--config"]).arg(config);
        for setting in &settings {
            command.arg("--set").arg(setting);
        }

        // In its own process group, the node gets neither the terminal's Ctrl-C nor its SIGHUP.
        let process = command
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()
            .context("cannot start the node")?;
        Ok(Self { process, log })
    }

    /// Returns a phrase such as "runs in the background as pid 7, and logs to FILE".
    pub(crate) fn summary(&self) -> String {
        format!(
            "runs in the background as pid {}, and logs to {}",
            self.process.id(),
            self.log.display()
        )
    }

    /// Fails with the end of the log if the node has exited.
    pub(crate) fn check_running(&mut self) -> Result<()> {
        let Some(status) = self.process.try_wait()? else {
            return Ok(());
        };

        let log = self.log.display();
        let bytes = fs::read(&self.log).with_context(|| format!("cannot read {log}"))?;
        let text = String::from_utf8_lossy(&bytes);
        let last_line = text.lines().next_back().unwrap_or("(nothing)");
        bail!("the node has stopped ({status}); {log} ends with: {last_line}")
    }
}

/// Runs `mesh30k node stop`.
pub(super) fn stop(folder: &NodeDir) -> Result<Output> {
    // The pid in another machine's lock file would name an unrelated process here.
    claim::check(folder)?;
    let holder = folder.holder();
    if let Some(pid) = holder {
        terminate(folder, pid)?;
    }

    let outcome = match holder {
        Some(_) => "has stopped",
        None => "was not running",
    };
    let dir = folder.path().display();
    let mut out = Output::new(&json!({ "stopped_pid": holder }));
    out.line(format!("The node in {dir} {outcome}."));
    // A temporary member has deleted its directory.
    if folder.config_file().exists() {
        out.hint(format_args!(
            "To start it, run `{}`.",
            folder.start_command()
        ));
    }
    Ok(out)
}

/// Stops the node in `folder`, which runs as `pid`, gracefully. Waits until it has ended.
pub(super) fn terminate(folder: &NodeDir, pid: u32) -> Result<()> {
    let process = i32::try_from(pid)
        .ok()
        .and_then(Pid::from_raw)
        .context("the node's lock file is damaged")?;
    kill_process(process, Signal::TERM)
        .with_context(|| format!("cannot stop the node with pid {pid}"))?;

    ensure!(
        wait_until(WAIT_MS, || folder.holder() != Some(pid)),
        "the node with pid {pid} did not stop within {} s; its jobs may be saving their \
         checkpoints. Wait, or repeat this command to stop it at once",
        WAIT_MS / 1_000
    );
    Ok(())
}

/// Polls `is_done` for up to `limit_ms`, and returns its last result.
pub(crate) fn wait_until(limit_ms: u64, mut is_done: impl FnMut() -> bool) -> bool {
    let begun = monotonic();
    while !is_done() {
        if monotonic().since_ms(begun) >= limit_ms {
            return false;
        }
        thread::sleep(POLL_INTERVAL);
    }
    true
}
