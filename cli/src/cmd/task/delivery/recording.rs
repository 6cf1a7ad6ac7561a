//! Saves a task's record beside the files of a delivery.

use std::path::Path;

use anyhow::{Context as _, Result};
use mesh30k_api::tasks::{PartRow, PartStatus, TaskStatus};
use mesh30k_terminal::sentence;

use super::output_dir::{FAILED_DIR, STOPPED_DIR};
use super::{Delivery, part_dirs};
use crate::cmd::task::record::Record;
use crate::member_names::MemberNames;

/// How far a delivery has saved its task's record.
#[derive(Default)]
pub(super) struct Recording {
    has_begun: bool,
    /// Says why the last attempt has failed.
    pub(super) warning: Option<String>,
}

impl Delivery {
    /// Saves the record together with the first files of a running task, because the command may be
    /// killed before the end.
    pub(super) fn begin_record(&mut self) {
        let has_more = self.task.parts > 1 && !self.task.state.has_ended();
        if has_more && !self.recording.has_begun && !self.outcome.delivered.is_empty() {
            self.save_record();
        }
    }

    /// Saves the record, if any directory has received results. A failure is only a warning,
    /// because the results are whole.
    pub(super) fn save_record(&mut self) {
        let id = self.task.id.short();
        let saved = self.try_save_record().with_context(|| {
            format!("cannot save the record of task {id}, which `mesh30k task result {id}` retries")
        });
        self.recording.warning = saved
            .err()
            .map(|error| format!("warning: {}", sentence(&error)));
    }

    fn try_save_record(&mut self) -> Result<()> {
        let Some(dir) = self.destination.as_mut().and_then(|it| it.record_dir()) else {
            return Ok(());
        };
        self.recording.has_begun = true;

        let names = MemberNames::of(&self.session);
        let (path, saved) = dir.take_saved_files();
        let directory_of = |row: &PartRow| directory(&self.task, row, &path);
        match Record::fetch(&self.client, &self.task, &names, directory_of)? {
            Some(record) => record.save(&path, &saved),
            None => Ok(()),
        }
    }
}

/// Returns the directory below `results` that has a part's files, if it can have any.
pub(in crate::cmd::task) fn directory(
    task: &TaskStatus,
    row: &PartRow,
    results: &Path,
) -> Option<String> {
    let dirs = part_dirs(task, row);
    let own = match row.status {
        PartStatus::Done => dirs.own.clone(),
        PartStatus::Failed => format!("{FAILED_DIR}/{}", dirs.own),
        PartStatus::Stopped => format!("{STOPPED_DIR}/{}", dirs.own),
        _ => return None,
    };
    if results.join(&own).is_dir() {
        return Some(own.trim_end_matches('/').to_owned());
    }

    let may_share = !dirs.is_row() || !task.key_columns.is_empty();
    let shared = dirs.shared.strip_suffix('/').unwrap_or(".");
    (row.status == PartStatus::Done && may_share).then(|| shared.to_owned())
}
