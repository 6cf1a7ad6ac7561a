//! Finds results of other runs in the output directory, which the user could mistake for this
//! task's.
//!
//! They are only reported and not moved, because several tasks may fill one directory on purpose.
//! The other rows of the same sweep are expected, so they are not reported.

use std::collections::{BTreeSet, VecDeque};
use std::fs::{self, DirEntry};
use std::path::PathBuf;

use mesh30k_platform::files::confined::is_hidden;
use mesh30k_tasks_core::spec::layout::OWN_PREFIX;
use mesh30k_terminal::count;
use mesh30k_types::output::PathSample;

use super::OutputDir;
use crate::cmd::task::delivery::provenance::writing_task;

/// Maximum number of entries that are examined, those near the top first.
const ENTRIES_MAX: usize = 20_000;

impl OutputDir {
    /// Names other versions of this task's files, such as `part-2/x` beside `x`. Outside a project,
    /// it also names all other results of other tasks.
    pub(in crate::cmd::task) fn leftovers(&self, is_project: bool) -> Option<String> {
        let results: BTreeSet<_> = self.results().map(|(path, _)| path_in_job(path)).collect();
        if results.is_empty() && self.row_dir.is_none() {
            return None;
        }

        let mut leftovers = PathSample::default();
        for (path, file) in self.unsaved_files() {
            let is_version = results.contains(&path_in_job(&path));
            if is_project && !is_version {
                continue;
            }
            let is_leftover = match writing_task(&file.path()) {
                Some(task) => task != self.task_id,
                // The file has no mark, perhaps because the file system lacks extended attributes.
                // Use its modification time.
                None => is_version && self.predates_task(&file),
            };
            if is_leftover {
                leftovers.add(&path);
            }
        }

        (leftovers.count() > 0).then(|| {
            format!(
                "warning: {} also has {} from other runs: {leftovers}; delete what is out of date",
                self.path.display(),
                count(leftovers.count(), "file")
            )
        })
    }

    /// Returns whether `dir` belongs to a row with the same columns as this task's rows.
    fn is_row_of_sweep(&self, dir: &str) -> bool {
        let columns = self.row_dir.as_deref().and_then(columns_of);
        columns.is_some() && columns == columns_of(dir)
    }

    fn predates_task(&self, file: &DirEntry) -> bool {
        let modified = file.metadata().and_then(|metadata| metadata.modified());
        modified.is_ok_and(|modified| modified < self.task_created)
    }

    /// Returns the readable files that this delivery has not saved, outside hidden directories.
    fn unsaved_files(&self) -> Vec<(String, DirEntry)> {
        let mut files = Vec::new();
        let mut pending = VecDeque::from([PathBuf::new()]);
        // The task's own files do not count, however many they are.
        let mut entries_left = ENTRIES_MAX + 2 * self.saved.len();

        while let Some(parent) = pending.pop_front() {
            let entries = fs::read_dir(self.path.join(&parent)).into_iter().flatten();
            for entry in entries.flatten().take(entries_left) {
                entries_left -= 1;
                let path = parent.join(entry.file_name());
                let name = path.to_string_lossy().into_owned();
                match entry.file_type() {
                    Ok(kind) if kind.is_dir() && self.is_row_of_sweep(&name) => {}
                    Ok(kind) if kind.is_dir() && !is_hidden(&entry.file_name()) => {
                        pending.push_back(path);
                    }
                    Ok(kind) if kind.is_file() && !self.saved.contains_key(&name) => {
                        files.push((name, entry));
                    }
                    _ => {}
                }
            }
        }
        files
    }
}

/// Returns the columns in the name of a part's directory: `a` and `b` for `part-a=1,b=2`, and none
/// for `part-7`.
fn columns_of(dir: &str) -> Option<Vec<&str>> {
    let name = dir.trim_end_matches('/').rsplit('/').next()?;
    let cells = name.strip_prefix(OWN_PREFIX)?.split(',');
    Some(
        cells
            .filter_map(|cell| Some(cell.split_once('=')?.0))
            .collect(),
    )
}

/// Removes the directory that separates the files of several parts.
fn path_in_job(path: &str) -> String {
    let (dirs, name) = path.rsplit_once('/').unwrap_or(("", path));
    let shared = dirs
        .split_terminator('/')
        .filter(|dir| !dir.starts_with(OWN_PREFIX));
    Vec::from_iter(shared.chain([name])).join("/")
}
