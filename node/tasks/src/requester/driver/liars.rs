//! Tells all tasks of this node that a host was caught lying.

use std::cmp::Reverse;

use mesh30k_ledger::types::NodeId;
use mesh30k_tasks_core::record::{Event, warning_about_other_tasks};

use crate::requester::shared_task::SharedTask;
use crate::requester::task::Task;

impl SharedTask {
    /// Bans a host that this task has caught, and makes every task distrust its unverified results.
    /// The caller saves the memory.
    pub(super) fn distrust(&self, host: NodeId) {
        // Ban the host first, so that no task starts to rely on it after the loop below has checked
        // that task.
        self.context.memory.on_lie(host);
        let Some(retained) = self.context.tasks.upgrade() else {
            return;
        };
        let mut tasks: Vec<Task> = retained.lock().values().cloned().collect();
        tasks.sort_by_cached_key(|task| Reverse(task.submission().sequence));

        let submitter = self.task.submission().submitter;
        let mut affected = Vec::new();
        for task in &tasks {
            let stored = &task.0.task;
            let relies_on_host = stored.record().relies_on(host);
            if relies_on_host {
                stored.log(Event::Distrusted { host });
            }
            // The holder of a token must not learn of other people's tasks.
            let is_visible = submitter.has_owner_rights() || task.submitter() == submitter;
            if is_visible && stored.id() != self.task.id() {
                affected.extend(stored.record().describe_suspect_parts(host));
            }
        }

        let warning = warning_about_other_tasks(host, &affected)
            .filter(|warning| self.task.record().takes_warning(warning));
        if let Some(warning) = warning {
            self.task.log(Event::Warned { warning });
        }
    }
}
