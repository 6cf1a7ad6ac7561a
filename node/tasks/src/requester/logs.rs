//! The logs of a task's parts. A running part's log comes from its host, and a finished part's from its archive.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::time::Duration;

use mesh30k_api::calls::Content;
use mesh30k_api::tasks::{LogChunk, LogSource, PartRow};
use mesh30k_ledger::types::NodeId;
use mesh30k_tasks_core::order::RunId;
use mesh30k_tasks_core::status::TaskState;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::{LogStream, OutputIndex};

use super::context::CallError;
use super::error::TaskError;
use super::task::Task;
use crate::services::blocking;
use crate::wire::{LOG_BYTES_MAX, TaskAnswer, TaskCall};

/// Timeout of a request for a log. It is short, because a sleeping host delays the client's other requests.
const LOG_TIMEOUT: Duration = Duration::from_secs(3);

impl Task {
    /// Lists up to `limit` parts that are running or queued on a host.
    #[must_use]
    pub fn running_parts(&self, limit: usize) -> Vec<PartRow> {
        let record = self.0.task.record();
        if record.state() != TaskState::Running {
            return Vec::new();
        }
        let placed = record.waiting().iter().copied().filter(|part| record.current_run(*part).is_some());
        let placed: Vec<u32> = placed.take(limit).collect();
        drop(record);
        placed.into_iter().flat_map(|part| self.parts(part, 1)).collect()
    }

    /// Reads a piece of a part's stream, from the byte `offset`. It does not wait for new output.
    ///
    /// # Errors
    /// Fails if the part does not exist, its host does not answer, or its result has been evicted.
    pub async fn log(&self, part: u32, stream: LogStream, offset: u64) -> Result<LogChunk, TaskError> {
        let (is_running, run) = {
            let record = self.0.task.record();
            (record.state() == TaskState::Running, record.current_run(part))
        };
        let row =
            self.parts(part, 1).pop().ok_or_else(|| TaskError::NotFound(format!("part {part} does not exist")))?;
        if row.result.is_some() {
            let lease = self.peek_output(part).await?;
            let bytes = blocking(move || read_stream(File::open(lease.path())?, stream, offset)).await;
            let bytes = bytes.map_err(|error| TaskError::Unavailable(format!("cannot read the output: {error}")))?;
            return Ok(LogChunk { source: None, has_ended: true, data: Content::new(bytes) });
        }
        let has_ended = !is_running || row.failure.is_some();
        let Some((on, run)) = run.filter(|_| !has_ended) else {
            return Ok(LogChunk { source: None, has_ended, data: Content::default() });
        };
        let bytes = self.live_log(on.host, run, stream, offset).await;
        let bytes = bytes.map_err(|failure| TaskError::Unavailable(failure.to_string()))?;
        let source = LogSource { host: on.host, attempt: run.attempt };
        Ok(LogChunk { source: Some(source), has_ended, data: Content::new(bytes) })
    }

    async fn live_log(&self, host: NodeId, run: RunId, stream: LogStream, offset: u64) -> Result<Vec<u8>, Failure> {
        let context = &self.0.context;
        if host == context.services.me() {
            return context.executor.log((host, run), stream, offset).await;
        }
        match context.call(host, &TaskCall::Log { run, stream, offset }, LOG_TIMEOUT).await {
            Ok(TaskAnswer::Log(bytes)) if bytes.len() <= LOG_BYTES_MAX => Ok(bytes),
            Ok(_) => Err(CallError::unexpected_answer().into_failure(host)),
            Err(error) => Err(error.into_failure(host)),
        }
    }
}

fn read_stream(mut archive: impl Read + Seek, stream: LogStream, offset: u64) -> io::Result<Vec<u8>> {
    let index = OutputIndex::read(&mut archive)?;
    let (start, length) = match stream {
        LogStream::Stdout => (0, index.stdout_bytes),
        LogStream::Stderr => (index.stdout_bytes, index.stderr_bytes),
    };
    let position = archive.stream_position()?.saturating_add(start).saturating_add(offset.min(length));
    archive.seek(SeekFrom::Start(position))?;
    let mut bytes = Vec::new();
    archive.take(length.saturating_sub(offset).min(LOG_BYTES_MAX as u64)).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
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
}
