//! Submits the demo's tasks with the real `mesh30k run` command, so that the demo does exactly what
//! a user can do.

use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use mesh30k_api::tasks::TaskStatus;
use mesh30k_client::ApiClient;

use super::grid_task::MODULE_FILE;
use crate::layout::Layout;

/// The timeout of each task.
const TIMEOUT: &str = "60s";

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

    /// Starts the demo's program in the testnet's directory. `arguments` are separated by spaces.
    pub(super) fn submit(&self, arguments: &str) -> Result<TaskStatus> {
        let mut command =
            Command::new(std::env::current_exe().context("cannot locate the current executable")?);
        command
            .args(["--api", self.client.base(), "--keys"])
            .arg(self.layout.keys_dir());
        command
            .arg("--passphrase-file")
            .arg(self.layout.passphrase_file());
        command
            .args(["run", MODULE_FILE, "--detach", "--timeout", TIMEOUT])
            .args(arguments.split_whitespace());
        let output = command
            .current_dir(&self.layout.dir)
            .stdin(Stdio::null())
            .output();
        let output = output.context("cannot start `mesh30k run`")?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "`mesh30k run {MODULE_FILE} {arguments}` failed: {}",
            stderr.trim()
        );
        Ok(self
            .client
            .find_task(String::from_utf8_lossy(&output.stdout).trim())?)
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
