//! Process supervisor for a local testnet: starts the nodes in stages, monitors them and stops them
//! together.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use anyhow::{Context as _, Result, anyhow};
use mesh30k_platform::process::{Memory, memory_kib};
use mesh30k_runtime::supervise::EXIT_CRITICAL_FAILURE;
use rustix::process::Signal;

use crate::layout::{Layout, NodeLayout};
use crate::process::NodeProcess;
pub use crate::process::ResourceProfile;

/// Maximum number of nodes that may be joining at the same time. If 100 nodes start at once on two
/// cores, joining takes minutes.
pub const STARTING_MAX: usize = 12;
/// Number of log lines shown when a node exits.
const TAIL_LINES: usize = 12;
/// Number of bytes read from the end of the log.
const TAIL_BYTES: u64 = 16 * 1_024;

/// All node processes, in node order. Dropping it kills them.
#[derive(Debug)]
pub struct Fleet {
    processes: Vec<NodeProcess>,
    program: PathBuf,
    /// Queue of nodes that have not been started yet.
    waiting: VecDeque<NodeLayout>,
    environment: ResourceProfile,
}

impl Fleet {
    /// Starts up to [`STARTING_MAX`] nodes of `layout` with `program node run --config FILE`.
    /// [`Self::start_waiting`] starts the rest.
    ///
    /// Call both on the main thread, because a node is killed when the thread that started it
    /// exits.
    ///
    /// # Errors
    /// Fails if a process cannot be started. Any processes already started are stopped.
    pub fn start(layout: &Layout, program: &Path) -> Result<Self> {
        Self::start_in(layout, program, ResourceProfile::Lean)
    }

    /// Like [`Self::start`], with the given resource profile.
    ///
    /// # Errors
    /// Same as [`Self::start`].
    pub fn start_in(layout: &Layout, program: &Path, environment: ResourceProfile) -> Result<Self> {
        let processes = Vec::with_capacity(layout.nodes.len());
        let waiting = layout.nodes.iter().cloned().collect();
        let mut fleet = Self {
            processes,
            program: program.to_owned(),
            waiting,
            environment,
        };
        fleet.start_waiting(0)?;
        Ok(fleet)
    }

    /// Starts queued nodes, up to a limit of [`STARTING_MAX`] concurrent joins. `joined` is the
    /// number of nodes that have already joined.
    pub fn start_waiting(&mut self, joined: usize) -> Result<()> {
        while self.processes.len() < joined.saturating_add(STARTING_MAX)
            && let Some(node) = self.waiting.pop_front()
        {
            self.processes.push(self.run(&node)?);
        }
        Ok(())
    }

    /// Restarts a node that exited or was killed.
    pub fn restart(&mut self, node: &NodeLayout) -> Result<()> {
        let process = self.run(node)?;
        let place = (node.number as usize)
            .checked_sub(1)
            .and_then(|at| self.processes.get_mut(at));
        *place.with_context(|| format!("{} was never started", node.name))? = process;
        Ok(())
    }

    /// Restarts crashed or killed nodes, like a service manager, and returns a message for each.
    /// Nodes that were asked to stop, or that refuse to start, are not restarted.
    pub fn restart_crashed(&mut self, layout: &Layout) -> Result<Vec<String>> {
        let mut messages = Vec::new();
        for node in &layout.nodes {
            if let Some(status) = self
                .process_mut(node.number)
                .and_then(NodeProcess::ended)
                .filter(is_crash)
            {
                self.restart(node)?;
                messages.push(format!(
                    "{} exited ({status}) and was restarted.",
                    node.name
                ));
            }
        }
        Ok(messages)
    }

    fn run(&self, node: &NodeLayout) -> Result<NodeProcess> {
        let config = node
            .config
            .to_str()
            .ok_or_else(|| anyhow!("path {:?} is not valid UTF-8", node.config))?;
        let base = ["node", "run", "--config", config];
        let arguments: Vec<String> = base
            .iter()
            .chain(self.environment.settings())
            .map(|argument| (*argument).to_owned())
            .collect();
        NodeProcess::start_in(
            self.environment,
            &node.name,
            &self.program,
            &arguments,
            &node.log,
        )
        .with_context(|| format!("cannot start {}", self.program.display()))
    }

    pub fn processes(&self) -> &[NodeProcess] {
        &self.processes
    }

    /// Returns the process of node `number` (starting at 1), for fault injection.
    pub fn process_mut(&mut self, number: u32) -> Option<&mut NodeProcess> {
        self.processes.get_mut((number as usize).checked_sub(1)?)
    }

    /// Returns the names of the nodes that have exited.
    pub fn ended(&mut self) -> Vec<String> {
        self.processes
            .iter_mut()
            .filter_map(|node| node.ended().map(|_| node.name().to_owned()))
            .collect()
    }

    /// Checks that every node is still running.
    ///
    /// # Errors
    /// Returns the name, exit status and last log lines of the first node that has exited.
    pub fn check(&mut self) -> Result<()> {
        for node in &mut self.processes {
            if let Some(status) = node.ended() {
                let tail = tail(node.log()).unwrap_or_default();
                let log = node.log().display();
                return Err(anyhow!(
                    "{} exited ({status}); last lines of {log}:\n{tail}",
                    node.name()
                ));
            }
        }
        Ok(())
    }

    /// Sends SIGTERM to all nodes and waits. Returns true if all shut down cleanly before the
    /// timeout.
    pub fn stop(&mut self) -> bool {
        for node in &self.processes {
            node.signal(Signal::TERM);
        }
        let mut all_stopped = true;
        for node in &mut self.processes {
            all_stopped &= node.ended().is_some() || node.stop();
        }
        all_stopped
    }

    /// Returns each node's peak resident memory in KiB, or `None` for a process that has exited.
    pub fn peak_rss_kib(&self) -> Vec<Option<u64>> {
        self.processes
            .iter()
            .map(|node| peak_rss_kib(node.pid()))
            .collect()
    }
}

fn is_crash(status: &ExitStatus) -> bool {
    let stop_signals = [Signal::TERM.as_raw(), Signal::INT.as_raw()];
    status.code() == Some(EXIT_CRITICAL_FAILURE)
        || status
            .signal()
            .is_some_and(|signal| !stop_signals.contains(&signal))
}

/// Returns the peak resident memory of a process in KiB, or `None` if it has exited or the system
/// does not report it.
pub fn peak_rss_kib(pid: u32) -> Option<u64> {
    memory_kib(pid, Memory::PeakResident).ok()
}

/// Returns the last lines of a file, indented.
fn tail(path: &Path) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().collect();
    let shown = lines
        .get(lines.len().saturating_sub(TAIL_LINES)..)
        .unwrap_or_default();
    Ok(shown
        .iter()
        .map(|line| format!("    {line}"))
        .collect::<Vec<_>>()
        .join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::size::Size;
    use std::time::Duration;

    #[test]
    fn early_exit_reports_node_and_log() {
        let home = tempfile::tempdir().unwrap();
        let layout = Layout::create(home.path(), Size::new(2, 1, 2).unwrap()).unwrap();
        // `sh node run --config FILE` prints an error and exits, because there is no script named
        // `node`.
        let mut fleet = Fleet::start(&layout, Path::new("/bin/sh")).unwrap();
        let mut refusal = None;
        for _ in 0..500 {
            refusal = fleet.check().err();
            if refusal.is_some() {
                break;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        let text = refusal.expect("the shell ended").to_string();
        assert!(text.contains("node-") && text.contains("log:"), "{text}");
        assert!(text.lines().count() > 1, "{text}");
    }

    #[test]
    fn nodes_start_in_stages() {
        let home = tempfile::tempdir().unwrap();
        let nodes = STARTING_MAX + 3;
        let size = Size::new(nodes, 1, u32::try_from(nodes).unwrap()).unwrap();
        let layout = Layout::create(home.path(), size).unwrap();
        let mut fleet = Fleet::start(&layout, Path::new("/bin/sh")).unwrap();
        let mut started = vec![fleet.processes().len()];
        for joined in [0, 2, 3, nodes] {
            fleet.start_waiting(joined).unwrap();
            started.push(fleet.processes().len());
        }
        assert_eq!(
            started,
            [STARTING_MAX, STARTING_MAX, STARTING_MAX + 2, nodes, nodes]
        );
    }

    #[test]
    fn tail_returns_only_last_lines() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("log");
        let lines: Vec<String> = (0..5_000).map(|number| format!("line {number}")).collect();
        std::fs::write(&path, lines.join("\n")).unwrap();
        let shown = tail(&path).unwrap();
        assert_eq!(shown.lines().count(), TAIL_LINES);
        assert!(shown.ends_with("line 4999"));
    }

    #[test]
    fn reads_peak_memory_of_own_process() {
        assert!(peak_rss_kib(std::process::id()).unwrap() > 0);
    }
}
