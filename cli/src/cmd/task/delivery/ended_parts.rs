//! A cursor over a task's parts, in the order in which they end.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use anyhow::Result;
use mesh30k_api::tasks::{PartRow, TaskStatus};
use mesh30k_client::{ApiClient, ClientError};

use crate::cmd::task::reconnect::retrying;

/// Duration of one long poll, and so the delay of live output that is polled.
const WAIT: Duration = Duration::from_millis(250);
/// While many parts are left, the cursor pauses between pages, so that short parts share requests
/// and syncs.
const PAUSE: Duration = Duration::from_millis(100);
const MANY_PARTS: usize = 32;

/// Yields every part of a task exactly once. The parts that never ended come last.
#[derive(Default)]
pub(crate) struct EndedParts {
    position: usize,
    seen: BTreeSet<u32>,
    never_waits: bool,
}

impl EndedParts {
    /// Returns a cursor that yields an empty list at once if no further part has ended.
    pub(super) fn without_waiting() -> Self {
        Self {
            never_waits: true,
            ..Self::default()
        }
    }

    /// Stops or resumes the waiting, for a caller that at times waits for something else.
    pub(super) const fn set_waiting(&mut self, waits: bool) {
        self.never_waits = !waits;
    }

    /// Passes all parts to `visit` in pages, in the cursor's order and without waiting for any.
    pub(crate) fn snapshot(
        client: &ApiClient,
        task: &TaskStatus,
        mut visit: impl FnMut(Vec<PartRow>) -> Result<()>,
    ) -> Result<()> {
        let mut position = 0;
        let mut seen = BTreeSet::new();
        while seen.len() < task.parts as usize {
            let mut rows = client.ended_parts(&task.id, position, Duration::ZERO)?;
            position += rows.len();
            let is_last = rows.is_empty();
            if is_last {
                rows = client.task_parts(&task.id)?;
            }
            rows.retain(|row| seen.insert(row.part));
            visit(rows)?;
            if is_last {
                break;
            }
        }
        Ok(())
    }

    /// Waits briefly for more parts, and updates `task`. Returns `None` once the task has ended and
    /// no part is left.
    pub(crate) fn next(
        &mut self,
        client: &ApiClient,
        task: &mut TaskStatus,
    ) -> Result<Option<Vec<PartRow>>, ClientError> {
        let is_running = !task.state.has_ended();
        if !is_running && self.seen.len() >= task.parts as usize {
            return Ok(None);
        }

        let has_caught_up = (task.parts_done as usize).saturating_sub(self.seen.len()) < MANY_PARTS;
        let has_many_left = task.parts.saturating_sub(task.parts_done) as usize > MANY_PARTS;
        if is_running && has_caught_up && has_many_left && !self.never_waits {
            thread::sleep(PAUSE);
        }

        let wait = if self.never_waits {
            Duration::ZERO
        } else {
            WAIT
        };
        let mut rows = retrying(|| client.ended_parts(&task.id, self.position, wait))?;
        self.position += rows.len();

        if is_running {
            *task = retrying(|| client.task(&task.id))?;
        } else if rows.is_empty() {
            // This also finds the parts that the cursor skipped because a retry shortened the
            // node's list.
            rows = retrying(|| client.task_parts(&task.id))?;
        }

        rows.retain(|row| self.seen.insert(row.part));
        Ok(Some(rows))
    }
}
