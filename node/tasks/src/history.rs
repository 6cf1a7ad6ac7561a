//! One history of the work that this node has requested: tasks, damaged tasks and model calls.

use std::cmp::Reverse;
use std::ops::RangeInclusive;
use std::sync::Arc;

use mesh30k_api::tasks::PartRow;
use mesh30k_ledger::types::Hash;
use mesh30k_tasks_core::models::CallRecord;
use mesh30k_tasks_core::status::{TaskStatus, TimelineEntry};

use crate::attached::TokenId;
use crate::models::call_log::CallLog;
use crate::requester::{DamagedTask, Task, TaskError, Tasks};

pub(crate) const ALL_IDS: RangeInclusive<Hash> = Hash::ZERO..=Hash([u8::MAX; 32]);

/// The history as one client sees it. The owner sees everything. For a spending token, other clients' work does not
/// exist. In all methods, `prefix` is the start of an id, in hexadecimal.
pub struct History {
    pub(crate) tasks: Arc<Tasks>,
    pub(crate) calls: CallLog,
    /// The client's spending token, or `None` for the node's owner.
    pub(crate) viewer: Option<TokenId>,
}

enum Entry {
    Task(Task),
    Damaged(Box<DamagedTask>),
    ModelCall(Box<CallRecord>),
}

impl History {
    /// Returns all entries, newest first.
    #[must_use]
    pub fn list(&self) -> Vec<TaskStatus> {
        let mut list: Vec<_> = self.within(&ALL_IDS).into_iter().map(|entry| self.status_of(entry)).collect();
        list.sort_by_key(|status| Reverse(status.created));
        list
    }

    /// Returns the status of an entry.
    ///
    /// # Errors
    /// Fails unless exactly one entry matches.
    pub fn status(&self, prefix: &str) -> Result<TaskStatus, TaskError> {
        Ok(self.status_of(self.find(prefix)?))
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

    /// Returns up to `limit` parts of a task, from the index `from`. Other entries have none.
    ///
    /// # Errors
    /// As for [`Self::status`].
    pub fn parts(&self, prefix: &str, from: u32, limit: usize) -> Result<Vec<PartRow>, TaskError> {
        let Entry::Task(task) = self.find(prefix)? else { return Ok(Vec::new()) };
        Ok(task.parts(from, limit))
    }

    /// Returns the timeline of a task. That of other entries is empty.
    ///
    /// # Errors
    /// As for [`Self::status`].
    pub fn timeline(&self, prefix: &str) -> Result<Vec<TimelineEntry>, TaskError> {
        let Entry::Task(task) = self.find(prefix)? else { return Ok(Vec::new()) };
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

    fn find(&self, prefix: &str) -> Result<Entry, TaskError> {
        let (Ok(first), Ok(last)) = (format!("{prefix:0<64}").parse(), format!("{prefix:f<64}").parse()) else {
            let shown = format!("{prefix:.64}");
            return Err(TaskError::Invalid(format!("{shown:?} is not a task id; use its first hexadecimal digits")));
        };
        let mut matches = self.within(&(first..=last));
        if matches.len() > 1 {
            return Err(TaskError::Invalid(format!("several task ids start with {prefix}; add more digits")));
        }
        matches.pop().ok_or_else(|| {
            TaskError::NotFound(match self.viewer {
                Some(_) => format!("this token has no task with the id `{prefix}`"),
                None => format!("this node has no task {prefix}; see `mesh30k task list`"),
            })
        })
    }

    /// Returns the entries with these ids that the client may see. Every lookup goes through this function.
    fn within(&self, ids: &RangeInclusive<Hash>) -> Vec<Entry> {
        let tasks = self.tasks.within(ids).into_iter().map(Entry::Task);
        let damaged = self.tasks.damaged_within(ids).into_iter().map(Box::new).map(Entry::Damaged);
        let calls = self.calls.within(ids).into_iter().map(Box::new).map(Entry::ModelCall);
        let is_visible = |entry: &Entry| self.viewer.is_none() || entry.token() == self.viewer;
        tasks.chain(damaged).chain(calls).filter(is_visible).collect()
    }

    fn status_of(&self, entry: Entry) -> TaskStatus {
        match entry {
            Entry::Task(task) => task.status(),
            Entry::Damaged(task) => task.status,
            Entry::ModelCall(call) => call.status(self.tasks.context().services.account()),
        }
    }
}

impl Entry {
    fn token(&self) -> Option<TokenId> {
        match self {
            Self::Task(task) => task.token(),
            Self::Damaged(task) => task.token,
            Self::ModelCall(call) => call.token,
        }
    }
}
