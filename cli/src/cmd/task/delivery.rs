//! Delivers a task's results. Files are saved as their parts end. Stdout and stderr follow in the
//! order of the parts.
//!
//! The node protects each result from eviction until it is acknowledged here, so a full disk loses
//! nothing. Files are synced before the acknowledgement, so a power loss loses nothing either.
//!
//! The submodules download outputs, choose where they go, and print live output and progress.

pub(super) mod archive;
pub(super) mod collector;
pub(super) mod destination;
pub(super) mod ended_parts;
pub(super) mod failures;
pub(super) mod group;
mod labels;
pub(super) mod live;
mod live_group;
mod local_time;
mod majority;
pub(super) mod output_dir;
pub(super) mod progress;
mod provenance;
pub(super) mod recording;
pub(super) mod streams;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Seek as _, Write as _};
use std::path::Path;

use anyhow::{Result, anyhow, bail};
use mesh30k_api::tasks::{PartRow, RESULTS_PAGE_MAX, TaskSpec, TaskState, TaskStatus};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::Hash;
use mesh30k_tasks_core::spec::layout::PartDirs;
use mesh30k_terminal::{count, sentence};
use mesh30k_types::output::{Exit, Omission, OutputIndex, PathSample, is_setting};
use tempfile::SpooledTempFile;

use self::archive::{Archive, ArchiveBytes, is_gone};
use self::destination::{Destination, results_dir};
use self::ended_parts::EndedParts;
use self::failures::{Failures, Tail};
use self::live::LivePart;
use self::live_group::LiveGroup;
use self::local_time::local_time;
use self::output_dir::{Consent, Ending, Origin, OutputDir, Producer, Remedy};
use self::recording::Recording;
use self::streams::{ClosedStdout, LocalStreams};
use super::limits::HigherLimits;
use super::reconnect::retrying;
use super::report;
use crate::member_names::with_names;
use crate::output::note;
use crate::render::{Output, emit};
use crate::session::Session;

/// Maximum memory for buffering the output of parts that wait for an earlier part. Output beyond
/// this limit is fetched again when its turn comes.
const BUFFERED_BYTES_MAX: u64 = 32 << 20;
/// A failed part's stderr that is larger than this waits in a temporary file.
const HELD_STDERR_BYTES_MAX: usize = 8 << 20;

/// The state of one command that fetches a task's results.
pub(super) struct Delivery {
    session: Session,
    client: ApiClient,
    task: TaskStatus,
    streams: LocalStreams,
    destination: Option<Destination>,
    /// After a retry into the task's own directory, the parts that had succeeded before it.
    kept_parts: Option<BTreeSet<u32>>,
    /// The live output of the part whose streams are printed next.
    live: Option<LivePart>,
    live_group: Option<LiveGroup>,
    /// The part that the command has asked for, if it is not the whole task.
    only: Option<u32>,
    /// The part whose streams are printed next.
    next_part: u32,
    /// The parts after `next_part` that have already ended.
    waiting: BTreeMap<u32, Waiting>,
    buffered_bytes: u64,
    /// The delivered parts that are still to be acknowledged, so that the node may evict their
    /// archives.
    unacknowledged: Vec<u32>,
    outcome: Outcome,
    recording: Recording,
}

/// A part whose files are saved, and whose streams are not printed yet.
struct Waiting {
    row: PartRow,
    /// The part's index without its file list, and its stdout followed by its stderr. `None` if
    /// they must be fetched again.
    buffered: Option<(OutputIndex, Vec<u8>)>,
}

/// What the delivery has found so far.
#[derive(Default)]
struct Outcome {
    failures: Failures,
    higher_limits: HigherLimits,
    /// The first exit code that is not zero.
    exit_code: Option<u8>,
    /// The first requested part that has not ended.
    unfinished: Option<u32>,
    /// Number of parts that have ended, but whose result is not available.
    lost_parts: usize,
    /// Number of parts that had succeeded before the retry, and whose result the node has evicted.
    evicted_parts: usize,
    /// Number of output files that were skipped because there is no output directory.
    unsaved_files: usize,
    /// The paths that the hosts did not return, by reason.
    omitted: BTreeMap<Omission, PathSample>,
    /// Number of parts that were stopped, and of their incomplete files.
    stopped_parts: usize,
    stopped_files: usize,
    /// True if stdout has received live output that the result does not contain.
    is_stdout_wrong: bool,
    /// The hash of each delivered archive, by part.
    delivered: BTreeMap<u32, Hash>,
}

impl Outcome {
    fn add_omitted(&mut self, index: &OutputIndex) {
        for (omission, paths) in &index.omitted {
            self.omitted.entry(*omission).or_default().merge(paths);
        }
    }
}

impl Delivery {
    /// Prepares to write files to `output`, or else to the directories that the task records.
    pub(super) fn new(
        client: ApiClient,
        task: TaskStatus,
        output: Option<&Path>,
        consent: Consent,
        session: &Session,
    ) -> Result<Self> {
        let destination = open_destination(&client, &task, output, consent)
            .map_err(|error| with_advice(&task, error))?;
        let streams = LocalStreams::open(group::is_labelled(&task))?;
        Ok(Self {
            session: session.clone(),
            client,
            task,
            streams,
            destination,
            kept_parts: None,
            live: None,
            live_group: None,
            only: None,
            next_part: 0,
            waiting: BTreeMap::new(),
            buffered_bytes: 0,
            unacknowledged: Vec::new(),
            outcome: Outcome::default(),
            recording: Recording::default(),
        })
    }

    /// Prints output while the program runs: all labelled lines, or else the output of the only
    /// part or of rank 0. Compared output must wait for the vote.
    pub(super) fn stream_live(&mut self, spec: &TaskSpec) {
        if group::is_compared(&self.task) {
            return;
        }
        if group::is_labelled(&self.task) {
            self.live_group = Some(LiveGroup::new(spec.options.together));
        } else if self.task.parts == 1 || spec.program.connectivity().ranks.is_some() {
            let mut live = LivePart::new(!self.streams.stdout.is_terminal());
            // Otherwise, it connects after the first poll, which spares a short job the tunnel.
            if spec.options.streams_stdin {
                live.connect(&self.client, self.task.id);
            }
            self.live = Some(live);
        }
    }

    /// Marks this as the delivery of a retry into the same directory. `earlier` has the parts from
    /// before the retry. Those that succeeded were already delivered, so it is no error if the node
    /// has evicted them.
    pub(super) fn continue_after(&mut self, earlier: &[PartRow]) {
        let succeeded = earlier.iter().filter(|row| {
            row.result
                .as_ref()
                .is_some_and(|it| it.exit == Exit::Code(0))
        });
        self.kept_parts = Some(succeeded.map(|row| row.part).collect());
    }

    /// Delivers each part as soon as it has a result, until the task ends.
    pub(super) fn follow(mut self) -> Result<Self> {
        let result = self.deliver_all();
        self.conclude(result)
    }

    /// Delivers the parts that have ended since the last call. Returns `true` once the whole task
    /// is delivered. This is for the collector, so stdout is saved as a file. A part with stdout stays
    /// unread, so that `task wait` can still print it.
    pub(super) fn catch_up(&mut self, ended: &mut EndedParts) -> Result<bool> {
        self.streams.is_discarded = true;
        while let Some(rows) = ended.next(&self.client, &mut self.task)? {
            let is_last_page = rows.len() < RESULTS_PAGE_MAX;
            self.deliver_ended(rows)?;
            if is_last_page && !self.task.state.has_ended() {
                return Ok(false);
            }
        }
        self.deliver_rest()?;
        self.complete_files();
        self.check_saved()?;
        Ok(true)
    }

    /// Says which files this delivery has replaced, renamed or left beside its own, if any.
    pub(super) fn file_warnings(&self) -> Option<String> {
        let warnings = self
            .dirs()
            .flat_map(|dir| [dir.replacements(), dir.renamings()]);
        let leftovers = self.destination.as_ref().and_then(Destination::leftovers);
        let warnings = Vec::from_iter(
            warnings
                .flatten()
                .chain(leftovers)
                .chain(self.recording.warning.clone()),
        );
        (!warnings.is_empty()).then(|| warnings.join("\n"))
    }

    fn dirs(&self) -> impl Iterator<Item = &OutputDir> {
        self.destination.iter().flat_map(Destination::dirs)
    }

    fn complete_files(&mut self) {
        if let Some(destination) = &mut self.destination {
            destination.complete();
        }
        self.save_record();
    }

    /// Delivers the parts that already have a result, or `only` one of them.
    pub(super) fn fetch_finished(mut self, only: Option<u32>) -> Result<Self> {
        report::check_part(&self.task, only)?;
        self.only = only;
        self.next_part = only.unwrap_or(0);
        let client = self.client.clone();
        let task = self.task.clone();
        let result = match only {
            Some(part) => self.deliver(client.task_parts_page(&task.id, part, 1)?),
            None if group::is_compared(&task) => self.deliver_majority(),
            // Concurrent deliveries to one directory must agree on which part wrote a path first.
            None => EndedParts::snapshot(&client, &task, |rows| self.deliver(rows)),
        };
        self.conclude(result)
    }

    /// Prints the bill and everything that went wrong, and returns the program's exit code.
    pub(super) fn finish(mut self) -> Result<u8> {
        let id = self.task.id.short();

        // Print the messages before a failure to update the project is returned.
        let applied = self.check_delivered().and_then(|()| {
            self.destination
                .as_mut()
                .map_or(Ok(()), Destination::update_project)
        });
        if self
            .destination
            .as_ref()
            .is_some_and(Destination::has_staged)
        {
            self.save_record();
        }
        emit(self.report())?;
        for message in self.messages() {
            note(message);
        }
        applied?;

        if self.outcome.is_stdout_wrong {
            bail!(
                "discard this output: it mixes two attempts; get the correct output with \
                 `mesh30k task result {id}`"
            );
        }
        self.check_saved()?;
        if let Some(part) = self.outcome.unfinished {
            bail!(with_names(
                &self.session,
                &report::incomplete(&self.task, part)
            ));
        }

        if self.only.is_none()
            && let Some(group) = self.task.group
        {
            // A group succeeds if it met its minimum, unless the node has evicted a result that it
            // had received.
            let without_result = match group.comparison {
                Some(_) => 0,
                None => self.task.parts.saturating_sub(self.task.parts_done) as usize,
            };
            if group.is_met() && self.outcome.lost_parts <= without_result {
                return Ok(0);
            }
            if let (TaskState::Failed, Some(reason)) = (self.task.state, &self.task.reason) {
                bail!("task {id} failed: {reason}");
            }
        }

        if self.outcome.lost_parts > 0 {
            bail!(
                "task {id} has no result for {}",
                count(self.outcome.lost_parts, "part")
            );
        }
        Ok(self.outcome.exit_code.unwrap_or(0))
    }

    /// Says where the incomplete files are, and which files were refused. This replaces
    /// [`Self::finish`] after Ctrl-C.
    pub(super) fn finish_cancelled(self) {
        let refusals = self.dirs().filter_map(OutputDir::refusal);
        let saved = self.destination.iter().flat_map(Destination::summaries);
        for message in saved.chain(self.file_messages(false)).chain(refusals) {
            note(message);
        }
    }

    /// Says where the files are, and names those that did not come back.
    fn file_messages(&self, has_succeeded: bool) -> Vec<String> {
        let saved = self
            .destination
            .iter()
            .flat_map(|destination| destination.messages(has_succeeded));
        let omitted = self
            .outcome
            .omitted
            .iter()
            .map(|(omission, paths)| format!("warning: {paths}: {omission}"));
        saved
            .chain(omitted)
            .chain(self.recording.warning.clone())
            .chain(self.stopped_message())
            .collect()
    }

    fn stopped_message(&self) -> Option<String> {
        if self.outcome.stopped_parts == 0 {
            return None;
        }

        let id = self.task.id.short();
        let parts = count(self.outcome.stopped_parts, "stopped part");
        let files = count(self.outcome.stopped_files, "incomplete file");
        let dirs: Vec<_> = self
            .dirs()
            .filter_map(|dir| Some(dir.stopped_dir()?.display().to_string()))
            .collect();

        let left = match dirs.first() {
            _ if self.outcome.stopped_files == 0 => "no files".to_owned(),
            Some(_) => format!("{files} in {}", dirs.join(" and ")),
            None => format!("{files}, which `mesh30k task result {id} --out DIR` saves"),
        };
        Some(format!(
            "{parts} left {left}; for the output so far, see `mesh30k task logs {id}`"
        ))
    }

    /// Returns the warnings, failures and hints that follow the bill.
    fn messages(&self) -> Vec<String> {
        let id = self.task.id.short();
        let warnings = self
            .task
            .warnings
            .iter()
            .map(|text| format!("warning: {}", with_names(&self.session, text)));
        let mut messages: Vec<String> = warnings.chain(report::liars(&self.task)).collect();

        let failures = self.outcome.failures.messages(&id);
        let has_failures = !failures.is_empty();
        messages.extend(failures);
        messages.extend(group::start(&self.task));
        if (has_failures || group::is_compared(&self.task)) && self.task.state == TaskState::Done {
            messages.extend(group::minimum(&self.task));
        }

        messages.extend(self.file_messages(!has_failures && self.outcome.unfinished.is_none()));
        if self.outcome.evicted_parts > 0 {
            let parts = count(self.outcome.evicted_parts, "part");
            messages.push(format!(
                "warning: the node has evicted the output of {parts} that succeeded before this \
                 retry, so it was not printed or saved again"
            ));
        }

        if has_failures
            && self.task.group.is_none()
            && self.task.parts_failed > 0
            && self.task.state.has_ended()
        {
            messages.push(
                self.outcome
                    .higher_limits
                    .advice(&id, self.task.resources.is_some()),
            );
        }
        messages
    }

    /// Returns one line with the outcome, the bill and the saved files. The node may still be
    /// paying the bill.
    fn report(&self) -> Output {
        let client = self.client.clone();
        let task = self.task.clone();
        let mut out = Output::lazy(move || report::whole(&client, &task));
        let hosts = report::hosts(&self.session, &self.client, &self.task);
        let mut clauses = vec![report::summary(&self.task, &hosts)];
        clauses.extend(self.destination.iter().flat_map(Destination::summaries));
        out.hint(clauses.join("; "));
        out
    }

    fn conclude(mut self, result: Result<()>) -> Result<Self> {
        self.complete_files();
        self.streams.reset();
        self.streams.progress.finish();
        result.map_err(|error| with_advice(&self.task, error))?;
        Ok(self)
    }

    fn deliver_all(&mut self) -> Result<()> {
        let mut ended = EndedParts::default();
        loop {
            ended.set_waiting(!self.live.as_ref().is_some_and(LivePart::is_following));
            let Some(rows) = ended.next(&self.client, &mut self.task)? else {
                break;
            };
            let is_idle = rows.is_empty();
            self.deliver_ended(rows)?;

            if let Some(live) = &mut self.live {
                self.streams.progress.clear();
                live.follow(&self.client, self.task.id, |stream, bytes| {
                    self.streams.print(stream, bytes)
                })?;
            }
            if let Some(live) = &mut self.live_group {
                let streams = &mut self.streams;
                let is_piped = !streams.stdout.is_terminal();
                live.poll(&self.client, &self.task, is_piped, |row, stream, bytes| {
                    streams.print_of(row, stream, bytes)
                })?;
            }

            if is_idle {
                self.streams
                    .progress
                    .explain_wait(&self.session, &self.task);
            }
            self.streams.progress.draw(&self.task);
        }
        self.deliver_rest()
    }

    /// Delivers parts that have just ended, unless they must wait for a vote.
    fn deliver_ended(&mut self, rows: Vec<PartRow>) -> Result<()> {
        if group::is_compared(&self.task) {
            return Ok(());
        }
        self.deliver(rows)
    }

    /// Delivers what had to wait for the task's end.
    fn deliver_rest(&mut self) -> Result<()> {
        if !group::is_compared(&self.task) {
            return Ok(());
        }
        self.deliver_majority()
    }

    fn deliver(&mut self, rows: Vec<PartRow>) -> Result<()> {
        let delivered = rows.into_iter().try_for_each(|row| self.deliver_part(row));
        if delivered
            .as_ref()
            .is_err_and(anyhow::Error::is::<ClosedStdout>)
        {
            self.unacknowledged.push(self.next_part);
        }

        let mut parts = std::mem::take(&mut self.unacknowledged);
        parts.retain(|part| !self.dirs().any(|dir| dir.is_unsaved(*part)));
        // The background collector acknowledges nothing if it has saved no files, so that the user
        // can still fetch the result.
        if self.streams.is_discarded && self.dirs().next().is_none() {
            parts.clear();
        }

        // Make the files durable before the acknowledgement lets the node evict them.
        if let Some(destination) = &mut self.destination {
            destination.sync()?;
        }
        self.begin_record();
        let acknowledged = retrying(|| self.client.acknowledge_parts(&self.task.id, &parts));
        delivered.and(acknowledged.map_err(Into::into))
    }

    fn deliver_part(&mut self, mut row: PartRow) -> Result<()> {
        if group::is_labelled(&self.task) {
            // Labelled lines need no order, so a slow member does not hold back the others.
            self.next_part = row.part;
            self.live = self
                .live_group
                .as_mut()
                .and_then(|live| live.take(row.part));
        }

        let buffered = self.save_files(&row)?;
        if buffered.is_some() || inline_bytes(&row) > BUFFERED_BYTES_MAX - self.buffered_bytes {
            row.archive = None;
        }
        self.buffered_bytes += inline_bytes(&row);
        self.waiting.insert(row.part, Waiting { row, buffered });

        // Print every waiting part whose turn has come.
        while let Some(Waiting { row, buffered }) = self.waiting.remove(&self.next_part) {
            self.buffered_bytes -= inline_bytes(&row);
            let live = self.live.take();
            match (buffered, &row.failure) {
                (Some((index, streams)), _) => {
                    self.buffered_bytes -= streams.len() as u64;
                    self.print(&row, &index, &mut streams.as_slice(), live.as_ref())?;
                }
                (None, _) if row.result.is_some() => self.fetch_and_print(&row, live)?,
                (None, Some(failure)) => self.record_loss(&row, failure),
                (None, None) => _ = self.outcome.unfinished.get_or_insert(row.part),
            }
            self.streams.end_lines_of(&row)?;
            self.next_part += 1;
        }
        Ok(())
    }

    /// Saves a part's files, if there is an output directory. Returns the part's streams if they
    /// fit in memory.
    fn save_files(&mut self, row: &PartRow) -> Result<Option<(OutputIndex, Vec<u8>)>> {
        let Some(destination) = &mut self.destination else {
            return Ok(None);
        };
        if row.result.is_none() {
            if row.has_failed() {
                destination.retire_earlier_runs(&origin_of(&self.task, row, Ending::Failed))?;
            }
            return Ok(None);
        }

        let mut archive = match Archive::open(&self.client, self.task.id, row) {
            // The loss is reported when the part's streams are due.
            Err(error) if is_gone(&error) => {
                destination.note_evicted(&origin_of(&self.task, row, Ending::Succeeded))?;
                return Ok(None);
            }
            archive => archive?,
        };

        let index = archive.read_index()?;
        let stream_bytes = index.stdout_bytes.saturating_add(index.stderr_bytes);
        let is_buffered =
            self.live.is_none() && stream_bytes <= BUFFERED_BYTES_MAX - self.buffered_bytes;
        let saves_stdout = self.streams.is_discarded && index.stdout_bytes > 0;
        let mut origin = origin_of(&self.task, row, Ending::of(&index.exit));
        if !is_buffered && !saves_stdout && index.paths().next().is_none() {
            archive.close()?;
            destination.retire_earlier_runs(&origin)?;
            return Ok(None);
        }

        origin.is_retried = self
            .kept_parts
            .as_ref()
            .is_some_and(|kept| !kept.contains(&row.part));
        origin.is_repeated = self.kept_parts.is_some() && !origin.is_retried;
        if index.exit == Exit::Stopped {
            let files = index.files.keys().filter(|path| !is_setting(path));
            self.outcome.stopped_files += files.count();
        }

        let mut streams = Vec::new();
        let mut rest_bytes = stream_bytes;
        if is_buffered {
            archive.copy_to(std::mem::take(&mut rest_bytes), &mut streams)?;
        }
        if saves_stdout {
            let mut stdout = streams.as_slice().chain(&mut archive);
            destination.save_stdout(&origin, index.stdout_bytes, &mut stdout)?;
            rest_bytes = rest_bytes.saturating_sub(index.stdout_bytes);
        }
        archive.skip(rest_bytes)?;

        destination.save(&origin, &index, &mut archive)?;
        destination.retire_earlier_runs(&origin)?;
        self.outcome.add_omitted(&index);
        let index = OutputIndex::new(index.exit, index.stdout_bytes, index.stderr_bytes);
        self.outcome.delivered.insert(row.part, archive.finish()?);
        self.buffered_bytes += streams.len() as u64;

        // Acknowledge early, so that the node need not keep large files until a slow earlier part
        // ends. This is not safe while the part's stdout exists only in memory.
        if is_buffered && index.stdout_bytes == 0 && row.part != self.next_part {
            self.unacknowledged.push(row.part);
        }
        Ok(is_buffered.then_some((index, streams)))
    }

    fn fetch_and_print(&mut self, row: &PartRow, mut live: Option<LivePart>) -> Result<()> {
        let client = self.client.clone();
        let is_kept = self
            .kept_parts
            .as_ref()
            .is_some_and(|kept| kept.contains(&row.part));
        let mut archive = match Archive::open(&client, self.task.id, row) {
            Err(error) if is_gone(&error) && is_kept => {
                self.outcome.evicted_parts += 1;
                return Ok(());
            }
            Err(error) if is_gone(&error) && row.is_stopped() => {
                self.outcome.unfinished.get_or_insert(row.part);
                return Ok(());
            }
            Err(error) if is_gone(&error) => {
                self.record_loss(row, &error);
                return Ok(());
            }
            archive => archive?,
        };

        self.streams.progress.clear();
        if let Some(live) = &mut live {
            self.outcome.is_stdout_wrong |= live.reconcile(&client, self.task.id, row)?;
        }
        let index = archive.read_index()?;
        self.print(row, &index, &mut archive, live.as_ref())?;

        if self.outcome.delivered.contains_key(&row.part) {
            return Ok(archive.close()?);
        }
        self.outcome.add_omitted(&index);
        if index.exit == Exit::Stopped {
            self.outcome.stopped_files += index.files.len();
        } else {
            self.outcome.unsaved_files += index.files.len();
        }
        self.outcome.delivered.insert(row.part, archive.finish()?);
        Ok(())
    }

    fn print(
        &mut self,
        row: &PartRow,
        index: &OutputIndex,
        streams: &mut impl ArchiveBytes,
        live: Option<&LivePart>,
    ) -> Result<()> {
        if index.exit == Exit::Stopped {
            return self.print_stopped(row, index, streams, live);
        }

        // The stderr of a failed part waits until it is known whether it repeats an error.
        let has_failed = index.exit != Exit::Code(0);
        let is_held =
            has_failed && self.task.parts > 1 && live.is_none() && !group::is_labelled(&self.task);
        let mut held = SpooledTempFile::new(HELD_STDERR_BYTES_MAX);

        let nothing_printed = LivePart::new(false);
        let live = live.unwrap_or(&nothing_printed);
        let mut tail = Tail::default();
        live.stdout
            .print_rest(streams, index.stdout_bytes, |stream, bytes| {
                self.streams.print_of(row, stream, bytes)
            })?;
        live.stderr
            .print_rest(streams, index.stderr_bytes, |stream, bytes| {
                // Keep the end of stderr for the failure summary. With a single part, it is already
                // printed just above that summary.
                if self.task.parts > 1 {
                    tail.push(bytes);
                }
                if is_held {
                    return Ok(held.write_all(bytes)?);
                }
                self.streams.print_of(row, stream, bytes)
            })?;

        if has_failed {
            self.outcome.exit_code.get_or_insert(index.exit.code());
            self.outcome
                .higher_limits
                .add(&index.exit, self.task.resources);
            let failures = &mut self.outcome.failures;
            let is_new = failures.add(&self.session, row, &index.exit.to_string(), &tail);
            if is_held && index.stderr_bytes > 0 && failures.admit_stderr(row.part, is_new) {
                held.rewind()?;
                live.stderr
                    .print_rest(&mut held, index.stderr_bytes, |stream, bytes| {
                        self.streams.print_of(row, stream, bytes)
                    })?;
            }
        }

        // The last line is written before the part is acknowledged.
        self.streams.end_lines_of(row)?;
        if !self.streams.is_discarded || index.stdout_bytes == 0 {
            self.unacknowledged.push(row.part);
        }
        Ok(())
    }

    /// Prints the rest of a stopped part's output, but only if it was being shown live. Otherwise
    /// its truncated output would look complete among that of the finished parts.
    fn print_stopped(
        &mut self,
        row: &PartRow,
        index: &OutputIndex,
        streams: &mut impl ArchiveBytes,
        live: Option<&LivePart>,
    ) -> Result<()> {
        self.outcome.stopped_parts += 1;
        if self.task.group.is_some() && self.task.state != TaskState::Cancelled {
            // A group may reach its minimum without this part.
            self.record_loss(row, &"it was stopped before it had finished");
        } else {
            self.outcome.unfinished.get_or_insert(row.part);
        }

        if let Some(live) = live {
            for (live, bytes) in [
                (&live.stdout, index.stdout_bytes),
                (&live.stderr, index.stderr_bytes),
            ] {
                live.print_rest(streams, bytes, |stream, bytes| {
                    self.streams.print_of(row, stream, bytes)
                })?;
            }
        }

        if self.destination.is_some() || index.files.is_empty() {
            self.unacknowledged.push(row.part);
        }
        Ok(())
    }

    fn record_loss(&mut self, row: &PartRow, reason: &impl std::fmt::Display) {
        self.outcome.lost_parts += 1;
        self.outcome.failures.add(
            &self.session,
            row,
            &format!("has no result: {reason}"),
            &Tail::default(),
        );
    }

    /// Fails if a result was not saved because an existing file has its name. A script must not
    /// continue with the old file.
    fn check_saved(&self) -> Result<()> {
        if let Some(refusal) = self.dirs().find_map(OutputDir::refusal) {
            bail!(refusal);
        }
        if self.outcome.unsaved_files > 0 {
            bail!(
                "the program wrote {}, but you have no home directory for results; run \
                 `mesh30k task result {} --out DIR`",
                count(self.outcome.unsaved_files, "file"),
                self.task.id.short()
            );
        }
        Ok(())
    }

    /// Fails if a part was delivered and then ran again with another result, because its host was
    /// caught lying.
    fn check_delivered(&self) -> Result<()> {
        let rows = if self.task.distrusted_hosts.is_empty() {
            Vec::new()
        } else {
            self.client.task_parts(&self.task.id)?
        };
        for row in rows {
            let current = row.result.map(|result| result.output.hash);
            if self
                .outcome
                .delivered
                .get(&row.part)
                .is_some_and(|delivered| Some(*delivered) != current)
            {
                bail!(
                    "discard this output: part {} came from a host that was caught lying later; \
                     get the correct output with `mesh30k task result {}`",
                    row.part,
                    self.task.id.short()
                );
            }
        }
        Ok(())
    }
}

/// Returns the directories for a part's files, below the output directory.
pub(super) fn part_dirs(task: &TaskStatus, row: &PartRow) -> PartDirs {
    if group::is_labelled(task) {
        return PartDirs::of_member(row.part, &row.name);
    }
    PartDirs::of_row(row.part, &row.name, &row.values, &task.key_columns)
}

fn origin_of(task: &TaskStatus, row: &PartRow, ending: Ending) -> Origin {
    let mut origin = Origin::with_dirs(row.part, part_dirs(task, row), ending);
    origin.is_later_step = !task.after.is_empty();
    origin
}

fn open_destination(
    client: &ApiClient,
    task: &TaskStatus,
    output: Option<&Path>,
    consent: Consent,
) -> Result<Option<Destination>> {
    let out = output.or(task.output_dir.as_deref().map(Path::new));
    // The creation time is only compared with existing files. The task's own directory has none, so
    // skip the request for the exact time.
    let created = if out.is_some() {
        local_time(client, task.created)?
    } else {
        task.created
    };
    let work_dir = task.work_dir.as_deref().map(Path::new);
    Destination::open(
        Producer {
            id: task.id.short(),
            created,
            remedy: Remedy::FetchHere,
        },
        task.outputs,
        results_dir(),
        work_dir,
        task.start_dir.as_deref(),
        out,
        consent,
    )
}

/// Returns the size of the archive that came with a row.
fn inline_bytes(row: &PartRow) -> u64 {
    row.result
        .as_ref()
        .filter(|_| row.archive.is_some())
        .map_or(0, |result| result.output.size)
}

/// Tells the user that a failed delivery has not lost the result.
fn with_advice(task: &TaskStatus, error: anyhow::Error) -> anyhow::Error {
    if error.is::<ClosedStdout>() {
        return error;
    }
    let cause = sentence(&error);
    let id = task.id.short();
    if matches!(error.downcast_ref::<ClientError>(), Some(ClientError::Refused(problem)) if problem.status == 401)
    {
        return anyhow!(
            "{cause}\nThe node keeps task {id}. The node's owner can fetch its result or cancel it."
        );
    }
    anyhow!(
        "{cause}\n\
         The node keeps the task and its result. Fetch it with \
         `mesh30k task result {id} [--out DIR]`."
    )
}
