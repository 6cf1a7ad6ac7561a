//! Supervisor of saved agents: the files `agents/NAME.toml` in the node's data directory.
//!
//! The node runs one `mesh30k agent run FILE` process per file. It restarts the process with
//! exponential backoff when it exits, and at once when the file changes. Only that process parses
//! the file, so a bad definition cannot stop the node. No API route writes these files, because a
//! token must not allow running commands.
//!
//! The process stops when its stdin is closed. The kernel closes the pipe even if the node is
//! killed with SIGKILL.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::agents::{
    DEFINITION_BYTES_MAX, SAVED_AGENTS_DIR, SAVED_AGENTS_MAX, SavedRow, definition_file,
};
use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_runtime::clock::{monotonic, wall_ms};
use mesh30k_runtime::shared_tick;
use mesh30k_runtime::supervise::{RestartDelay, spawn, spawn_blocking, spawn_restarted};
use mesh30k_types::agent_name::AgentName;
use parking_lot::Mutex;
use tokio::process::Child;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::attachment::one_line;
use crate::own_command::{own_command, wait_for_exit};

/// Interval between checks for new, changed and deleted files.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Time for an agent's process to stop before it is killed. It gives its own program 5 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A handle to the supervisor of saved agents. Clones share the same state.
#[derive(Clone)]
pub struct SavedAgents(Arc<Shared>);

struct Shared {
    data_dir: PathBuf,
    api: SocketAddr,
    rows: Mutex<BTreeMap<AgentName, SavedRow>>,
    stop: CancellationToken,
}

impl SavedAgents {
    /// Starts the saved agents in `data_dir`, and keeps them running until `stop` is cancelled.
    pub fn start(data_dir: &Path, api: SocketAddr, stop: &CancellationToken) -> Self {
        let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        let saved = Self(Arc::new(Shared {
            data_dir,
            api,
            rows: Mutex::default(),
            stop: stop.clone(),
        }));
        let tasks: BTreeMap<AgentName, JoinHandle<()>> = BTreeMap::new();
        spawn_restarted("saved-agents", (saved.clone(), tasks), |(saved, tasks)| {
            Box::pin(saved.scan(tasks))
        });
        saved
    }

    /// Returns the saved agents, sorted by name.
    pub fn rows(&self) -> Vec<SavedRow> {
        let rows: Vec<SavedRow> = self.0.rows.lock().values().cloned().collect();
        rows.into_iter().filter(|row| row.file.is_file()).collect()
    }

    /// Deletes an agent's definition, which stops its process. Returns `false` if the agent was not
    /// saved.
    pub fn remove(&self, name: AgentName) -> io::Result<bool> {
        match mesh30k_platform::files::remove(&definition_file(&self.0.data_dir, name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
            removed => removed?,
        }

        // The same definition may be saved again before the next scan. The missing row then shows
        // that the old process was stopped, and has not failed.
        self.0.rows.lock().remove(&name);
        Ok(true)
    }

    async fn scan(&self, tasks: &mut BTreeMap<AgentName, JoinHandle<()>>) {
        while self
            .0
            .stop
            .run_until_cancelled(shared_tick::sleep(SCAN_INTERVAL))
            .await
            .is_some()
        {
            let folder = self.0.data_dir.join(SAVED_AGENTS_DIR);
            let Ok(names) = on_disk(move || names_in(&folder)).await else {
                continue;
            };
            tasks.retain(|_, task| !task.is_finished());
            for name in names {
                if tasks.len() < SAVED_AGENTS_MAX {
                    tasks
                        .entry(name)
                        .or_insert_with(|| spawn("saved-agent", self.clone().keep_running(name)));
                }
            }
        }
    }

    /// Runs one agent until its file is deleted or the node stops.
    async fn keep_running(self, name: AgentName) {
        let file = definition_file(&self.0.data_dir, name);
        let mut backoff = RestartDelay::default();
        let mut row = None::<SavedRow>;
        while let Some(revision) = self.revision(&file).await {
            // A new revision of the file starts without the old one's failure and backoff.
            let mut current = row
                .take()
                .filter(|row| row.revision == revision && self.has_row(name))
                .unwrap_or_else(|| {
                    backoff = RestartDelay::default();
                    SavedRow {
                        name,
                        file: file.clone(),
                        revision,
                        is_running: true,
                        failure: None,
                        failed_at: None,
                    }
                });
            self.0.rows.lock().insert(
                name,
                SavedRow {
                    is_running: true,
                    ..current.clone()
                },
            );

            let Some(reason) = self.run(name, &file, revision).await else {
                continue;
            };

            if current.failure.as_ref() != Some(&reason) {
                tracing::warn!(agent = %name, reason = reason.as_str(), "saved agent stopped");
                current.failure = Some(reason);
                current.failed_at = Some(TimeMs(wall_ms()));
            }
            self.0.rows.lock().insert(
                name,
                SavedRow {
                    is_running: false,
                    ..current.clone()
                },
            );
            row = Some(current);

            let pause = backoff.after_crash(monotonic());
            // A changed file ends the pause early.
            let _ = timeout(pause, self.changed(name, &file, revision)).await;
        }
        self.0.rows.lock().remove(&name);
    }

    /// Runs the agent's process once. Returns why it exited, or `None` if the supervisor stopped
    /// it.
    async fn run(&self, name: AgentName, file: &Path, revision: Hash) -> Option<String> {
        let mut command = match own_command(self.0.api) {
            Ok(command) => command,
            Err(error) => return Some(format!("cannot find the node's executable: {error}")),
        };
        command
            .args(["agent", "run"])
            .arg(file)
            .stdin(Stdio::piped());
        let mut child = match command.spawn() {
            Ok(child) => child,
            Err(error) => return Some(format!("cannot start the agent's process: {error}")),
        };

        let stdin = child.stdin.take();
        let mut exit = Box::pin(exit_reason(&mut child));
        tokio::select! {
            reason = &mut exit => return self.is_unchanged(name, file, revision).await.then_some(reason),
            () = self.changed(name, file, revision) => {}
        }

        // Closing its stdin asks the process to stop.
        drop(stdin);
        let has_exited = timeout(STOP_TIMEOUT, exit).await.is_ok();
        if !has_exited {
            // This fails only if the process has just exited. The reapers of its programs clean up
            // either way.
            let _ = child.kill().await;
        }
        None
    }

    /// Returns when the file is changed or deleted, or the node stops.
    async fn changed(&self, name: AgentName, file: &Path, revision: Hash) {
        while self.is_unchanged(name, file, revision).await {
            self.0
                .stop
                .run_until_cancelled(shared_tick::sleep(SCAN_INTERVAL))
                .await;
        }
    }

    async fn is_unchanged(&self, name: AgentName, file: &Path, revision: Hash) -> bool {
        self.revision(file).await == Some(revision) && self.has_row(name)
    }

    fn has_row(&self, name: AgentName) -> bool {
        self.0.rows.lock().contains_key(&name)
    }

    /// Returns the hash of the file's content, or `None` if its agent must not run. Waits while the
    /// disk fails, so that an error neither stops nor restarts the agent.
    async fn revision(&self, file: &Path) -> Option<Hash> {
        loop {
            let file = file.to_owned();
            if let Ok(revision) = on_disk(move || revision_of(&file)).await {
                return revision.filter(|_| !self.0.stop.is_cancelled());
            }
            self.0
                .stop
                .run_until_cancelled(shared_tick::sleep(SCAN_INTERVAL))
                .await?;
        }
    }
}

/// Reads files off the async threads, and logs an error.
async fn on_disk<T: Send + 'static>(
    read: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let result = spawn_blocking("saved-agent-files", read).await?;
    result.inspect_err(
        |error| tracing::warn!(rate_limited = true, %error, "cannot read the saved agents"),
    )
}

/// Lists the agents that have a definition in `folder`. Ignores other files, such as an editor's
/// backups.
pub(super) fn names_in(folder: &Path) -> io::Result<Vec<AgentName>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let files = entries.iter().filter(|entry| !entry.path().is_dir());
    Ok(files
        .filter_map(|entry| {
            entry
                .file_name()
                .to_str()?
                .strip_suffix(".toml")?
                .parse()
                .ok()
        })
        .collect())
}

/// Returns the hash of a definition, or `None` if there is no such file.
fn revision_of(file: &Path) -> io::Result<Option<Hash>> {
    let read = || -> io::Result<_> {
        if !file.metadata()?.is_file() {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        File::open(file)?
            .take(DEFINITION_BYTES_MAX + 1)
            .read_to_end(&mut bytes)?;
        Ok(Some(Hash::of(&bytes)))
    };

    match read() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        // The agent's process reports this where the owner sees it, as it does for a file that is
        // too large.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(Some(Hash::ZERO)),
        revision => revision,
    }
}

/// Waits for the process to exit. Returns its error message, or else its exit status.
async fn exit_reason(child: &mut Child) -> String {
    match wait_for_exit(child).await {
        Ok((_, Some(message))) => one_line(&message),
        Ok((status, None)) => format!("the agent's process ended ({status})"),
        Err(error) => format!("the agent's process ended ({error})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_definition_files_are_agents() {
        let folder = tempfile::tempdir().unwrap();
        for file in [
            "qwen3.5:8b.toml",
            "poet.toml~",
            "poet.part",
            ".poet.toml",
            "two words.toml",
        ] {
            fs::write(folder.path().join(file), "").unwrap();
        }
        fs::create_dir(folder.path().join("folder.toml")).unwrap();
        assert_eq!(
            names_in(folder.path()).unwrap(),
            ["qwen3.5:8b".parse::<AgentName>().unwrap()]
        );
        assert_eq!(
            revision_of(&folder.path().join("folder.toml")).unwrap(),
            None
        );
        assert!(names_in(&folder.path().join("missing")).unwrap().is_empty());
    }

    #[test]
    fn failed_read_does_not_count_as_a_deleted_agent() {
        let folder = tempfile::tempdir().unwrap();
        let cycle = folder.path().join("poet.toml");
        assert_eq!(revision_of(&cycle).unwrap(), None);
        std::os::unix::fs::symlink(&cycle, &cycle).unwrap();
        assert!(revision_of(&cycle).is_err());
        assert!(names_in(&cycle).is_err());
    }
}
