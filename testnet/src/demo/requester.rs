//! Submits the demo's tasks with the real `mesh30k run` command, so that the demo does exactly what
//! a user can do.

use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use mesh30k_api::tasks::TaskStatus;
use mesh30k_client::ApiClient;

use crate::layout::Layout;

/// The option that limits a task that should end by itself.
pub(super) const TIMEOUT: &str = "--timeout 60s";

/// The first node, which runs the demo's tasks. The user's own commands reach the same node
/// afterwards.
pub(super) struct Requester<'a> {
    layout: &'a Layout,
    /// A client with the node's owner token.
    pub(super) client: ApiClient,
}

impl<'a> Requester<'a> {
    pub(super) fn open(layout: &'a Layout) -> Result<Self> {
        let node = layout.nodes.first().context("the testnet has no nodes")?;
        Ok(Self {
            layout,
            client: ApiClient::new(&node.api_url()).as_owner()?,
        })
    }

    /// Returns a `mesh30k` command for this node, which runs in the testnet's directory.
    pub(super) fn command(&self) -> Result<Command> {
        let mut command =
            Command::new(std::env::current_exe().context("cannot locate the current executable")?);
        command
            .args(["--api", self.client.base(), "--keys"])
            .arg(self.layout.keys_dir())
            .arg("--passphrase-file")
            .arg(self.layout.passphrase_file())
            .current_dir(&self.layout.dir)
            .stdin(Stdio::null());
        Ok(command)
    }

    /// Runs a command that must succeed, and returns its stdout.
    pub(super) fn stdout_of(mut command: Command) -> Result<String> {
        let output = command.output().context("cannot start `mesh30k`")?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "{command:?} failed: {}",
            stderr.trim()
        );
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Starts a task. `arguments` are those of `mesh30k run`, separated by spaces.
    pub(super) fn submit(&self, arguments: &str) -> Result<TaskStatus> {
        let mut command = self.command()?;
        command
            .args(["run", "--detach"])
            .args(arguments.split_whitespace());
        Ok(self.client.find_task(&Self::stdout_of(command)?)?)
    }

    /// Runs the program until its task is settled. Returns the task's status and the stdout of all
    /// parts, in order.
    pub(super) fn run(&self, arguments: &str) -> Result<(TaskStatus, Vec<u8>)> {
        let status = self.client.wait_task(&self.submit(arguments)?.id)?;
        let reason = status
            .reason
            .as_deref()
            .unwrap_or("the program's exit code is not 0");
        ensure!(
            status.exit_code == Some(0),
            "task {} did not succeed: {reason}",
            status.id.short()
        );
        let outputs = (0..status.parts).map(|part| self.client.part_stdout(&status.id, part));
        let stdout = outputs.collect::<Result<Vec<_>, _>>()?.concat();
        Ok((status, stdout))
    }
}
