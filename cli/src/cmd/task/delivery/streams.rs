//! Writes a task's stdout and stderr to those of this process.

use std::io::{self, ErrorKind, Write as _};

use anyhow::{Context as _, Result};
use mesh30k_api::tasks::PartRow;
use mesh30k_terminal::{ByteStream, Escapes};
use mesh30k_types::output::LogStream;

use super::labels::LabelledLines;
use super::progress::Progress;
use crate::render::program_stdout;

/// The reader of stdout has exited, as `head` does.
#[derive(Debug, thiserror::Error)]
#[error("stdout is closed")]
pub(crate) struct ClosedStdout;

/// This process's stdout and stderr.
pub(crate) struct LocalStreams {
    pub(crate) stdout: ByteStream,
    stderr: ByteStream,
    /// True in the collector, whose stdout nobody reads.
    pub(super) is_discarded: bool,
    /// The lines of stdout and of stderr, for a task with `--all`.
    labels: Option<(LabelledLines, LabelledLines)>,
    pub(crate) progress: Progress,
}

impl LocalStreams {
    pub(crate) fn open(is_labelled: bool) -> io::Result<Self> {
        let stdout = program_stdout()?;
        let stderr = ByteStream::stderr(Escapes::Colours)?;
        let lines_of = |stream: &ByteStream| LabelledLines::new(stream.is_terminal());
        let labels = is_labelled.then(|| (lines_of(&stdout), lines_of(&stderr)));
        Ok(Self {
            stdout,
            stderr,
            is_discarded: false,
            labels,
            progress: Progress::default(),
        })
    }

    /// Keeps the colours of the output so far from affecting what follows.
    pub(crate) fn reset(&mut self) {
        self.stdout.reset();
        self.stderr.reset();
    }

    /// Prints a part's bytes, with its label if the task has labels.
    pub(super) fn print_of(
        &mut self,
        row: &PartRow,
        stream: LogStream,
        bytes: &[u8],
    ) -> Result<()> {
        let Some((stdout, stderr)) = &mut self.labels else {
            return self.print(stream, bytes);
        };
        let lines = if stream == LogStream::Stdout {
            stdout
        } else {
            stderr
        };
        let labelled = lines.push(row.part, &row.name, bytes);
        self.print(stream, &labelled)
    }

    pub(super) fn end_lines_of(&mut self, row: &PartRow) -> Result<()> {
        let Some((stdout, stderr)) = &mut self.labels else {
            self.reset();
            return Ok(());
        };
        let stdout_rest = stdout.finish(row.part, &row.name);
        let stderr_rest = stderr.finish(row.part, &row.name);
        self.print(LogStream::Stdout, &stdout_rest)?;
        self.print(LogStream::Stderr, &stderr_rest)
    }

    pub(crate) fn print(&mut self, stream: LogStream, bytes: &[u8]) -> Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        self.progress.clear();
        match stream {
            LogStream::Stdout => write_stdout(&mut self.stdout, bytes)?,
            // Ignore write errors, so that the output files are still saved if stderr is closed.
            LogStream::Stderr => drop(self.stderr.write_all(bytes)),
        }
        Ok(())
    }
}

/// Fails with [`ClosedStdout`] if the reader has exited.
pub(crate) fn write_stdout(stdout: &mut ByteStream, bytes: &[u8]) -> Result<()> {
    match stdout.write_all(bytes) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Err(ClosedStdout.into()),
        written => written.context("the output could not be written"),
    }
}
