//! Delivers a task with `--compare`: only the majority's output, once all parts have ended.

use anyhow::Result;
use mesh30k_api::routes;
use mesh30k_api::tasks::{PartRow, TaskState};

use super::Delivery;
use super::failures::Tail;
use crate::cmd::task::reconnect::retrying;

impl Delivery {
    /// Delivers the output that has the majority, if there is one, and lists the parts without an
    /// output.
    pub(super) fn deliver_majority(&mut self) -> Result<()> {
        if !matches!(self.task.state, TaskState::Done | TaskState::Failed) {
            self.outcome.unfinished = Some(0);
            return Ok(());
        }

        let comparison = self.task.group.and_then(|group| group.comparison);
        let majority_part = comparison.and_then(|comparison| comparison.majority_part);
        let mut majority = Vec::new();
        for row in retrying(|| self.client.task_parts(&self.task.id))? {
            if Some(row.part) == majority_part {
                self.next_part = row.part;
                majority.push(row);
            } else {
                self.pass_over(&row);
            }
        }
        self.deliver(majority)
    }

    fn pass_over(&mut self, row: &PartRow) {
        let cause = match (&row.result, &row.failure) {
            (Some(result), _) if result.exit.code() == 0 => None,
            (Some(result), _) => Some(result.exit.to_string()),
            (None, Some(failure)) => Some(format!("has no result: {failure}")),
            (None, None) => Some("has no result".to_owned()),
        };
        if let Some(cause) = cause {
            let stderr = self.stderr_of(row).unwrap_or_default();
            self.outcome
                .failures
                .add(&self.session, row, &cause, &stderr);
        }

        // The node keeps outputs that differ, even after their acknowledgement.
        if row.result.is_some() {
            self.unacknowledged.push(row.part);
        }
    }

    /// Returns the end of a part's stderr. It only adds detail, so any error gives `None`.
    fn stderr_of(&self, row: &PartRow) -> Option<Tail> {
        row.result.as_ref()?;
        let request = routes::PART_TAILS.at(&self.task.id, row.part);
        let tails = self.client.call(request).ok()?;

        let mut tail = Tail::default();
        tail.push(&tails.stderr.data.into_bytes().ok()?);
        Some(tail)
    }
}
