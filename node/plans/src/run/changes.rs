//! Previews, applies and undoes the file changes of a run.
//!
//! The journal names each file's content before and after the run. The blob store has the bytes
//! that a trial holds back, and the plan's folder has those that a write has replaced. An apply or
//! an undo journals its start and its end. After a crash in between, either command can follow.

use std::collections::BTreeSet;
use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_blobs::BlobLease;
use mesh30k_home::store::StoreError;
use mesh30k_plans_core::api::{FileState, FileWrite, FolderUpdate, RunState};
use mesh30k_plans_core::record::{Event, FileChange, NetChange, PastEffects, RunRecord};
use mesh30k_types::failure::Failure;
use mesh30k_types::output::PathSample;
use tokio::time::timeout;

use super::debug_log::log_event;
use super::handle::Run;
use super::journal::RunJournal;
use super::runs::load_definition;
use crate::error::PlanError;
use crate::folder::{Folder, Undone};
use crate::prepared::Definition;
use crate::services::{blocking, now};
use crate::simulation::{diff, text_of};

/// Maximum number of files whose preview has a diff.
const DIFFS_MAX: usize = 100;
/// Maximum time that an apply or an undo waits for the calls of a run to stop.
const STOP_WAIT: Duration = Duration::from_secs(30);

/// A run as its journal describes it. All methods block.
struct History {
    run: Run,
    definition: Definition,
    folder: Folder,
    journal: RunJournal,
    record: RunRecord,
    effects: PastEffects,
}

impl Run {
    /// Returns the net change of each file that the run writes, or holds back. The first 100 have a
    /// diff, if both versions are text and are still stored.
    ///
    /// # Errors
    /// Fails if the journal or the plan's folder cannot be opened.
    pub async fn changes(&self) -> Result<Vec<FileWrite>, PlanError> {
        let run = self.clone();
        blocking(move || Ok(History::load(run)?.preview())).await
    }

    /// See [`Plans::apply`](crate::Plans::apply).
    pub(crate) async fn apply(&self) -> Result<FolderUpdate, PlanError> {
        let row = self.row();
        let id = row.id.short();
        if !row.is_trial {
            return Err(PlanError::Conflict(format!(
                "run {id} is not a trial; start one with `mesh30k plan run FILE --trial`"
            )));
        }
        if row.state != RunState::Done {
            return Err(PlanError::Conflict(format!(
                "the state of trial {id} is `{}`, but only one that is done can be applied; see \
                 `mesh30k plan show {id}`",
                row.state
            )));
        }

        self.update_folder(History::apply).await
    }

    /// Restores the files that the run has changed, and removes those that it has created. It first
    /// cancels a run that could continue. A file that was edited since stays, and is in `refused`.
    ///
    /// # Errors
    /// Fails for a trial that was not applied, if the run does not stop within 30 s, or if the
    /// journal or the plan's folder cannot be opened.
    pub async fn undo(&self) -> Result<FolderUpdate, PlanError> {
        let row = self.row();
        if row.files == FileState::Held {
            return Err(PlanError::Conflict(format!(
                "trial {} was not applied, so there is nothing to undo",
                row.id.short()
            )));
        }

        self.cancel.cancel();
        self.update_folder(History::undo).await
    }

    /// Waits until the driver has stopped writing the journal, and then runs `update` under the
    /// write lock.
    async fn update_folder(
        &self,
        update: fn(History) -> Result<FolderUpdate, PlanError>,
    ) -> Result<FolderUpdate, PlanError> {
        let has_stopped = timeout(STOP_WAIT, self.driver.closed()).await.is_ok();
        // A node that shuts down drops the driver without ending the run.
        if !has_stopped || self.view.borrow().live.is_some() {
            return Err(PlanError::Unavailable(format!(
                "run {} has not stopped yet; repeat the command",
                self.id.short()
            )));
        }

        let write_guard = Arc::clone(&self.context.writing).lock_owned().await;
        let run = self.clone();
        blocking(move || {
            let _write_guard = write_guard;
            update(History::load(run)?)
        })
        .await
    }
}

impl History {
    fn load(run: Run) -> Result<Self, PlanError> {
        let stored = run.stored();
        let (definition, _) = load_definition(&stored)?;
        let folder = Folder::open(&run.context.services, &definition.folder)?;

        let mut record = RunRecord::default();
        let mut effects = PastEffects::default();
        let journal = RunJournal::open(&stored, |at, event| {
            effects.apply(&event);
            record.apply(at, event);
        });
        Ok(Self {
            journal: journal.map_err(|error| unusable_journal(&error))?,
            run,
            definition,
            folder,
            record,
            effects,
        })
    }

    fn preview(&self) -> Vec<FileWrite> {
        let files = self.record.changes.files().iter().enumerate();
        files
            .map(|(index, (path, net))| FileWrite {
                step: net.step.clone(),
                path: path.clone(),
                exists: net.before.is_some(),
                is_append: false,
                blob: Some(net.after.hash),
                diff: (index < DIFFS_MAX).then(|| self.diff(path, net)).flatten(),
            })
            .collect()
    }

    fn diff(&self, path: &str, net: &NetChange) -> Option<String> {
        let old = match net.before {
            Some(before) => text_of(self.folder.original(self.run.id, path, before).ok()??)?,
            None => String::new(),
        };
        let lease = self.run.context.services.lease(net.after).ok()?;
        let new = text_of(File::open(lease.path()).ok()?)?;
        Some(diff(net.before.map(|_| path), path, &old, &new))
    }

    fn apply(mut self) -> Result<FolderUpdate, PlanError> {
        let writes = self.missing_writes()?;
        let mut directories = BTreeSet::new();
        for (change, _) in &writes {
            self.folder.check_writable(&change.path)?;
            directories.extend(self.folder.missing_directories(&change.path)?);
        }

        let text = format!("applying the trial; files to write: {}", writes.len());
        self.log(text, FileState::PartlyApplied, directories)?;
        for (change, content) in &writes {
            self.write(change, content).map_err(|failure| {
                PlanError::Conflict(format!(
                    "the trial is only partly applied: {failure}; apply it again, or use \
                     `mesh30k plan undo {}`",
                    self.run.id.short()
                ))
            })?;
        }
        let text = "the owner applied the trial".to_owned();
        self.log(text, FileState::Written, BTreeSet::new())?;

        Ok(FolderUpdate {
            written: writes.into_iter().map(|(change, _)| change.path).collect(),
            ..self.empty_update()
        })
    }

    /// Returns the writes that an apply must make, with their bytes. Fails if it cannot make all.
    fn missing_writes(&self) -> Result<Vec<(FileChange, BlobLease)>, PlanError> {
        // Before the first apply, a file that already has the trial's content counts as edited,
        // because it has no backup for an undo to restore.
        let may_have_written = !matches!(self.record.files, FileState::Held | FileState::Undone);
        let mut writes = Vec::new();
        let mut edited = self.edited_inputs(may_have_written)?;
        for (path, net) in self.record.changes.files() {
            let current = self.folder.content(path)?;
            if current == Some(net.after) && (may_have_written || current == net.before) {
                continue;
            }
            if current != net.before {
                edited.insert(path.clone());
                continue;
            }

            let change = FileChange {
                path: path.clone(),
                before: net.before,
                after: net.after,
            };
            writes.push((change, self.run.context.services.lease(net.after)?));
        }

        if !edited.is_empty() {
            let mut sample = PathSample::default();
            for path in &edited {
                sample.add(path);
            }
            return Err(PlanError::Conflict(format!(
                "wrote nothing, because these files were edited during or after the trial: \
                 {sample}; run a new trial"
            )));
        }
        Ok(writes)
    }

    /// Returns the files that differ from what the trial has read, unless an apply wrote them.
    fn edited_inputs(&self, may_have_written: bool) -> Result<BTreeSet<String>, Failure> {
        let services = &self.run.context.services;
        let mut edited = BTreeSet::new();
        for input in self.definition.inputs.keys() {
            let read = self.definition.files_read(services, input)?;
            let current = self.folder.contents(input)?;
            for path in read.keys().chain(current.keys()) {
                let content = current.get(path);
                let held = self.record.changes.files().get(path);
                let is_applied =
                    may_have_written && held.is_some_and(|net| content == Some(&net.after));
                if content != read.get(path) && !is_applied {
                    edited.insert(path.clone());
                }
            }
        }
        Ok(edited)
    }

    fn write(&self, change: &FileChange, content: &BlobLease) -> Result<(), Failure> {
        let mut content = File::open(content.path())?;
        self.folder
            .change(self.run.id, change, change.before, &mut content)
    }

    fn undo(mut self) -> Result<FolderUpdate, PlanError> {
        let mut update = self.empty_update();
        update.effects = match self.definition.compile() {
            Ok(program) => self.effects.irreversible(&program),
            Err(_) => vec!["any call of an agent, a tool or an event".to_owned()],
        };
        // Never undo twice. A later run may have written the same bytes, which would look like this
        // run's.
        if self.record.files == FileState::Undone {
            return Ok(update);
        }

        let text = "undoing the run's writes".to_owned();
        self.log(text, FileState::PartlyUndone, BTreeSet::new())?;
        for (path, net) in self.record.changes.files() {
            match self.folder.undo(self.run.id, path, net) {
                Ok(Undone::Unchanged) => {}
                Ok(Undone::Restored) => update.written.push(path.clone()),
                Ok(Undone::Removed) => update.removed.push(path.clone()),
                Err(failure) => update.refused.push(failure.to_string()),
            }
        }
        // In reverse order, each directory comes before its parent.
        for directory in self.record.directories.iter().rev() {
            if let Err(failure) = self.folder.remove_if_empty(directory) {
                update.refused.push(failure.to_string());
            }
        }

        let state = if update.refused.is_empty() {
            FileState::Undone
        } else {
            FileState::PartlyUndone
        };
        let text = format!(
            "the owner undid the run; restored: {}, removed: {}, refused: {}",
            update.written.len(),
            update.removed.len(),
            update.refused.len()
        );
        self.log(text, state, BTreeSet::new())?;
        update.run = self.run.row();
        Ok(update)
    }

    /// Stores a new state of the files durably, in the journal and in the run's summary.
    fn log(
        &mut self,
        text: String,
        state: FileState,
        directories: BTreeSet<String>,
    ) -> Result<(), PlanError> {
        let event = Event::Files { state, directories };
        let at = now();
        log_event(self.run.id, &event);
        self.journal.push(at, text, &event);
        self.record.apply(at, event);
        let committed = self.journal.commit(true);
        committed.map_err(|error| unusable_journal(&error))?;

        let mut view = self.run.view.borrow().clone();
        view.detail.run.files = state;
        view.detail.run.version += 1;
        view.detail.written = self.record.written.iter().cloned().collect();
        let saved = view.save(&self.run.stored());
        let view = saved.map_err(|error| unusable_journal(&error))?;
        self.run.view.send_replace(view);
        Ok(())
    }

    fn empty_update(&self) -> FolderUpdate {
        FolderUpdate {
            run: self.run.row(),
            folder: self.folder.path().to_owned(),
            written: Vec::new(),
            removed: Vec::new(),
            refused: Vec::new(),
            effects: Vec::new(),
        }
    }
}

fn unusable_journal(error: &StoreError) -> PlanError {
    PlanError::Unavailable(format!("cannot use the run's journal: {error}"))
}
