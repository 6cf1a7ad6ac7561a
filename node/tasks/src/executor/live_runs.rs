//! Finds the logs, files and sandbox of a run in progress, and keeps the tails of its logs if it is
//! stopped.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mesh30k_ledger::types::NodeId;
use mesh30k_native::{FileQueries, LiveFiles, Logs, Portal, StdinPipe, Tail, Tails};
use mesh30k_sandbox::StartGate;
use mesh30k_tasks_core::host::queue::Ticket;
use mesh30k_tasks_wire::{LogTail, LogTails, RankRun, RunKey, RunUsage};
use mesh30k_types::connectivity::Connectivity;
use mesh30k_types::failure::Failure;
use mesh30k_types::live_files::{FileAnswer, FileQuery};
use mesh30k_types::output::LogStream;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, OnceCell, OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use super::Executor;
use crate::services::blocking;

/// Maximum number of stopped runs whose tails are kept. They take at most 16 MiB.
const STOPPED_MAX: usize = 512;
/// A helper answers no query while it copies inputs or a checkpoint.
const QUERY_TIMEOUT: Duration = Duration::from_secs(6);
/// Maximum number of tunnels of one run. It is below the budget between two members, so one job
/// cannot use that up.
const TUNNELS_MAX: usize = 384;
/// Maximum size of one read of a log that is being followed.
const FOLLOWED_BYTES_MAX: usize = 512 << 10;

/// The running and the recently stopped parts, own and foreign.
#[derive(Default)]
pub(super) struct LiveRuns {
    runs: Mutex<Runs>,
    registered: Notify,
}

#[derive(Default)]
struct Runs {
    live: BTreeMap<RunKey, Arc<LiveRun>>,
    /// Oldest first.
    stopped: VecDeque<(RunKey, Tails)>,
}

pub(crate) struct LiveRun {
    pub(super) logs: Logs,
    pub(super) usage: watch::Sender<Option<mesh30k_native::RunUsage>>,
    pub(crate) portal: Portal,
    /// Used only if the run's stdin is a stream.
    pub(crate) stdin: StdinPipe,
    /// Cancelled when the run leaves the registry.
    pub(crate) ended: CancellationToken,
    /// Where the ranks of the run's task are, once the requester has sent that.
    pub(crate) ranks: OnceCell<Vec<RankRun>>,
    /// Its place in the host's queue, once a native run has its resources.
    pub(crate) ticket: OnceLock<Ticket>,
    tunnels: Arc<Semaphore>,
    files: LiveFiles,
    gate: StartGate,
}

/// A run on this node that may open tunnels.
#[derive(Clone)]
pub(crate) struct DialingJob {
    pub(crate) key: RunKey,
    pub(crate) run: Arc<LiveRun>,
    pub(crate) connectivity: Connectivity,
    pub(crate) streams_stdin: bool,
}

/// Keeps a run in the registry until it is dropped. It must outlive the run, which saves its tails
/// when it is dropped.
pub(super) struct Registration<'a> {
    pub(super) run: Arc<LiveRun>,
    key: RunKey,
    registry: &'a LiveRuns,
}

impl LiveRun {
    /// Counts one tunnel against the run's limit, until the result is dropped.
    pub(crate) fn acquire_tunnel_permit(&self) -> Result<OwnedSemaphorePermit, Failure> {
        let full = |_| {
            Failure::busy(format!(
                "the job has reached its limit of {TUNNELS_MAX} connections; close some"
            ))
        };
        Arc::clone(&self.tunnels).try_acquire_owned().map_err(full)
    }

    /// Waits until a held run has its start time.
    pub(crate) async fn scheduled(&self) {
        if let Some(progress) = self.gate.progress() {
            // This cannot fail, because the gate holds the sender.
            drop(
                progress
                    .subscribe()
                    .wait_for(|progress| progress.at.is_some())
                    .await,
            );
        }
    }
}

impl Executor {
    /// Returns a run whose program has started, and is not frozen.
    pub(crate) fn reachable_run(&self, key: RunKey) -> Result<Arc<LiveRun>, Failure> {
        // A request to the helper of a held run could cancel its start.
        let is_released = |gate: &StartGate| {
            gate.progress()
                .is_none_or(|progress| progress.borrow().started.is_some())
        };

        let run = self
            .live
            .get(&key)
            .filter(|run| run.gate.has_started() && is_released(&run.gate));
        let run = run.ok_or_else(|| Failure::unavailable("the job's program is not running"))?;
        if run.gate.is_frozen() {
            return Err(Failure::unavailable("the job is frozen"));
        }
        Ok(run)
    }

    /// Waits until a native run has output beyond `offsets`, and returns some of its stdout and
    /// stderr. It also waits for a run that is not here yet, and for ever for one that has ended.
    pub(crate) async fn next_output(
        &self,
        key: RunKey,
        offsets: [u64; 2],
    ) -> std::io::Result<[Vec<u8>; 2]> {
        let run = self.live.wait_for(&key).await;
        let [stdout_offset, stderr_offset] = offsets;
        loop {
            let growth = run.logs.growth();
            let logs = run.logs.clone();
            let output = blocking(move || {
                std::io::Result::Ok([
                    logs.read(LogStream::Stdout, stdout_offset, FOLLOWED_BYTES_MAX)?,
                    logs.read(LogStream::Stderr, stderr_offset, FOLLOWED_BYTES_MAX)?,
                ])
            })
            .await?;
            if output.iter().any(|bytes| !bytes.is_empty()) {
                return Ok(output);
            }
            growth.await;
        }
    }

    /// Lists or reads the files of a native run. Returns `None` unless it is running.
    pub(crate) async fn query_files(
        &self,
        key: RunKey,
        query: FileQuery,
    ) -> Result<Option<FileAnswer>, Failure> {
        let Some(run) = self.live.get(&key).filter(|run| run.gate.has_started()) else {
            return Ok(None);
        };
        let answer = tokio::time::timeout(QUERY_TIMEOUT, run.files.query(query)).await;
        answer
            .map_err(|_| Failure::busy("the host is busy with the job's files; try again later"))?
    }

    /// Returns what a native run has used so far, if it is in progress and has reported that.
    pub(crate) fn usage_of(&self, key: RunKey) -> Option<RunUsage> {
        let run = self.live.get(&key)?;
        let mesh30k_native::RunUsage {
            wall_us,
            cpu_us,
            peak_memory_bytes,
        } = (*run.usage.borrow())?;
        Some(RunUsage {
            wall_us,
            cpu_us,
            peak_memory_bytes,
        })
    }

    /// Returns the ends of the streams of a native run that is in progress or was given up, if this
    /// host has them.
    pub(crate) async fn log_tails(&self, key: RunKey) -> Result<Option<LogTails>, Failure> {
        // The cancellation may still be on its way.
        let live = match self.live.get(&key) {
            Some(run) => blocking(move || run.logs.tails()).await?,
            None => None,
        };
        let tails = live.or_else(|| self.live.runs().tails(&key).cloned());
        let for_wire = |Tail { offset, bytes }| LogTail { offset, bytes };
        Ok(tails.map(|tails| LogTails {
            stdout: for_wire(tails.stdout),
            stderr: for_wire(tails.stderr),
        }))
    }
}

impl LiveRuns {
    pub(super) fn register(
        &self,
        key: RunKey,
        gate: &StartGate,
    ) -> (Registration<'_>, FileQueries) {
        let (files, queries) = LiveFiles::channel();
        let run = Arc::new(LiveRun {
            logs: Logs::default(),
            usage: watch::Sender::default(),
            portal: Portal::default(),
            stdin: StdinPipe::default(),
            ended: CancellationToken::new(),
            ranks: OnceCell::new(),
            ticket: OnceLock::new(),
            tunnels: Arc::new(Semaphore::new(TUNNELS_MAX)),
            files,
            gate: gate.clone(),
        });
        self.runs().live.insert(key, Arc::clone(&run));
        self.registered.notify_waiters();
        (
            Registration {
                run,
                key,
                registry: self,
            },
            queries,
        )
    }

    pub(super) fn get(&self, key: &RunKey) -> Option<Arc<LiveRun>> {
        self.runs().live.get(key).cloned()
    }

    async fn wait_for(&self, key: &RunKey) -> Arc<LiveRun> {
        loop {
            let registered = self.registered.notified();
            if let Some(run) = self.get(key) {
                return run;
            }
            registered.await;
        }
    }

    fn runs(&self) -> MutexGuard<'_, Runs> {
        self.runs.lock()
    }
}

impl Runs {
    fn tails(&self, key: &RunKey) -> Option<&Tails> {
        self.stopped
            .iter()
            .rfind(|(stopped, _)| stopped == key)
            .map(|(_, tails)| tails)
    }

    /// Adds the tails of a run. At the limit, the requester with the most entries loses its oldest.
    fn keep(&mut self, key: RunKey, tails: Tails) {
        self.stopped.push_back((key, tails));
        if self.stopped.len() <= STOPPED_MAX {
            return;
        }
        let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
        for ((requester, _), _) in &self.stopped {
            *counts.entry(*requester).or_default() += 1;
        }
        let most = counts.values().max();
        if let Some(oldest) = self
            .stopped
            .iter()
            .position(|((requester, _), _)| counts.get(requester) == most)
        {
            self.stopped.remove(oldest);
        }
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.run.portal.close();
        self.run.ended.cancel();
        let mut runs = self.registry.runs();
        // A new run may have taken the key while this one was stopping.
        if runs
            .live
            .get(&self.key)
            .is_some_and(|current| Arc::ptr_eq(current, &self.run))
        {
            runs.live.remove(&self.key);
        }
        if let Some(tails) = self.run.logs.saved_tails() {
            runs.keep(self.key, tails);
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::Hash;
    use mesh30k_tasks_core::order::RunId;

    use super::*;

    #[test]
    fn requester_displaces_only_its_own_oldest_tails() {
        let key = |node, part| {
            (
                NodeId(node),
                RunId {
                    task: Hash::ZERO,
                    part,
                    work: Hash::ZERO,
                    attempt: 0,
                },
            )
        };
        let mut runs = Runs::default();
        runs.keep(key(1, 0), Tails::default());
        (0..600).for_each(|part| runs.keep(key(2, part), Tails::default()));
        assert_eq!(runs.stopped.len(), STOPPED_MAX);
        assert_eq!(
            [key(1, 0), key(2, 0), key(2, 599)].map(|key| runs.tails(&key).is_some()),
            [true, false, true]
        );
    }
}
