//! A cursor over a task's parts, in the order in which they end.

use std::collections::BTreeSet;
use std::time::Duration;

use mesh30k_api::tasks::{PartRow, RESULTS_PAGE_MAX, TaskStatus};
use mesh30k_client::{ApiClient, ClientError};

use super::reconnect::retrying;

/// Duration of one long poll, and so the delay of live output.
const WAIT: Duration = Duration::from_millis(250);

/// Yields every part of a task exactly once. The parts that never ended come last.
#[derive(Default)]
pub(super) struct EndedParts {
    position: usize,
    seen: BTreeSet<u32>,
    never_waits: bool,
}

impl EndedParts {
    /// Returns a cursor that yields an empty list at once if no further part has ended.
    pub(super) fn without_waiting() -> Self {
        Self { never_waits: true, ..Self::default() }
    }

    /// Lists all parts in the cursor's order, without waiting for any.
    pub(super) fn snapshot(client: &ApiClient, task: &TaskStatus) -> Result<Vec<PartRow>, ClientError> {
        let unordered = client.task_parts(&task.id)?;
        let mut rows = Vec::new();
        loop {
            let page = client.ended_parts(&task.id, rows.len(), Duration::ZERO)?;
            let is_last = page.len() < RESULTS_PAGE_MAX;
            rows.extend(page);
            if is_last {
                break;
            }
        }
        let mut seen = BTreeSet::new();
        Ok(rows.into_iter().chain(unordered).filter(|row| seen.insert(row.part)).collect())
    }

    /// Waits briefly for more parts, and updates `task`. Returns `None` once the task has ended and no part is left.
    pub(super) fn next(
        &mut self,
        client: &ApiClient,
        task: &mut TaskStatus,
    ) -> Result<Option<Vec<PartRow>>, ClientError> {
        let is_running = !task.state.has_ended();
        if !is_running && self.seen.len() >= task.parts as usize {
            return Ok(None);
        }
        let wait = if self.never_waits { Duration::ZERO } else { WAIT };
        let mut rows = retrying(|| client.ended_parts(&task.id, self.position, wait))?;
        self.position += rows.len();
        if is_running {
            *task = retrying(|| client.task(&task.id))?;
        } else if rows.is_empty() {
            // This also finds the parts that the cursor skipped because a retry shortened the node's list.
            rows = retrying(|| client.task_parts(&task.id))?;
        }
        rows.retain(|row| self.seen.insert(row.part));
        Ok(Some(rows))
    }
}
