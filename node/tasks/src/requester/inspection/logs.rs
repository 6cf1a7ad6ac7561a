//! The logs of a task's parts. A running part's log comes from its spool or its host, and a finished
//! part's from its archive. For an attempt that was stopped, the host keeps only the tails.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::time::Duration;

use futures::future::join_all;
use mesh30k_api::calls::Content;
use mesh30k_api::tasks::{LogChunk, LogSource, PartTails, StoppedLog, StoppedLogs, StreamTail};
use mesh30k_blobs::BlobLease;
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_native::TAIL_BYTES_MAX;
use mesh30k_tasks_core::order::RunId;
use mesh30k_tasks_core::record::PlacedRun;
use mesh30k_tasks_core::spec::Program;
use mesh30k_tasks_core::status::TaskState;
use mesh30k_tasks_wire::{LOG_BYTES_MAX, LogRequest, LogTail, LogTails, LogTailsRequest};
use mesh30k_types::caller::Caller;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::{LogStream, OutputIndex};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::requester::error::TaskError;
use crate::requester::task::Task;
use crate::services::blocking;

/// Maximum number of stopped attempts whose logs one request returns.
const STOPPED_MAX: usize = 256;
/// Maximum number of concurrent requests for tails to one host.
const TAIL_REQUESTS_MAX: usize = 8;
/// After this time, a host gets no further requests for tails.
const TAILS_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits the concurrent reads of stopped attempts' logs. Each holds up to 8 MiB of tails while it
/// waits for the slowest host.
static STOPPED_READS: Queues = Queues::new(16);

/// Limits the number of concurrent reads. The [`crate::gate`] does not count a request while it
/// waits for a peer.
struct Queues {
    owner: Semaphore,
    /// The tasks of tokens and logins have their own queue, so that they cannot delay the owner's.
    delegated: Semaphore,
}

impl Queues {
    const fn new(reads_max: usize) -> Self {
        Self {
            owner: Semaphore::const_new(reads_max),
            delegated: Semaphore::const_new(reads_max),
        }
    }

    const fn of(&self, submitter: Caller) -> &Semaphore {
        if submitter.has_owner_rights() {
            &self.owner
        } else {
            &self.delegated
        }
    }
}

impl Task {
    /// Reads a piece of a part's stream, from the byte `offset`. It does not wait for new output.
    ///
    /// # Errors
    /// Fails if the part does not exist, its host does not answer, or its result has been evicted.
    pub async fn log(
        &self,
        part: u32,
        stream: LogStream,
        offset: u64,
    ) -> Result<LogChunk, TaskError> {
        let (is_running, run) = {
            let record = self.0.task.record();
            (
                record.state() == TaskState::Running,
                record.runs_of(part).last().copied(),
            )
        };
        let row = self.part(part).ok_or_else(|| no_such_part(part))?;

        if row.result.is_some() {
            let lease = self.peek_output(part).await?;
            let bytes =
                blocking(move || read_stream(File::open(lease.path())?, stream, offset)).await;
            let bytes = bytes.map_err(|error| {
                TaskError::Unavailable(format!("cannot read the output: {error}"))
            })?;
            return Ok(LogChunk {
                source: None,
                has_ended: true,
                data: Content::new(bytes),
            });
        }

        let has_ended = !is_running || row.failure.is_some();
        let Some(PlacedRun { on, id: run, .. }) = run.filter(|_| !has_ended) else {
            return Ok(LogChunk {
                source: None,
                has_ended,
                data: Content::default(),
            });
        };

        let bytes = self.live_log(on.host, run, stream, offset).await;
        let bytes = bytes.map_err(|failure| TaskError::Unavailable(failure.to_string()))?;
        let source = LogSource {
            host: on.host,
            attempt: run.attempt,
        };
        Ok(LogChunk {
            source: Some(source),
            has_ended,
            data: Content::new(bytes),
        })
    }

    /// Waits until the run whose output is shown for a part is another than `known`, and returns
    /// it. That is `None` between two runs, and at once for a part that has ended.
    pub(crate) async fn next_shown_run(
        &self,
        part: u32,
        known: Option<(NodeId, RunId)>,
    ) -> Option<(NodeId, RunId)> {
        let changed = self.0.task.wait_for(|record| {
            if record.state() != TaskState::Running || !record.waiting().contains(&part) {
                return Some(None);
            }
            let shown = record.runs_of(part).last().map(|run| (run.on.host, run.id));
            (shown != known).then_some(shown)
        });
        changed.await
    }

    /// Returns the hash of a range of a part's output archive. With it, a client can check the
    /// live output that it has printed, without downloading that again.
    ///
    /// # Errors
    /// Fails if the part has no result, or the range exceeds it.
    pub async fn hash_output(&self, part: u32, offset: u64, bytes: u64) -> Result<Hash, TaskError> {
        let row = self.part(part).ok_or_else(|| no_such_part(part))?;
        if row.result.is_none() {
            return Err(TaskError::Conflict(format!("part {part} has no result")));
        }
        let lease = self.peek_output(part).await?;
        let size = lease.blob().size;
        if offset.checked_add(bytes).is_none_or(|end| end > size) {
            return Err(TaskError::Invalid(format!(
                "the range exceeds the output, which has {size} bytes"
            )));
        }

        let hashed = blocking(move || {
            let mut archive = File::open(lease.path())?;
            archive.seek(SeekFrom::Start(offset))?;
            let mut hasher = blake3::Hasher::new();
            hasher.update_reader(archive.take(bytes))?;
            io::Result::Ok(Hash(hasher.finalize().into()))
        });
        hashed
            .await
            .map_err(|error| TaskError::Unavailable(format!("cannot read the output: {error}")))
    }

    /// Returns the ends of a part's streams: from its result, or else from the host of its latest
    /// run. A part that waits for a second attempt has those of its first.
    ///
    /// # Errors
    /// Fails like [`Self::log`].
    pub async fn tails(&self, part: u32) -> Result<PartTails, TaskError> {
        let row = self.part(part).ok_or_else(|| no_such_part(part))?;
        let archive = match row.result {
            Some(_) => Some(self.peek_output(part).await?),
            None if row.status.is_waiting() => self.doubted_output(part),
            None => None,
        };

        if let Some(lease) = archive {
            let tails = blocking(move || read_tails(File::open(lease.path())?)).await;
            return tails.map_err(|error| {
                TaskError::Unavailable(format!("cannot read the output: {error}"))
            });
        }

        let run = {
            let record = self.0.task.record();
            let shown = record
                .runs_of(part)
                .iter()
                .rfind(|run| Some(run.on.host) == row.host);
            shown.or_else(|| record.latest_run(part)).copied()
        };
        let Some(run) = run.filter(|_| self.is_native()) else {
            return Ok(PartTails::default());
        };

        match self.tails_on(run.on.host, run.id).await {
            Ok(Some(StoppedLog { stdout, stderr, .. })) => Ok(PartTails { stdout, stderr }),
            Ok(None) => Ok(PartTails::default()),
            Err(failure) => Err(TaskError::Unavailable(failure.to_string())),
        }
    }

    /// Returns the output of a part's failed first attempt, unless it has been evicted.
    fn doubted_output(&self, part: u32) -> Option<BlobLease> {
        let output = self.0.task.record().doubted_result(part)?.output;
        let services = &self.0.context.services;
        services.blobs.get(services.me(), &output)
    }

    /// Asks the hosts for the logs of the attempts that ended without a result, of one part or of
    /// all.
    pub async fn stopped_logs(&self, only: Option<u32>) -> StoppedLogs {
        let task = &self.0.task;
        let mut answer = StoppedLogs::default();
        if !matches!(task.submission().spec.program, Program::Native(_)) {
            return answer;
        }

        let is_selected = |(_, run): &(NodeId, RunId)| only.is_none_or(|part| part == run.part);
        let newest_first: Vec<_> = task
            .record()
            .stopped_runs()
            .rev()
            .filter(is_selected)
            .collect();
        answer.omitted = newest_first.len().saturating_sub(STOPPED_MAX);

        let mut by_host: BTreeMap<NodeId, BTreeSet<RunId>> = BTreeMap::new();
        for (host, run) in newest_first.into_iter().take(STOPPED_MAX) {
            by_host.entry(host).or_default().insert(run);
        }
        if by_host.is_empty() {
            return answer;
        }

        let requests = by_host
            .into_iter()
            .map(|(host, runs)| self.stopped_on(host, runs.into_iter().collect()));
        for (logs, failure) in with_read_permit(self.submitter(), join_all(requests)).await {
            answer.logs.extend(logs);
            answer
                .unavailable
                .extend(failure.as_ref().map(Failure::to_string));
        }

        answer
            .logs
            .sort_by_key(|log| (log.part, log.source.attempt));
        answer
    }

    /// Returns the logs that one host delivers before its first failure, and that failure.
    async fn stopped_on(
        &self,
        host: NodeId,
        runs: Vec<RunId>,
    ) -> (Vec<StoppedLog>, Option<Failure>) {
        let started = Instant::now();
        let mut logs = Vec::new();
        for batch in runs.chunks(TAIL_REQUESTS_MAX) {
            if started.elapsed() > TAILS_TIMEOUT {
                let reason = format!(
                    "node {host} needs more than {TAILS_TIMEOUT:?} for all logs; select one part"
                );
                return (logs, Some(Failure::unavailable(reason)));
            }
            for answer in join_all(batch.iter().map(|run| self.tails_on(host, *run))).await {
                match answer {
                    Ok(log) => logs.extend(log),
                    Err(failure) => return (logs, Some(failure)),
                }
            }
        }
        (logs, None)
    }

    async fn tails_on(&self, host: NodeId, run: RunId) -> Result<Option<StoppedLog>, Failure> {
        let context = &self.0.context;
        let is_bounded = |tails: &LogTails| {
            tails.stdout.bytes.len().max(tails.stderr.bytes.len()) <= TAIL_BYTES_MAX
        };

        let tails = if host == context.services.me() {
            context.executor.log_tails((host, run)).await?
        } else {
            match context.call(host, LogTailsRequest(run)).await {
                Ok(tails) if tails.as_ref().is_none_or(is_bounded) => tails,
                Ok(_) => return Err(too_long(host)),
                Err(error) => return Err(error.into_failure(host)),
            }
        };

        let for_client = |tail: LogTail| StreamTail {
            offset: tail.offset,
            data: Content::new(tail.bytes),
        };
        Ok(tails.map(|tails| StoppedLog {
            part: run.part,
            source: LogSource {
                host,
                attempt: run.attempt,
            },
            stdout: for_client(tails.stdout),
            stderr: for_client(tails.stderr),
        }))
    }

    /// Reads a piece of a run's stream. It does not wait for new output.
    pub(crate) async fn live_log(
        &self,
        host: NodeId,
        run: RunId,
        stream: LogStream,
        offset: u64,
    ) -> Result<Vec<u8>, Failure> {
        let context = &self.0.context;
        if host == context.services.me() {
            return context.executor.log((host, run), stream, offset).await;
        }
        let spooled = self.read_spooled((host, run), stream, offset, LOG_BYTES_MAX);
        if let Some(bytes) = spooled.await {
            return Ok(bytes);
        }

        match context
            .call(
                host,
                LogRequest {
                    run,
                    stream,
                    offset,
                },
            )
            .await
        {
            Ok(bytes) if bytes.len() <= LOG_BYTES_MAX => {
                self.spool((host, run), stream, offset, &bytes).await;
                Ok(bytes)
            }
            Ok(_) => Err(too_long(host)),
            Err(error) => Err(error.into_failure(host)),
        }
    }
}

fn no_such_part(part: u32) -> TaskError {
    TaskError::NotFound(format!("part {part} does not exist"))
}

fn too_long(host: NodeId) -> Failure {
    Failure::declined(format!("node {host} has sent more of a log than it may"))
}

/// Runs a `read` of stopped attempts' logs once its queue has room.
async fn with_read_permit<T>(submitter: Caller, read: impl Future<Output = T>) -> T {
    let _permit = STOPPED_READS.of(submitter).acquire().await.ok();
    read.await
}

fn read_tails(mut archive: impl Read + Seek) -> io::Result<PartTails> {
    let index = OutputIndex::read(&mut archive)?;
    let mut read = |stream, length: u64| {
        let offset = length.saturating_sub(TAIL_BYTES_MAX as u64);
        archive.rewind()?;
        read_stream(&mut archive, stream, offset).map(|bytes| StreamTail {
            offset,
            data: Content::new(bytes),
        })
    };

    let stdout = read(LogStream::Stdout, index.stdout_bytes)?;
    let stderr = read(LogStream::Stderr, index.stderr_bytes)?;
    Ok(PartTails { stdout, stderr })
}

fn read_stream(
    mut archive: impl Read + Seek,
    stream: LogStream,
    offset: u64,
) -> io::Result<Vec<u8>> {
    let index = OutputIndex::read(&mut archive)?;
    let (start, length) = match stream {
        LogStream::Stdout => (0, index.stdout_bytes),
        LogStream::Stderr => (index.stdout_bytes, index.stderr_bytes),
    };
    let position = archive
        .stream_position()?
        .saturating_add(start)
        .saturating_add(offset.min(length));
    archive.seek(SeekFrom::Start(position))?;
    let mut bytes = Vec::new();
    archive
        .take(length.saturating_sub(offset).min(LOG_BYTES_MAX as u64))
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt as _;
    use mesh30k_types::output::{Exit, archive};

    use super::*;

    #[test]
    fn read_stays_within_its_stream() {
        let bytes = archive(Exit::Code(0), b"out", &vec![b'e'; LOG_BYTES_MAX + 1]);
        let read = |stream, offset| read_stream(io::Cursor::new(&bytes), stream, offset).unwrap();
        assert_eq!(read(LogStream::Stdout, 1), b"ut");
        assert_eq!(read(LogStream::Stdout, u64::MAX), b"");
        assert_eq!(read(LogStream::Stderr, 0), vec![b'e'; LOG_BYTES_MAX]);
    }

    #[test]
    fn sleeping_host_delays_the_stopped_logs_of_tokens_but_not_of_the_owner() {
        let mut stalled: Vec<_> = (0..16)
            .map(|_| Box::pin(with_read_permit(Caller::Login, pending::<()>())))
            .collect();
        assert!(
            stalled
                .iter_mut()
                .all(|read| read.as_mut().now_or_never().is_none())
        );
        let starts = |submitter| {
            with_read_permit(submitter, ready(()))
                .now_or_never()
                .is_some()
        };
        assert!(
            !starts(Caller::Login),
            "tokens have 17 reads of 8 MiB in progress"
        );
        assert!(starts(Caller::Owner), "the owner waits for tokens");
        stalled.truncate(15);
        assert!(starts(Caller::Login));
    }
}
