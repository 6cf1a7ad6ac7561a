//! `task logs`: prints both streams of a task's finished and running parts to stdout.
//!
//! The tails of attempts without a result come first. They and the logs of stopped parts always
//! have a heading, so that they cannot be mistaken for a finished part's.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use mesh30k_api::routes;
use mesh30k_api::tasks::{PartRow, StoppedLog, StoppedLogs, StoppedParams, TaskStatus};
use mesh30k_client::ApiClient;
use mesh30k_client::tasks::stream_name;
use mesh30k_ledger::types::NodeId;
use mesh30k_types::output::LogStream;
use serde_json::{Value, json};

use super::delivery::archive::{Archive, is_gone};
use super::delivery::ended_parts::EndedParts;
use super::delivery::live::LivePart;
use super::delivery::streams::{ClosedStdout, write_stdout};
use super::reconnect::retrying;
use super::report::part_label;
use crate::member_names::{node_name, with_names};
use crate::output::note;
use crate::render::{Output, emit_line, program_stdout};
use crate::session::Session;

/// Receives the pieces of the logs.
type Sink<'a> = dyn FnMut(&PartRow, LogStream, &[u8]) -> Result<()> + 'a;

/// The logs that a command asks for.
#[derive(Clone)]
pub(super) struct Logs {
    pub(super) session: Session,
    pub(super) client: ApiClient,
    pub(super) task: TaskStatus,
    pub(super) only: Option<u32>,
    pub(super) follows: bool,
}

/// The position of a command in the logs.
struct Reader<'a> {
    logs: &'a Logs,
    sink: &'a mut Sink<'a>,
    live: BTreeMap<u32, LivePart>,
    stopped: &'a [(PartRow, StoppedLog)],
    /// The hosts whose logs were unavailable in the last round.
    unavailable: BTreeSet<Option<NodeId>>,
}

impl Logs {
    pub(super) fn output(self) -> Output {
        let for_json = self.clone();
        let mut out = Output::lazy(move || for_json.collect());
        out.lazy_text(move |_| match self.print() {
            Err(error) if error.is::<ClosedStdout>() => Ok(()),
            printed => printed,
        });
        out
    }

    /// Like `tail`, adds headings if there are several parts.
    fn print(&self) -> Result<()> {
        let stopped = self.stopped()?;
        for (row, log) in &stopped {
            self.print_stopped(row, log)?;
        }

        let has_headings = (self.task.parts > 1 && self.only.is_none()) || !stopped.is_empty();
        let mut stdout = program_stdout()?;
        let mut source = None;
        let mut is_mid_line = false;
        self.read(&stopped, &mut |row, stream, bytes| {
            let is_new_source = source.replace((row.part, stream)) != Some((row.part, stream));
            if is_new_source {
                stdout.reset();
            }
            if is_new_source && is_mid_line {
                emit_line("");
            }
            if is_new_source && (has_headings || row.is_stopped()) {
                let stopped_on = row.host.filter(|_| row.is_stopped());
                let place = stopped_on
                    .map(|host| format!(" stopped on {},", node_name(&self.session, host)));
                let place = place.unwrap_or_default();
                emit_line(format_args!(
                    "==> {},{place} {} <==",
                    part_label(row),
                    stream_name(stream)
                ));
            }

            is_mid_line = !bytes.ends_with(b"\n");
            write_stdout(&mut stdout, bytes)
        })
    }

    /// Fetches the tails of the attempts that have no result, and says which are missing.
    fn stopped(&self) -> Result<Vec<(PartRow, StoppedLog)>> {
        let id = &self.task.id;
        let query = StoppedParams { part: self.only };
        let StoppedLogs {
            logs,
            unavailable,
            omitted,
        } = self
            .client
            .call(routes::STOPPED_LOGS.at(id).query(&query))?;

        for reason in unavailable {
            note(format_args!(
                "the logs of stopped attempts may be missing: {}",
                with_names(&self.session, &reason)
            ));
        }
        if omitted > 0 {
            note(format_args!(
                "{omitted} more stopped attempts are not shown; select a part with --part"
            ));
        }

        let rows = logs.into_iter().map(|log| {
            let row = self.client.task_parts_page(id, log.part, 1)?.pop();
            Ok((
                row.with_context(|| format!("the node does not list part {}", log.part))?,
                log,
            ))
        });
        rows.collect()
    }

    fn print_stopped(&self, row: &PartRow, log: &StoppedLog) -> Result<()> {
        let host = node_name(&self.session, log.source.host);
        for (stream, tail) in [
            (LogStream::Stdout, &log.stdout),
            (LogStream::Stderr, &log.stderr),
        ] {
            let bytes = tail.data.clone().into_bytes()?;
            if bytes.is_empty() {
                continue;
            }

            let start = if tail.offset > 0 {
                format!(" from byte {}", tail.offset)
            } else {
                String::new()
            };
            emit_line(format_args!(
                "==> {}, stopped on {host}, {}{start} <==",
                part_label(row),
                stream_name(stream)
            ));
            write_stdout(&mut program_stdout()?, &bytes)?;
            if !bytes.ends_with(b"\n") {
                emit_line("");
            }
        }
        Ok(())
    }

    fn collect(&self) -> Result<Vec<Value>> {
        let stopped = self.stopped()?;
        let empty = |row: &PartRow| (row.name.clone(), row.is_stopped(), Vec::new(), Vec::new());
        let mut parts: BTreeMap<_, _> = stopped
            .iter()
            .map(|(row, _)| (row.part, empty(row)))
            .collect();

        self.read(&stopped, &mut |row, stream, bytes| {
            let (_, _, stdout, stderr) = parts.entry(row.part).or_insert_with(|| empty(row));
            let log = if stream == LogStream::Stdout {
                stdout
            } else {
                stderr
            };
            log.extend_from_slice(bytes);
            Ok(())
        })?;

        let rows = parts.iter().map(|(part, (name, is_stopped, stdout, stderr))| {
            let stdout = String::from_utf8_lossy(stdout);
            let stderr = String::from_utf8_lossy(stderr);
            let attempts: Vec<_> = stopped.iter().map(|(_, log)| log).filter(|log| log.part == *part).collect();
            json!({
                "part": part, "name": name, "is_stopped": is_stopped, "stdout": stdout, "stderr": stderr,
                "stopped": attempts,
            })
        });
        Ok(rows.collect())
    }

    fn read<'a>(
        &'a self,
        stopped: &'a [(PartRow, StoppedLog)],
        sink: &'a mut Sink<'a>,
    ) -> Result<()> {
        let mut reader = Reader {
            logs: self,
            sink,
            live: BTreeMap::new(),
            stopped,
            unavailable: BTreeSet::new(),
        };

        if !self.follows {
            let rows = match self.only {
                Some(part) => self.client.task_parts_page(&self.task.id, part, 1)?,
                None => self.client.task_parts(&self.task.id)?,
            };
            for row in &rows {
                reader.read_ended(row)?;
            }
            return reader.read_running();
        }

        let mut task = self.task.clone();
        let mut ended = EndedParts::default();
        while let Some(rows) = ended.next(&self.client, &mut task)? {
            for row in rows.iter().filter(|row| self.selects(row)) {
                reader.read_ended(row)?;
                if self.only.is_some() {
                    return Ok(());
                }
            }
            reader.read_running()?;
        }
        Ok(())
    }

    fn selects(&self, row: &PartRow) -> bool {
        self.only.is_none_or(|part| part == row.part)
    }

    fn note_unavailable(&self, row: &PartRow, reason: &impl std::fmt::Display) {
        note(format_args!(
            "no log of {}: {}",
            part_label(row),
            with_names(&self.session, &reason.to_string())
        ));
    }
}

impl Reader<'_> {
    fn read_ended(&mut self, row: &PartRow) -> Result<()> {
        let Logs { client, task, .. } = self.logs;
        let mut live = self
            .live
            .remove(&row.part)
            .unwrap_or_else(|| LivePart::new(false));

        if row.result.is_none() {
            if self.stopped.iter().any(|(_, log)| log.part == row.part) {
                return Ok(());
            }
            if let Some(failure) = &row.failure {
                self.logs.note_unavailable(row, failure);
            }
            if row.failure.is_none() && row.host.is_some() && task.ended.is_some() {
                self.logs
                    .note_unavailable(row, &"it was stopped, and no tail of its log was received");
            }
            return Ok(());
        }

        let mut archive = match Archive::open(client, task.id, row) {
            Err(error) if is_gone(&error) => {
                self.logs.note_unavailable(row, &error);
                return Ok(());
            }
            archive => archive?,
        };

        live.reconcile(client, task.id, row)?;
        let index = archive.read_index()?;
        live.stdout
            .print_rest(&mut archive, index.stdout_bytes, |stream, bytes| {
                (self.sink)(row, stream, bytes)
            })?;
        live.stderr
            .print_rest(&mut archive, index.stderr_bytes, |stream, bytes| {
                (self.sink)(row, stream, bytes)
            })?;
        Ok(archive.close()?)
    }

    /// Polls each running part once. Skips the other parts of a host that has failed to answer.
    fn read_running(&mut self) -> Result<()> {
        let Logs { client, task, .. } = self.logs;
        let already_noted = std::mem::take(&mut self.unavailable);
        for row in retrying(|| client.call(routes::RUNNING_PARTS.at(&task.id)))? {
            if !self.logs.selects(&row) || self.unavailable.contains(&row.host) {
                continue;
            }

            let live = self
                .live
                .entry(row.part)
                .or_insert_with(|| LivePart::new(false));
            let error = live.poll(client, &task.id, row.part, |stream, bytes| {
                (self.sink)(&row, stream, bytes)
            })?;

            let Some(error) = error else { continue };
            self.unavailable.insert(row.host);
            if !already_noted.contains(&row.host) {
                self.logs.note_unavailable(&row, &error);
            }
        }
        Ok(())
    }
}
