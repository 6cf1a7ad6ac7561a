//! `task logs`: prints both streams of a task's finished and running parts to stdout.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Write as _};

use anyhow::{Context as _, Result};
use mesh30k_api::tasks::{PartRow, TaskStatus};
use mesh30k_client::ApiClient;
use mesh30k_client::tasks::stream_name;
use mesh30k_ledger::types::NodeId;
use mesh30k_types::output::LogStream;
use serde_json::{Value, json};

use super::archive::{Archive, is_gone};
use super::delivery::ClosedStdout;
use super::ended_parts::EndedParts;
use super::live::LivePart;
use super::reconnect::retrying;
use super::report::part_label;
use crate::member_names::with_names;
use crate::output::note;
use crate::render::{Output, emit_line};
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
        let has_headings = self.task.parts > 1 && self.only.is_none();
        let mut source = None;
        let mut is_mid_line = false;
        self.read(&mut |row, stream, bytes| {
            let is_new_source = source.replace((row.part, stream)) != Some((row.part, stream));
            if is_new_source && is_mid_line {
                emit_line("");
            }
            if is_new_source && has_headings {
                emit_line(format_args!("==> {}, {} <==", part_label(row), stream_name(stream)));
            }
            is_mid_line = !bytes.ends_with(b"\n");
            match io::stdout().write_all(bytes).and_then(|()| io::stdout().flush()) {
                Err(error) if error.kind() == ErrorKind::BrokenPipe => Err(ClosedStdout.into()),
                written => written.context("the output could not be written"),
            }
        })
    }

    fn collect(&self) -> Result<Vec<Value>> {
        let mut parts = BTreeMap::new();
        self.read(&mut |row, stream, bytes| {
            let (_, stdout, stderr) =
                parts.entry(row.part).or_insert_with(|| (row.name.clone(), Vec::new(), Vec::new()));
            let log = if stream == LogStream::Stdout { stdout } else { stderr };
            log.extend_from_slice(bytes);
            Ok(())
        })?;
        let rows = parts.iter().map(|(part, (name, stdout, stderr))| {
            let stdout = String::from_utf8_lossy(stdout);
            let stderr = String::from_utf8_lossy(stderr);
            json!({ "part": part, "name": name, "stdout": stdout, "stderr": stderr })
        });
        Ok(rows.collect())
    }

    fn read<'a>(&'a self, sink: &'a mut Sink<'a>) -> Result<()> {
        let mut reader = Reader { logs: self, sink, live: BTreeMap::new(), unavailable: BTreeSet::new() };
        if !self.follows {
            let rows = match self.only {
                Some(part) => self.client.task_parts_page(&self.task.id, part, 1)?,
                None => self.client.task_parts(&self.task.id)?,
            };
            rows.iter().try_for_each(|row| reader.read_ended(row))?;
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
        note(format_args!("no log of {}: {}", part_label(row), with_names(&self.session, &reason.to_string())));
    }
}

impl Reader<'_> {
    fn read_ended(&mut self, row: &PartRow) -> Result<()> {
        let Logs { client, task, .. } = self.logs;
        let mut live = self.live.remove(&row.part).unwrap_or_else(|| LivePart::new(false));
        if row.result.is_none() {
            row.failure.iter().for_each(|failure| self.logs.note_unavailable(row, failure));
            if row.failure.is_none() && row.host.is_some() && task.ended.is_some() {
                self.logs.note_unavailable(row, &"it was stopped, and a host discards the log of a stopped part");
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
        live.stdout.print_rest(&mut archive, index.stdout_bytes, |stream, bytes| (self.sink)(row, stream, bytes))?;
        live.stderr.print_rest(&mut archive, index.stderr_bytes, |stream, bytes| (self.sink)(row, stream, bytes))?;
        Ok(archive.close()?)
    }

    /// Polls each running part once. A host that does not answer is asked only once.
    fn read_running(&mut self) -> Result<()> {
        let Logs { client, task, .. } = self.logs;
        let already_noted = std::mem::take(&mut self.unavailable);
        for row in retrying(|| client.running_parts(&task.id))? {
            if !self.logs.selects(&row) || self.unavailable.contains(&row.host) {
                continue;
            }
            let live = self.live.entry(row.part).or_insert_with(|| LivePart::new(false));
            let error = live.poll(client, &task.id, row.part, |stream, bytes| (self.sink)(&row, stream, bytes))?;
            let Some(error) = error else { continue };
            self.unavailable.insert(row.host);
            if !already_noted.contains(&row.host) {
                self.logs.note_unavailable(&row, &error);
            }
        }
        Ok(())
    }
}
