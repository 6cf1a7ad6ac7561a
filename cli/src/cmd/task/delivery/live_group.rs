//! Live output of a task with `--all`. The parts take turns, so that a noisy or sleeping host does
//! not hide the others.

use std::collections::BTreeMap;

use anyhow::Result;
use mesh30k_api::routes;
use mesh30k_api::tasks::{PartRow, TaskStatus};
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock::monotonic;
use mesh30k_types::output::LogStream;

use super::live::LivePart;
use crate::cmd::task::reconnect::retrying;

/// Delay before the first poll of a part's log. Most commands have ended by then, and polling would
/// only slow them down.
const FIRST_TURN_MS: u64 = 500;
/// Backoff after a part's log was unavailable. It is long because each failed request waits for a
/// timeout.
const UNAVAILABLE_PAUSE_MS: u64 = 20_000;
/// A round stops after this time, so that the parts that have ended are delivered.
const ROUND_MS: u64 = 250;
/// Maximum number of requests for one stream in one turn.
const TURN_CHUNKS_MAX: usize = 4;

/// What has been printed of the running parts.
pub(super) struct LiveGroup {
    is_gang: bool,
    /// Each part with the earliest time of its next turn.
    parts: BTreeMap<u32, (TimeMs, LivePart)>,
}

impl LiveGroup {
    pub(crate) const fn new(is_gang: bool) -> Self {
        Self {
            is_gang,
            parts: BTreeMap::new(),
        }
    }

    /// Passes new output to `print`, starting with the parts that have waited longest.
    pub(crate) fn poll(
        &mut self,
        client: &ApiClient,
        task: &TaskStatus,
        is_stdout_piped: bool,
        mut print: impl FnMut(&PartRow, LogStream, &[u8]) -> Result<()>,
    ) -> Result<()> {
        // Do not poll before a gang has started, because requests would compete with the programs
        // that must start at T.
        if self.is_gang && task.group.is_some_and(|group| group.started == 0) {
            return Ok(());
        }

        let mut rows = retrying(|| client.call(routes::RUNNING_PARTS.at(&task.id)))?;
        rows.sort_by_key(|row| self.parts.get(&row.part).map(|(due, _)| *due));

        let started = monotonic();
        for row in rows
            .iter()
            .take_while(|_| monotonic().since_ms(started) < ROUND_MS)
        {
            let (due, live) = self.parts.entry(row.part).or_insert_with(|| {
                (
                    started.plus_ms(FIRST_TURN_MS),
                    LivePart::new(is_stdout_piped).with_chunks_max(TURN_CHUNKS_MAX),
                )
            });
            if *due <= started {
                // An unavailable log only delays the output, because the result contains it too.
                let error = live.poll(client, &task.id, row.part, |stream, bytes| {
                    print(row, stream, bytes)
                })?;
                *due = monotonic().plus_ms(if error.is_some() {
                    UNAVAILABLE_PAUSE_MS
                } else {
                    0
                });
            }
        }
        Ok(())
    }

    /// Removes a part that has ended.
    pub(crate) fn take(&mut self, part: u32) -> Option<LivePart> {
        self.parts.remove(&part).map(|(_, live)| live)
    }
}
