//! Delivers a task's results: streams each part's stdout, stderr and files to their local places, in order.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal as _, Read as _};
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, bail};
use mesh30k_api::tasks::{TaskState, TaskStatus};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::Hash;
use mesh30k_terminal::count;
use mesh30k_types::output::{Exit, OutputIndex};

use super::archive::Archive;
use super::output_dir::OutputDir;
use super::progress::Progress;
use super::reconnect::retrying;
use super::report::{self, Extra};
use crate::member_names::with_names;
use crate::output::{note, sentence};
use crate::render::{Output, emit, raw_stdout};
use crate::session::Session;

/// The reader of stdout has exited, as `head` does.
#[derive(Debug, thiserror::Error)]
#[error("stdout is closed")]
pub(super) struct ClosedStdout;

/// The state of one command that fetches a task's results.
pub(super) struct Delivery {
    session: Session,
    client: ApiClient,
    task: TaskStatus,
    /// Receives the program's stdout.
    stdout: File,
    /// Whether the command has followed the task to its end.
    has_followed: bool,
    dir: Option<OutputDir>,
    progress: Progress,
    /// The parts whose exit code is not zero.
    failures: Vec<(u32, Exit)>,
    /// Number of output files that were skipped because there is no output directory.
    unsaved_files: usize,
    /// The first requested part that has no result.
    missing: Option<u32>,
    /// The hash of each delivered archive, by part.
    delivered: BTreeMap<u32, Hash>,
}

impl Delivery {
    /// Prepares to write files to `output`, or else to the directory that the task records.
    pub(super) fn new(client: ApiClient, task: TaskStatus, output: Option<&Path>, session: &Session) -> Result<Self> {
        let dir = output.or(task.output_dir.as_deref().map(Path::new)).map(OutputDir::open).transpose();
        let dir = dir.map_err(|error| with_advice(&task, error))?;
        let stdout = raw_stdout()?;
        let progress = Progress::default();
        let failures = Vec::new();
        Ok(Self {
            session: session.clone(),
            client,
            task,
            stdout,
            has_followed: false,
            dir,
            progress,
            failures,
            unsaved_files: 0,
            missing: None,
            delivered: BTreeMap::new(),
        })
    }

    /// Delivers each part as soon as it has a result, until the task ends.
    pub(super) fn follow(mut self) -> Result<Self> {
        self.has_followed = true;
        let result = self.deliver_all();
        self.conclude(result)
    }

    /// Delivers the parts that already have a result, or `only` one of them.
    pub(super) fn fetch_finished(mut self, only: Option<u32>) -> Result<Self> {
        if let Some(part) = only.filter(|part| *part >= self.task.parts) {
            bail!("the task has no part {part}; its parts are 0 to {}", self.task.parts.saturating_sub(1));
        }
        let result = self.deliver_finished(only);
        self.conclude(result)
    }

    /// Prints the bill and everything that went wrong, and returns the program's exit code.
    pub(super) fn finish(self, extra: Extra) -> Result<u8> {
        let id = self.task.id.short();
        emit(self.report(extra))?;
        report::liars(&self.task).iter().for_each(note);
        if let Some((part, exit)) = self.failures.first() {
            note(self.describe_failure(*part, exit));
        }
        if self.unsaved_files > 0 {
            let files = count(self.unsaved_files, "file");
            note(format_args!(
                "the program wrote {files}; to save the output, run `mesh30k task result {id} --out DIR`"
            ));
        }
        self.check_delivered()?;
        if let Some(part) = self.missing {
            bail!(with_names(&self.session, &report::incomplete(&self.task, part)));
        }
        self.dir.as_ref().map_or(Ok(()), OutputDir::check)?;
        Ok(self.failures.first().map_or(0, |(_, exit)| exit.code()))
    }

    /// Returns the bill. The JSON report of a followed task also waits for the refund, so that its amounts are final.
    fn report(&self, extra: Extra) -> Output {
        let client = self.client.clone();
        let mut task = self.task.clone();
        let has_followed = self.has_followed;
        let mut out = Output::lazy(move || {
            while has_followed && !task.is_settled {
                let polled = retrying(|| client.poll_task(&task.id, task.version));
                task = polled.map_err(|error| with_advice(&task, error.into()))?;
            }
            report::whole(&client, &task, extra)
        });
        out.hint(report::summary(&self.task, &report::hosts(&self.session, &self.client, &self.task)));
        out
    }

    fn conclude(mut self, result: Result<()>) -> Result<Self> {
        self.progress.end_line();
        result.map_err(|error| with_advice(&self.task, error))?;
        Ok(self)
    }

    fn deliver_all(&mut self) -> Result<()> {
        let client = self.client.clone();
        for part in 0..self.task.parts {
            let Some(archive) = self.wait_for(&client, part)? else {
                self.missing = Some(part);
                break;
            };
            self.deliver(part, archive)?;
            self.progress.draw(&self.task, self.task.parts_done.max(part + 1));
        }
        while self.task.state == TaskState::Running {
            self.task = retrying(|| client.poll_task(&self.task.id, self.task.version))?;
        }
        Ok(())
    }

    fn deliver_finished(&mut self, only: Option<u32>) -> Result<()> {
        let client = self.client.clone();
        for row in client.task_parts(&self.task.id)?.iter().filter(|row| only.is_none_or(|part| part == row.part)) {
            let archive = if row.result.is_some() { Archive::open(&client, self.task.id, row.part)? } else { None };
            match archive {
                Some(archive) => self.deliver(row.part, archive)?,
                None => self.missing = self.missing.or(Some(row.part)),
            }
        }
        Ok(())
    }

    /// Waits for a part's result. Returns `None` if the task has ended without it.
    fn wait_for<'a>(&mut self, client: &'a ApiClient, part: u32) -> Result<Option<Archive<'a>>> {
        loop {
            let refusal = match Archive::open(client, self.task.id, part) {
                Ok(None) if self.task.state == TaskState::Running => None,
                Ok(archive) => return Ok(archive),
                Err(error @ ClientError::Refused(_)) => Some(error),
                Err(error) => return Err(error.into()),
            };
            self.task = retrying(|| client.task(&self.task.id))?;
            match refusal {
                None => self.progress.update(&self.session, &self.task),
                Some(_) if matches!(self.task.state, TaskState::Failed | TaskState::Cancelled) => return Ok(None),
                Some(error) => return Err(error.into()),
            }
        }
    }

    fn deliver(&mut self, part: u32, mut archive: Archive<'_>) -> Result<()> {
        let index =
            OutputIndex::read(&mut archive).with_context(|| format!("cannot read the result of part {part}"))?;
        self.progress.clear();
        self.copy_stdout(&mut archive, index.stdout_bytes)?;
        self.copy_stderr(&mut archive, index.stderr_bytes)?;
        if index.exit.code() != 0 {
            self.failures.push((part, index.exit));
        }
        if let Some(dir) = &mut self.dir {
            for (path, bytes) in &index.files {
                dir.save(part, path, |file| archive.copy_to(*bytes, file))?;
            }
        } else {
            self.unsaved_files += index.files.len();
        }
        // Only a response that was read to its end leaves the connection open for the next part.
        io::copy(&mut archive, &mut io::sink())?;
        self.delivered.insert(part, archive.hash());
        Ok(())
    }

    /// Fails if a part was delivered and then ran again with another result, because its host was caught lying.
    fn check_delivered(&self) -> Result<()> {
        let rows = if self.task.liars.is_empty() { Vec::new() } else { self.client.task_parts(&self.task.id)? };
        for row in rows {
            let current = row.result.map(|result| result.output.hash);
            if self.delivered.get(&row.part).is_some_and(|delivered| Some(*delivered) != current) {
                bail!(
                    "discard this output: part {} came from a host that was caught lying later; get the correct output \
                     with `mesh30k task result {}`",
                    row.part,
                    self.task.id.short()
                );
            }
        }
        Ok(())
    }

    fn copy_stdout(&mut self, archive: &mut Archive<'_>, bytes: u64) -> Result<()> {
        let stdout = &mut self.stdout;
        match archive.copy_to(bytes, stdout) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Err(ClosedStdout.into()),
            copied => copied.context("the output could not be written")?,
        }
        if bytes > 0 && stdout.is_terminal() && io::stderr().is_terminal() {
            self.progress.wrote_to_terminal(archive.is_after_newline());
        }
        Ok(())
    }

    fn copy_stderr(&mut self, archive: &mut Archive<'_>, bytes: u64) -> io::Result<()> {
        let mut stderr = archive.by_ref().take(bytes);
        if io::copy(&mut stderr, &mut io::stderr()).is_err() {
            // A closed stderr must not cost the user the output files.
            io::copy(&mut stderr, &mut io::sink())?;
        }
        if bytes > 0 && io::stderr().is_terminal() {
            self.progress.wrote_to_terminal(archive.is_after_newline());
        }
        Ok(())
    }

    fn describe_failure(&self, part: u32, exit: &Exit) -> String {
        // The name is optional, so a failed request is not an error.
        let rows = self.client.task_parts(&self.task.id).unwrap_or_default();
        let who = match rows.iter().find(|row| row.part == part && !row.name.is_empty()) {
            Some(row) => format!("part {part} ({})", row.name),
            None => format!("part {part}"),
        };
        match self.failures.len() {
            1 => format!("{who} {exit}"),
            failed => format!("{failed} parts failed; {who} {exit}"),
        }
    }
}

/// Tells the user that a failed delivery has not lost the result.
fn with_advice(task: &TaskStatus, error: anyhow::Error) -> anyhow::Error {
    if error.is::<ClosedStdout>() {
        return error;
    }
    let cause = sentence(&error);
    let id = task.id.short();
    anyhow!("{cause}\nThe node keeps the task and its result. Fetch it with `mesh30k task result {id} [--out DIR]`.")
}
