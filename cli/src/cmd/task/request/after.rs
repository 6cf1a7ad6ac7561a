//! `--after`: finds the tasks that a new one waits for, and says where their files will be.

use std::collections::BTreeSet;
use std::fs;
use std::path::{self, Path, PathBuf};

use anyhow::{Result, bail};
use mesh30k_api::tasks::{TaskState, TaskStatus};
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::Hash;
use mesh30k_tasks_core::spec::inheritance::inherited_out_dir;
use mesh30k_types::native::Outputs;

use crate::cmd::task::delivery::part_dirs;
use crate::output::note;

/// Returns the local directories of a sweep's rows. A later step must not get them, because those of
/// the rows that fail would hold the results of an earlier run. It inherits the others anyway.
pub(super) fn local_rows(client: &ApiClient, task: &TaskStatus) -> Result<Vec<PathBuf>> {
    let output_dir = task
        .output_dir
        .as_ref()
        .filter(|_| !task.columns.is_empty());
    let Some(output_dir) = output_dir.and_then(|dir| fs::canonicalize(dir).ok()) else {
        return Ok(Vec::new());
    };

    let rows = client.task_parts(&task.id)?;
    let dirs = rows
        .iter()
        .map(|row| output_dir.join(part_dirs(task, row).own));
    Ok(dirs.filter(|dir| dir.is_dir()).collect())
}

/// Checks the tasks of `--after`, and returns their ids. `read_now` has the local paths that are read at
/// submission, so the output of those tasks cannot change them.
pub(super) fn find(
    client: &ApiClient,
    prefixes: &[String],
    allows_failed: bool,
    read_now: &[&Path],
) -> Result<Vec<Hash>> {
    let mut ids = Vec::new();
    let mut notices = BTreeSet::new();
    for prefix in prefixes {
        let task = client.find_task(prefix)?;
        let id = task.id.short();
        let output_dir = task.output_dir.as_deref().map(Path::new);
        let output_dir =
            output_dir.filter(|dir| Some(*dir) != task.work_dir.as_deref().map(Path::new));

        for path in read_now {
            let shown = path.display();
            let absolute = path::absolute(path)?;
            if !task.state.has_ended() && output_dir.is_some_and(|dir| absolute.starts_with(dir)) {
                bail!(
                    "{shown} would be read now, before task {id} has written it; let the command \
                     open it, or first run `mesh30k task wait {id}`"
                );
            }
            notices.insert(format!(
                "hint: {shown} is read now, so the tasks of --after cannot change it"
            ));
        }

        let way_out = match task.outcome() {
            TaskState::Queued | TaskState::Running | TaskState::Done => None,
            TaskState::Failed if allows_failed => None,
            TaskState::Failed => Some("; --allow-failed starts it anyway"),
            TaskState::Cancelled | TaskState::Damaged => Some(""),
        };
        if let Some(way_out) = way_out {
            notices.insert(format!(
                "warning: task {id} has not succeeded, so this task is cancelled at once{way_out}"
            ));
        }
        if let Some(dir) = &task.work_dir
            && Path::new(dir) != std::env::current_dir()?
        {
            notices.insert(format!(
                "warning: task {id} ran in {dir}, so its files keep their paths relative to that"
            ));
        }

        if task.outputs != Outputs::Project {
            let dir = inherited_out_dir(task.output_dir.as_deref(), task.work_dir.as_deref());
            notices.insert(format!("a job finds the out/ of task {id} in ./{dir}"));
        } else if output_dir.is_some() && !task.columns.is_empty() {
            // The rows' directories are where `--out` has them.
            if !task.key_columns.is_empty() {
                notices.insert(format!(
                    "a job finds the rows' directories of task {id} below its --out, but a file \
                     that is named after its row at its original path"
                ));
            }
        } else if output_dir.is_some() {
            notices.insert(format!(
                "a job finds the files of task {id} at their original paths, and not below its \
                 --out"
            ));
        }

        if !ids.contains(&task.id) {
            ids.push(task.id);
        }
    }

    for notice in notices {
        note(notice);
    }
    Ok(ids)
}
