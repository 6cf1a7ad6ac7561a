//! Provenance: the record that says which code has produced each result of a task.
//!
//! At a submission, `origin` compares the `sent_files` with the `commit`, and gives the node the
//! command and the `changes`, with their `patch`. Later, a [`Record`] joins each `revision` with
//! the task's parts. `task show` prints it, and `files` saves it beside the results, where it
//! outlives the task.
//!
//! # Invariants
//! - A record has no content of a file that was not sent, and no secret that `redaction`
//!   recognises.
//! - A file that was sent is as in the commit, or is in the patch, or is listed or counted as
//!   missing from it.

pub(super) mod changes;
mod commit;
pub(super) mod files;
pub(super) mod origin;
mod patch;
pub(super) mod redaction;
pub(super) mod revision;
pub(super) mod sent_files;

use std::collections::BTreeMap;

use anyhow::Result;
use mesh30k_api::tasks::{PartRow, PartStatus, TaskState, TaskStatus};
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::Hash;
use serde::Serialize;

use self::redaction::{HIDDEN, is_secret_value, without_credentials};
use self::revision::Revision;
use crate::member_names::MemberNames;

/// Maximum total size of the copies of the shared arguments in all rows. Beyond it, the rows have
/// only their own arguments.
const REPEATED_BYTES_MAX: usize = 64 << 20;

/// A task's revisions and rows.
#[derive(Serialize)]
pub(super) struct Record {
    task: Hash,
    name: Option<String>,
    state: TaskState,
    /// The names of the variables that the job got as secrets.
    secrets: Vec<String>,
    pub(super) revisions: Vec<Revision>,
    rows: Vec<Row>,
}

/// One part of the task.
#[derive(Serialize)]
struct Row {
    part: u32,
    values: BTreeMap<String, String>,
    state: PartStatus,
    exit_code: Option<u8>,
    host: Option<String>,
    /// Where its files are, relative to the directory of the results.
    directory: Option<String>,
    revision: u32,
    /// The job's command, for a shell.
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<String>,
    /// Replaces `command` if that is too long to repeat: the arguments from the first placeholder
    /// on.
    #[serde(skip_serializing_if = "Option::is_none")]
    own_arguments: Option<String>,
}

impl Record {
    /// Returns the record of a task, or `None` if the caller may not read it.
    pub(super) fn fetch(
        client: &ApiClient,
        task: &TaskStatus,
        names: &MemberNames,
        directory_of: impl Fn(&PartRow) -> Option<String>,
    ) -> Result<Option<Self>> {
        // The parts come first, so that a concurrent retry cannot give one an unknown revision.
        let parts = client.task_parts(&task.id)?;
        let revisions = revision::fetch(client, task)?;
        if revisions.is_empty() {
            return Ok(None);
        }

        let shared_bytes = revisions.iter().flat_map(|it| &it.args).map(String::len);
        let repeats_shared = shared_bytes.sum::<usize>() * parts.len() <= REPEATED_BYTES_MAX;
        let mut rows = Vec::new();
        for part in &parts {
            let mut row = Row::new(task, part, names, directory_of(part));
            if let Some(revision) = revisions.iter().find(|it| it.number == part.revision) {
                let args = without_secret_cells(task, part);
                row.set_command(revision, &args, repeats_shared);
            }
            rows.push(row);
        }

        Ok(Some(Self {
            task: task.id,
            name: task.name.clone(),
            state: task.outcome(),
            secrets: task.secret_names.clone(),
            revisions,
            rows,
        }))
    }
}

/// Returns a row's own arguments, without the values of the columns that hold secrets.
fn without_secret_cells(task: &TaskStatus, row: &PartRow) -> Vec<String> {
    let mut args = row.args.clone();
    for (column, value) in task.columns.iter().zip(&row.values) {
        if is_secret_value(column, value) {
            for arg in &mut args {
                *arg = arg.replace(value, HIDDEN);
            }
        }
    }
    args
}

impl Row {
    fn new(
        task: &TaskStatus,
        row: &PartRow,
        names: &MemberNames,
        directory: Option<String>,
    ) -> Self {
        let cells = task.columns.iter().zip(&row.values);
        let values = cells.map(|(column, value)| {
            let shown = if is_secret_value(column, value) {
                HIDDEN.to_owned()
            } else {
                without_credentials(value)
            };
            (column.clone(), shown)
        });
        Self {
            part: row.part,
            values: values.collect(),
            state: row.status,
            exit_code: row.finished_result().map(|result| result.exit.code()),
            host: row.host.map(|host| names.of_node(host)),
            directory,
            revision: row.revision,
            command: None,
            own_arguments: None,
        }
    }

    fn set_command(&mut self, revision: &Revision, args: &[String], repeats_shared: bool) {
        if repeats_shared {
            let words = [revision.args.as_slice(), args].concat();
            self.command = Some(revision.redacted(&words).to_string());
        } else {
            self.own_arguments = Some(revision.redacted(args).to_string());
        }
    }
}
