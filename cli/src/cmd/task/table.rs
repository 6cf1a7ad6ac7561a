//! `task result --table`: one CSV table with each part's values beside its stdout.
//!
//! [`stdout`] divides a part's stdout into cells, and [`columns`] aligns the cells of all parts by
//! name. The header is known only after the last part, so the rows wait in a temporary file.

mod columns;
mod sheet;
mod stdout;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

use anyhow::{Context as _, Result, bail};
use mesh30k_api::tasks::{PartRow, PartStatus, TaskStatus};
use mesh30k_client::ApiClient;
use mesh30k_terminal::count;

use self::sheet::{Part, Sheet};
use super::delivery::archive::{Archive, is_gone};
use super::delivery::ended_parts::EndedParts;
use super::delivery::streams::ClosedStdout;
use super::report;
use crate::member_names::with_names;
use crate::output::note;
use crate::render::program_stdout;
use crate::session::Session;

/// Maximum size of one part's stdout, which is parsed in memory.
const STDOUT_BYTES_MAX: u64 = 8 << 20;
/// The state of a part that has succeeded, but whose stdout the table lacks.
const MISSING: &str = "missing";

/// What the table lacks.
#[derive(Default)]
struct Gaps {
    /// The exit code of each part whose program has failed.
    exit_codes: BTreeMap<u32, u8>,
    /// Number of other parts without output.
    others: usize,
}

/// Prints the table of a task, and returns the exit code of the first part that has failed.
pub(super) fn print(session: &Session, client: &ApiClient, task: &TaskStatus) -> Result<u8> {
    let is_sweep = !task.columns.is_empty();
    let columns = if is_sweep {
        task.columns.clone()
    } else {
        vec!["part".to_owned()]
    };
    let mut sheet = Sheet::new(columns)?;

    let mut gaps = Gaps::default();
    EndedParts::snapshot(client, task, |rows| {
        for row in rows {
            let mut part = Part {
                index: row.part,
                values: if is_sweep {
                    row.values.clone()
                } else {
                    vec![name_of(&row)]
                },
                state: row.status.to_string(),
                error: row
                    .cause
                    .as_deref()
                    .map(|cause| with_names(session, cause))
                    .unwrap_or_default(),
            };

            let stdout = gaps.stdout_of(client, task, &row, &mut part)?;
            sheet
                .add(part, &String::from_utf8_lossy(&stdout))
                .with_context(|| format!("cannot add {} to the table", report::part_label(&row)))?;
        }
        Ok(())
    })?;

    sheet.write(program_stdout()?).map_err(|error| {
        if is_closed_pipe(&error) {
            ClosedStdout.into()
        } else {
            error.context("the table could not be written")
        }
    })?;
    gaps.exit_code(task)
}

/// Identifies a part that is no row of a sweep.
fn name_of(row: &PartRow) -> String {
    if row.name.is_empty() {
        row.part.to_string()
    } else {
        row.name.clone()
    }
}

fn is_closed_pipe(error: &anyhow::Error) -> bool {
    let cause = match error.downcast_ref().map(csv::Error::kind) {
        Some(csv::ErrorKind::Io(cause)) => Some(cause),
        _ => error.downcast_ref::<io::Error>(),
    };
    cause.is_some_and(|cause| cause.kind() == ErrorKind::BrokenPipe)
}

impl Gaps {
    /// Returns the stdout of a part that has succeeded. That of any other part is left out, because
    /// it could be taken for a result.
    fn stdout_of(
        &mut self,
        client: &ApiClient,
        task: &TaskStatus,
        row: &PartRow,
        part: &mut Part,
    ) -> Result<Vec<u8>> {
        if row.status != PartStatus::Done {
            match row.result.as_ref().filter(|_| row.has_failed()) {
                Some(result) => _ = self.exit_codes.insert(row.part, result.exit.code()),
                None => self.others += 1,
            }
            return Ok(Vec::new());
        }

        let mut archive = match Archive::open(client, task.id, row) {
            Err(error) if is_gone(&error) => return Ok(self.miss(part, error.to_string())),
            archive => archive?,
        };
        let bytes = archive.read_index()?.stdout_bytes;
        if bytes > STDOUT_BYTES_MAX {
            let error = format!(
                "printed {bytes} bytes, but the limit is {STDOUT_BYTES_MAX}; fetch them with `--part {}`",
                row.part
            );
            return Ok(self.miss(part, error));
        }

        let mut stdout = Vec::new();
        archive.copy_to(bytes, &mut stdout)?;
        archive.close()?;
        Ok(stdout)
    }

    /// Marks a part whose stdout is not available.
    fn miss(&mut self, part: &mut Part, error: String) -> Vec<u8> {
        self.others += 1;
        MISSING.clone_into(&mut part.state);
        part.error = error;
        Vec::new()
    }

    fn exit_code(&self, task: &TaskStatus) -> Result<u8> {
        let id = task.id.short();
        let parts = count(task.parts as usize, "part");
        if !self.exit_codes.is_empty() {
            note(format_args!(
                "{} of {parts} failed; see `mesh30k task show {id}`",
                self.exit_codes.len()
            ));
        }
        if self.others > 0 {
            bail!(
                "the table lacks the output of {} of {parts}; see their state in the table, or \
                 `mesh30k task show {id}`",
                self.others
            );
        }
        Ok(self.exit_codes.values().next().copied().unwrap_or(0))
    }
}
