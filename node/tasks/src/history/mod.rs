//! One history of the work that this node has requested: tasks, damaged tasks and model calls.

pub mod call_log;
mod cursors;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::tasks::{
    CancelRequest, PartRow, PartStatus, TASKS_PAGE_MAX, TaskFilter, TaskPage,
};
use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_models_core::calls::CallRecord;
use mesh30k_tasks_core::filter::TaskSummary;
use mesh30k_tasks_core::record::Event;
use mesh30k_tasks_core::status::{TaskState, TaskStatus, TimelineEntry};
use mesh30k_types::caller::{Caller, Payer};

use self::call_log::CallLog;
use self::cursors::Cursors;
use crate::requester::{DamagedTask, Task, TaskError, Tasks};
use crate::services::blocking;

pub(crate) const ALL_IDS: RangeInclusive<Hash> = Hash::ZERO..=Hash([u8::MAX; 32]);
/// How long the rest of a list waits for the request of its next page.
const CURSOR_LIFETIME: Duration = Duration::from_secs(5);

/// The history as one client sees it. The owner sees everything. For a spending token, other
/// clients' work does not exist. In all methods, `prefix` is the start of an id, in hexadecimal.
pub struct History {
    pub(crate) tasks: Arc<Tasks>,
    pub(crate) calls: CallLog,
    pub(crate) listings: Listings,
    pub(crate) viewer: Caller,
}

/// The rest of each long list that a client is reading. Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct Listings(Cursors<PageRequest, Listing>);

/// Identifies a page, whatever its size.
#[derive(PartialEq)]
struct PageRequest {
    viewer: Caller,
    filter: TaskFilter,
    before: Option<Position>,
}

/// The result of one scan of the history.
#[derive(Default)]
struct Listing {
    /// The matching entries that no page has had yet, oldest first.
    entries: Vec<Entry>,
    queued: usize,
    running: usize,
    /// True if a scan costs more than a page, so that the next page should not repeat it.
    is_long: bool,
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
    /// In a long history, a page that directly follows another one continues that page's scan, so
    /// that reading all pages takes linear time. Its statuses are current, but its counts are those
    /// of the scan.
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
        let request = PageRequest {
            viewer: self.viewer,
            filter,
            before,
        };
        Ok(blocking(move || self.read_page(request, limit)).await)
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
        Ok(self.status_of(&self.find(prefix)?))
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

    fn read_page(&self, request: PageRequest, limit: usize) -> TaskPage {
        let kept = self.listings.0.take(&request);
        let mut listing = kept.unwrap_or_else(|| self.scan(&request));

        let mut tasks = Vec::new();
        let mut last = None;
        while tasks.len() < limit
            && let Some(entry) = listing.entries.pop()
        {
            // The task may have changed since the scan.
            let is_own = self.viewer.is_same_person(entry.submitter());
            let status = self.status_of(&entry);
            if request.filter.matches(&status, is_own) {
                last = Some(entry.position());
                tasks.push(status);
            }
        }

        let page = TaskPage {
            tasks,
            older: listing.entries.len(),
            queued: listing.queued,
            running: listing.running,
        };
        if listing.is_long && page.older > 0 && last.is_some() {
            let next = PageRequest {
                before: last,
                ..request
            };
            self.listings.0.keep(next, listing, CURSOR_LIFETIME);
        }
        page
    }

    /// Visits every entry, but builds the status of no task.
    fn scan(&self, request: &PageRequest) -> Listing {
        let entries = self.within(&ALL_IDS);
        let mut listing = Listing {
            is_long: entries.len() > TASKS_PAGE_MAX,
            ..Listing::default()
        };

        for entry in entries {
            let Some(outcome) = self.outcome_if_matching(&entry, &request.filter) else {
                continue;
            };
            listing.queued += usize::from(outcome == TaskState::Queued);
            listing.running += usize::from(outcome == TaskState::Running);
            if request
                .before
                .is_none_or(|before| entry.position() < before)
            {
                listing.entries.push(entry);
            }
        }

        listing.entries.sort_by_cached_key(Entry::position);
        listing
    }

    fn outcome_if_matching(&self, entry: &Entry, filter: &TaskFilter) -> Option<TaskState> {
        let is_own = self.viewer.is_same_person(entry.submitter());
        let Entry::Task(task) = entry else {
            let status = self.status_of(entry);
            return filter.matches(&status, is_own).then_some(status.outcome());
        };

        let submission = task.submission();
        let summary = TaskSummary {
            name: submission.spec.options.name.as_deref(),
            label: &submission.spec.label,
            outcome: task.outcome(),
            token: submission.token_name,
        };
        filter.matches(summary, is_own).then_some(summary.outcome)
    }

    fn select(&self, request: &CancelRequest) -> Result<Vec<Task>, TaskError> {
        let filter = match request {
            CancelRequest::Ids(prefixes) => {
                return distinct(prefixes).map(|prefix| self.task(prefix)).collect();
            }
            CancelRequest::Filter(filter) => filter,
        };

        let mut selected = Vec::new();
        for entry in self.within(&ALL_IDS) {
            if self.outcome_if_matching(&entry, filter).is_some()
                && let Entry::Task(task) = entry
            {
                selected.push(task);
            }
        }
        Ok(selected)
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

    fn status_of(&self, entry: &Entry) -> TaskStatus {
        match entry {
            Entry::Task(task) => self.status_of_task(task),
            Entry::Damaged(task) => task.status.clone(),
            Entry::ModelCall(call) => call.status(self.tasks.context().services.account()),
        }
    }
}

impl Entry {
    fn position(&self) -> Position {
        match self {
            Self::Task(task) => {
                let submission = task.submission();
                (submission.at, submission.sequence, submission.spec.id)
            }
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
