//! One history of the work that this node has requested: tasks, damaged tasks and model calls.

pub mod call_log;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use mesh30k_api::tasks::{CancelRequest, PartRow, PartStatus, TaskFilter, TaskPage};
use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_models_core::calls::CallRecord;
use mesh30k_tasks_core::record::Event;
use mesh30k_tasks_core::status::{TaskState, TaskStatus, TimelineEntry};
use mesh30k_types::caller::{Caller, Payer};

use self::call_log::CallLog;
use crate::requester::{DamagedTask, Task, TaskError, Tasks};
use crate::services::blocking;

pub(crate) const ALL_IDS: RangeInclusive<Hash> = Hash::ZERO..=Hash([u8::MAX; 32]);

/// The history as one client sees it. The owner sees everything. For a spending token, other
/// clients' work does not exist. In all methods, `prefix` is the start of an id, in hexadecimal.
pub struct History {
    pub(crate) tasks: Arc<Tasks>,
    pub(crate) calls: CallLog,
    pub(crate) viewer: Caller,
}

/// Orders the entries: by time, then by sequence number, then by id.
type Position = (TimeMs, u64, Hash);

enum Entry {
    Task(Task),
    Damaged(Box<DamagedTask>),
    ModelCall(Box<CallRecord>),
}

impl History {
    /// Returns the newest `limit` entries that match a filter and are older than the entry
    /// `before`.
    ///
    /// # Errors
    /// Fails if `before` is not an entry.
    pub async fn page(
        self,
        filter: TaskFilter,
        before: Option<String>,
        limit: usize,
    ) -> Result<TaskPage, TaskError> {
        let before = before
            .map(|prefix| self.find(&prefix))
            .transpose()?
            .map(|entry| entry.position());
        Ok(blocking(move || self.scan(&filter, before, limit)).await)
    }

    /// Cancels the selected tasks that have not ended, and returns their ids once that is on disk.
    ///
    /// # Errors
    /// Fails like [`Self::task`] for an id, and then cancels nothing. Also fails if a journal
    /// cannot be written.
    pub async fn cancel(self, request: CancelRequest) -> Result<Vec<Hash>, TaskError> {
        let tasks = Arc::clone(&self.tasks);
        tasks
            .cancel(Event::Cancelling, move || self.select(&request))
            .await
    }

    /// Returns the status of an entry.
    ///
    /// # Errors
    /// Fails unless exactly one entry matches.
    pub fn status(&self, prefix: &str) -> Result<TaskStatus, TaskError> {
        Ok(self.status_of(self.find(prefix)?))
    }

    /// Returns a task's status as this client may see it. Only the submitter gets the output
    /// directory: `task wait` writes files there, so another person could otherwise make the owner
    /// write anywhere.
    pub fn status_of_task(&self, task: &Task) -> TaskStatus {
        let mut status = task.status();
        status.needs_cli_to_retry = self.viewer == Caller::Login && !task.may_be_retried_by_login();
        if !self.viewer.is_same_person(task.submitter()) {
            status.output_dir = None;
            status.work_dir = None;
        }
        status
    }

    /// Waits until the version of an entry exceeds `after`.
    ///
    /// # Errors
    /// As for [`Self::status`].
    pub async fn changed(&self, prefix: &str, after: u64) -> Result<(), TaskError> {
        match self.find(prefix)? {
            Entry::Task(task) => drop(task.changed(after).await),
            Entry::ModelCall(call) => self.calls.changed(call.id, after).await,
            Entry::Damaged(task) if task.status.version > after => {}
            Entry::Damaged(_) => std::future::pending().await,
        }
        Ok(())
    }

    /// Returns the [parts](Task::parts) of a task. Other entries have none.
    ///
    /// # Errors
    /// As for [`Self::status`].
    pub fn parts(
        &self,
        prefix: &str,
        from: u32,
        only: Option<PartStatus>,
    ) -> Result<impl Iterator<Item = PartRow> + Send + use<>, TaskError> {
        let task = match self.find(prefix)? {
            Entry::Task(task) => Some(task),
            Entry::Damaged(_) | Entry::ModelCall(_) => None,
        };
        Ok(task
            .map(|task| task.parts(from, only))
            .into_iter()
            .flatten())
    }

    /// Returns the timeline of a task. That of other entries is empty.
    ///
    /// # Errors
    /// As for [`Self::status`].
    pub fn timeline(&self, prefix: &str) -> Result<Vec<TimelineEntry>, TaskError> {
        let Entry::Task(task) = self.find(prefix)? else {
            return Ok(Vec::new());
        };
        Ok(task.timeline())
    }

    /// Returns a task that has outputs and takes commands.
    ///
    /// # Errors
    /// As for [`Self::status`]. A damaged task or a model call is a [`TaskError::Conflict`].
    pub fn task(&self, prefix: &str) -> Result<Task, TaskError> {
        match self.find(prefix)? {
            Entry::Task(task) => Ok(task),
            Entry::Damaged(task) => Err(task.refusal()),
            Entry::ModelCall(call) => Err(TaskError::Conflict(format!(
                "{} is a model call, so only the client that made it can read, stop or repeat it",
                call.id.short()
            ))),
        }
    }

    /// Visits every entry, but holds only one page of statuses.
    fn scan(&self, filter: &TaskFilter, before: Option<Position>, limit: usize) -> TaskPage {
        let mut page = TaskPage::default();
        let mut newest = BTreeMap::new();
        for entry in self.within(&ALL_IDS) {
            let position = entry.position();
            let is_own = self.viewer.is_same_person(entry.submitter());
            let status = self.status_of(entry);
            if !filter.matches(&status, is_own) {
                continue;
            }

            page.queued += usize::from(status.state == TaskState::Queued);
            page.running += usize::from(status.state == TaskState::Running);
            if before.is_none_or(|before| position < before) {
                newest.insert(position, Box::new(status));
            }
            if newest.len() > limit {
                newest.pop_first();
                page.older += 1;
            }
        }

        page.tasks = newest.into_values().rev().map(|status| *status).collect();
        page
    }

    fn select(&self, request: &CancelRequest) -> Result<Vec<Task>, TaskError> {
        let filter = match request {
            CancelRequest::Ids(prefixes) => {
                return distinct(prefixes).map(|prefix| self.task(prefix)).collect();
            }
            CancelRequest::Filter(filter) => filter,
        };

        let matching = |entry| match entry {
            Entry::Task(task)
                if filter.matches(&task.status(), self.viewer.is_same_person(task.submitter())) =>
            {
                Some(task)
            }
            _ => None,
        };
        Ok(self
            .within(&ALL_IDS)
            .into_iter()
            .filter_map(matching)
            .collect())
    }

    fn find(&self, prefix: &str) -> Result<Entry, TaskError> {
        // The ids with this prefix form a range.
        let (Ok(first), Ok(last)) = (
            format!("{prefix:0<64}").parse(),
            format!("{prefix:f<64}").parse(),
        ) else {
            let shown = format!("{prefix:.64}");
            return Err(TaskError::Invalid(format!(
                "{shown:?} is not a task id; use its first hexadecimal digits"
            )));
        };

        let mut matches = self.within(&(first..=last));
        if matches.len() > 1 {
            return Err(TaskError::Invalid(format!(
                "several task ids start with {prefix}; add more digits"
            )));
        }
        matches.pop().ok_or_else(|| {
            TaskError::NotFound(match self.viewer.payer() {
                Payer::Token(_) => format!("this token has no task with the id `{prefix}`"),
                Payer::NodeAccount => {
                    format!("this node has no task {prefix}; see `mesh30k task list`")
                }
            })
        })
    }

    /// Returns the entries with these ids that the client may see. Every lookup goes through this
    /// function.
    fn within(&self, ids: &RangeInclusive<Hash>) -> Vec<Entry> {
        let tasks = self.tasks.within(ids).into_iter().map(Entry::Task);
        let damaged = self
            .tasks
            .damaged_within(ids)
            .into_iter()
            .map(Box::new)
            .map(Entry::Damaged);
        let calls = self
            .calls
            .within(ids)
            .into_iter()
            .map(Box::new)
            .map(Entry::ModelCall);

        tasks
            .chain(damaged)
            .chain(calls)
            .filter(|entry| self.viewer.may_see(entry.submitter()))
            .collect()
    }

    fn status_of(&self, entry: Entry) -> TaskStatus {
        match entry {
            Entry::Task(task) => self.status_of_task(&task),
            Entry::Damaged(task) => task.status,
            Entry::ModelCall(call) => call.status(self.tasks.context().services.account()),
        }
    }
}

impl Entry {
    fn position(&self) -> Position {
        match self {
            Self::Task(task) => (
                task.submission().at,
                task.submission().sequence,
                task.submission().spec.id,
            ),
            Self::Damaged(task) => (task.status.created, 0, task.status.id),
            Self::ModelCall(call) => (call.created, 0, call.id),
        }
    }

    fn submitter(&self) -> Caller {
        match self {
            Self::Task(task) => task.submitter(),
            Self::Damaged(task) => task.submitter,
            Self::ModelCall(call) => call.caller,
        }
    }
}

/// Skips repeated prefixes. Each may scan the whole history, and a cancellation blocks the start of
/// all tasks meanwhile.
fn distinct(prefixes: &[String]) -> impl Iterator<Item = &str> {
    let mut seen = BTreeSet::new();
    prefixes
        .iter()
        .map(String::as_str)
        .filter(move |prefix| seen.insert(prefix.to_ascii_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_prefix_is_looked_up_once() {
        let prefixes = ["b", "", "B", "", "a"].map(str::to_owned);
        assert_eq!(distinct(&prefixes).collect::<Vec<_>>(), ["b", "", "a"]);
    }
}
