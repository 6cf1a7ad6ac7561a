//! `mesh30k node service`: runs a joined node under systemd or launchd, so that it survives logout
//! and reboot.

mod manager;
mod packaged;
mod unit;

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context as _, Result, bail, ensure};
use clap::{Args, ValueEnum};
use mesh30k_client::{ApiClient, Liveness, REQUEST_TIMEOUT};
use mesh30k_home::config::Layers;
use mesh30k_home::config::datadir::NETWORK_FILE;
use mesh30k_terminal::sentence;
use rustix::process::geteuid;
use serde_json::{Value, json};

use self::manager::Manager;
use self::packaged::PackagedUnit;
use self::unit::{STOP_TIMEOUT_S, Unit};
use super::background::{WAIT_MS, terminate, wait_until};
use crate::claim;
use crate::exit::UsageError;
use crate::files::{read_if_present, replace};
use crate::joined::JoinedNode;
use crate::node_dir::NodeDir;
use crate::output::note;
use crate::render::Output;

/// The variables that the service gets from this process.
const VARIABLES: [&str; 3] = ["HOME", "PATH", "XDG_DATA_HOME"];

/// Keep the node running after logout and reboot.
#[derive(Args)]
#[command(after_help = "Examples:\n  mesh30k node service install\n  mesh30k node service restart")]
pub(crate) struct Service {
    /// What to do with the service.
    action: Action,
    /// With `install`, print the service's file instead of installing it.
    #[arg(long)]
    print: bool,
    /// Directory of the node [default: that of the most recently started node]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Use a user service even as root
    /// [default: a system service for root, and a user service otherwise]
    #[arg(long)]
    user: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Action {
    /// Install and start a service for the node, taking over if it runs in a terminal
    Install,
    /// Restart the node's service, so that it uses a new version or new settings
    Restart,
    /// Stop the node's service and remove it; the node's data is kept
    Uninstall,
    /// Show whether the node's service is installed and running
    Status,
}

impl Service {
    pub(crate) fn run(self) -> Result<Output> {
        ensure!(
            !self.print || self.action == Action::Install,
            UsageError("--print applies only to `install`".into())
        );

        let advice = "no node has joined from this machine; run `mesh30k init` or `mesh30k join` \
            first, or pass --dir";
        let folder =
            JoinedNode::folder_or(self.dir.as_deref())?.ok_or_else(|| UsageError(advice.into()))?;

        // Every path to a directory must select the same service.
        let folder = NodeDir::at(
            &folder
                .path()
                .canonicalize()
                .unwrap_or_else(|_| folder.path().to_owned()),
        )?;
        let manager = Manager::new(
            unit::name_of(folder.path()),
            geteuid().is_root() && !self.user,
        )?;

        match self.action {
            Action::Install if self.print => {
                return Ok(Output::text_document(&manager.render(&describe(&folder)?)));
            }
            Action::Install => install(&manager, &folder)?,
            Action::Restart => restart(&manager, &folder)?,
            Action::Uninstall if manager.file().exists() => {
                manager.remove()?;
                let name = manager.name();
                let dir = folder.path().display();
                let removed =
                    format!("Removed the service {name}. The node's data remains in {dir}.");
                return Ok(Output::new(&state(&manager, None)).with_line(removed));
            }
            Action::Uninstall | Action::Status => {}
        }
        Ok(report(&manager, &folder))
    }
}

/// Returns the service that runs the node in `folder` with this program and this environment.
fn describe(folder: &NodeDir) -> Result<Unit> {
    let dir = folder.path().display();
    let advice =
        format!("no node has joined from {dir}; run `mesh30k init` or `mesh30k join` first");
    ensure!(
        folder.config_file().exists() && folder.path().join(NETWORK_FILE).exists(),
        UsageError(advice)
    );

    let text = |path: &Path| {
        path.to_str()
            .map(str::to_owned)
            .with_context(|| format!("{} is not valid UTF-8; move it", path.display()))
    };
    let program = text(&env::current_exe().context("cannot find this program's file")?)?;
    let environment = VARIABLES
        .into_iter()
        .filter_map(|name| Some((name, env::var(name).ok()?)))
        .collect();
    Ok(Unit {
        program,
        dir: text(folder.path())?,
        environment,
    })
}

fn install(manager: &Manager, folder: &NodeDir) -> Result<()> {
    let text = manager.render(&describe(folder)?);
    let dir = folder.path().display();

    // The pid in another machine's lock file would name an unrelated process here.
    claim::check(folder)?;
    check_not_packaged(folder)?;
    let is_temporary = JoinedNode::running()
        .any(|node| node.is_temporary && node.folder.holder() == folder.holder());
    let advice = "a temporary member cannot become a service; let the machine run \
        `mesh30k join TOKEN` at boot";
    ensure!(!is_temporary, UsageError(advice.into()));

    let owner = fs::metadata(folder.path())?.uid();
    let advice = format!(
        "{dir} belongs to the user with id {owner}; run this command as that user, without sudo"
    );
    ensure!(owner == geteuid().as_raw(), UsageError(advice));

    let client = client_of(folder)?;
    manager.check_available(folder.path())?;
    if let Some(moved) = claim::take(folder, None)? {
        note(format_args!("Warning: {moved}"));
    }

    let previous =
        read_if_present(manager.file())?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    if let Err(error) = manager.add(&text) {
        // Roll back. Ignore a failure of the rollback, so that the original error is reported.
        let _ = match previous {
            Some(text) => replace(manager.file(), &text),
            None => manager.discard(),
        };
        return Err(error);
    }

    if let Err(error) = manager.linger() {
        note(format_args!(
            "The node will stop when you log out ({}). To prevent that, run: sudo loginctl \
             enable-linger $USER",
            sentence(&error)
        ));
    }

    if let Some(limit_s) = manager.shutdown_limit_s()
        && limit_s < STOP_TIMEOUT_S
    {
        let unit = manager::user_manager();
        note(format_args!(
            "A shutdown kills your services after {limit_s} s, but jobs may need {STOP_TIMEOUT_S} s \
             to save their checkpoints. To allow that, run:\n  printf \
             '[Service]\\nTimeoutStopSec={STOP_TIMEOUT_S}\\n' | sudo install -D -m 644 /dev/stdin \
             /etc/systemd/system/{unit}.d/zz-mesh30k.conf && sudo systemctl daemon-reload"
        ));
    }

    if previous.as_ref() != Some(&text) || !is_serving(manager, folder) {
        start(manager, folder)?;
    }
    wait_for_node(manager, folder, &client)
}

fn restart(manager: &Manager, folder: &NodeDir) -> Result<()> {
    claim::check(folder)?;
    check_not_packaged(folder)?;
    let dir = folder.path().display();
    let advice = format!(
        "no service is installed for the node in {dir}; run `mesh30k node service install`"
    );
    ensure!(manager.file().exists(), UsageError(advice));
    // Invalid settings must not stop a running node.
    let client = client_of(folder)?;
    manager.check_available(folder.path())?;
    start(manager, folder)?;
    wait_for_node(manager, folder, &client)
}

fn client_of(folder: &NodeDir) -> Result<ApiClient> {
    let config = Layers::new().file(&folder.config_file())?.finish()?;
    Ok(ApiClient::new(&config.api.listen.to_string()))
}

/// Fails if the systemd unit from a release package runs this node or is enabled. A second service
/// would compete with it at each boot.
fn check_not_packaged(folder: &NodeDir) -> Result<()> {
    let Some(packaged) = PackagedUnit::of(folder) else {
        return Ok(());
    };
    let state = packaged.state();
    let systemctl = packaged.systemctl;
    bail!(UsageError(format!(
        "the packaged unit {state}; restart it with `{systemctl} restart mesh30k`, or turn it off \
         first with `{systemctl} disable --now mesh30k`"
    )))
}

fn is_serving(manager: &Manager, folder: &NodeDir) -> bool {
    folder
        .holder()
        .is_some_and(|pid| manager.pid() == Some(pid))
}

/// Stops the node wherever it runs, and starts it in the service.
fn start(manager: &Manager, folder: &NodeDir) -> Result<()> {
    if !is_serving(manager, folder) {
        stop_holder(folder)?;
    }
    manager.restart()
}

fn wait_for_node(manager: &Manager, folder: &NodeDir, client: &ApiClient) -> Result<()> {
    let is_up = wait_until(WAIT_MS, || {
        is_serving(manager, folder) && matches!(client.probe(REQUEST_TIMEOUT), Liveness::Up)
    });
    let seconds = WAIT_MS / 1_000;
    let logs = manager.log_command();
    ensure!(
        is_up,
        "the service is installed, but its node did not answer within {seconds} s; see `{logs}`"
    );
    Ok(())
}

/// Stops the node gracefully if it runs outside the service.
fn stop_holder(folder: &NodeDir) -> Result<()> {
    let Some(pid) = folder.holder() else {
        return Ok(());
    };
    note(format_args!(
        "Stopping the node that runs as pid {pid}, to restart it as a service."
    ));
    terminate(folder, pid)
}

fn state(manager: &Manager, pid: Option<u32>) -> Value {
    let file = manager.file();
    json!({ "name": manager.name(), "file": file.to_string_lossy(), "is_installed": file.exists(), "pid": pid })
}

fn report(manager: &Manager, folder: &NodeDir) -> Output {
    let name = manager.name();
    let file = manager.file();
    let is_installed = file.exists();
    let pid = if is_installed { manager.pid() } else { None };
    let mut out = Output::new(&state(manager, pid));

    let packaged = PackagedUnit::of(folder);
    if !is_installed {
        out.line(match packaged {
            Some(other) => format!(
                "The packaged unit {}; see `{} status mesh30k`.",
                other.state(),
                other.systemctl
            ),
            None => format!(
                "No service is installed for the node in {}.",
                folder.path().display()
            ),
        });
        return out;
    }

    out.line(match (pid, folder.holder()) {
        (Some(pid), _) => format!("The service {name} is running as pid {pid}."),
        (None, Some(pid)) => {
            format!("The service {name} is stopped; the node runs outside it as pid {pid}.")
        }
        (None, None) => {
            format!(
                "The service {name} is stopped. Check its log, then run \
                 `mesh30k node service restart`."
            )
        }
    });
    out.line(format!("  node  {}", folder.path().display()));
    out.line(format!("  file  {}", file.display()));
    out.line(format!("  log   {}", manager.log_command()));

    if let Some(other) = packaged {
        let state = other.state();
        let systemctl = other.systemctl;
        out.note(format!(
            "Warning: the packaged unit {state}; turn it off with \
             `{systemctl} disable --now mesh30k`."
        ));
    }
    out
}
