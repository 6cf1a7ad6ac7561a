//! Describes a task's parts to clients: as rows, as an overview, and by what they use while they
//! run.

use std::collections::BTreeMap;

use futures::future::join_all;
use mesh30k_api::calls::Content;
use mesh30k_api::tasks::{PartResult, PartRow, PartStatus, PartUsage, PartsOverview};
use mesh30k_blobs::Blobs;
use mesh30k_ledger::types::NodeId;
use mesh30k_tasks_core::order::RunId;
use mesh30k_tasks_core::record::{LiveRuns, TaskRecord};
use mesh30k_tasks_core::status::TaskState;
use mesh30k_tasks_wire::{RunUsage, RunUsageRequest, USAGE_RUNS_MAX};
use mesh30k_types::blob::BlobRef;

use crate::requester::task::Task;
use crate::services::{blocking, now};

/// Maximum size of an archive that travels in its part's row, and of all such archives in one page.
const INLINE_ARCHIVE_BYTES_MAX: u64 = 64 << 10;
const INLINE_PAGE_BYTES_MAX: u64 = 2 << 20;
/// An overview reads this many parts at a time, so that the task's driver can take its lock in
/// between.
const OVERVIEW_PAGE: usize = 1_000;

impl Task {
    /// Returns a part, or `None` if it does not exist.
    pub fn part(&self, part: u32) -> Option<PartRow> {
        self.parts(part, None).next()
    }

    /// Returns the parts from the index `from`, or only those with a status. Each row is copied
    /// only when the iterator reaches it.
    pub fn parts(
        &self,
        from: u32,
        only: Option<PartStatus>,
    ) -> impl Iterator<Item = PartRow> + Send + use<> {
        let task = self.clone();
        let live = self.0.task.live_runs();
        let mut next = from;
        std::iter::from_fn(move || {
            let record = task.0.task.record();
            let mut statuses =
                (next..=u32::MAX).map_while(|part| Some((part, record.part_status(part, &live)?)));
            let (part, _) = statuses.find(|(_, status)| only.is_none_or(|only| only == *status))?;
            next = part.saturating_add(1);
            task.row(&record, &live, part)
        })
    }

    /// Lists up to `limit` parts that are running or queued on a host.
    pub fn running_parts(&self, limit: usize) -> Vec<PartRow> {
        let live = self.0.task.live_runs();
        let record = self.0.task.record();
        if record.state() != TaskState::Running {
            return Vec::new();
        }
        let placed = record
            .waiting()
            .iter()
            .copied()
            .filter(|part| !record.runs_of(*part).is_empty());
        placed
            .take(limit)
            .filter_map(|part| self.row(&record, &live, part))
            .collect()
    }

    /// Returns up to `limit` parts in the order in which they ended, without the first `after`.
    /// Waits for one, unless the task has ended.
    pub async fn ended_parts(&self, after: usize, limit: usize) -> Vec<PartRow> {
        let rows = self.0.task.wait_for(|record| {
            let parts = record.ended_parts(after).take(limit);
            let rows: Vec<_> = parts
                .filter_map(|part| self.row(record, &LiveRuns::default(), part))
                .collect();
            (!rows.is_empty() || record.state() != TaskState::Running).then_some(rows)
        });
        rows.await
    }

    /// Adds the small archives to their rows, without acknowledging them. Drops the rows after the
    /// page is full.
    pub async fn with_archives(&self, rows: Vec<PartRow>) -> Vec<PartRow> {
        if rows.is_empty() {
            return rows;
        }
        let blobs = self.0.context.services.blobs.clone();
        let me = self.0.context.services.me();
        blocking(move || inline_archives(rows, |output| read_archive(&blobs, me, output))).await
    }

    /// Summarises all parts.
    pub async fn overview(&self) -> PartsOverview {
        let submission = self.submission();
        let mut overview = PartsOverview::new(submission.at, submission.spec.first_command());
        for (index, row) in self.parts(0, None).enumerate() {
            overview.add(row);
            if index % OVERVIEW_PAGE == 0 {
                tokio::task::yield_now().await;
            }
        }
        overview
    }

    /// Asks the hosts what the first running parts of a native task have used so far. A part is
    /// missing if it has just started, or if its host does not answer.
    pub async fn usage(&self) -> Vec<PartUsage> {
        if !self.is_native() {
            return Vec::new();
        }

        let mut by_host: BTreeMap<NodeId, Vec<RunId>> = BTreeMap::new();
        for row in self
            .parts(0, Some(PartStatus::Running))
            .take(USAGE_RUNS_MAX)
        {
            let record = self.0.task.record();
            if let Some(run) = record
                .runs_of(row.part)
                .iter()
                .rfind(|run| Some(run.on.host) == row.host)
            {
                by_host.entry(run.on.host).or_default().push(run.id);
            }
        }

        let answers = join_all(
            by_host
                .iter()
                .map(|(host, runs)| self.usage_on(*host, runs)),
        )
        .await;

        let mut parts = Vec::new();
        for (runs, answer) in by_host.values().zip(answers) {
            for (run, usage) in runs.iter().zip(answer) {
                let Some(RunUsage {
                    wall_us,
                    cpu_us,
                    peak_memory_bytes,
                }) = usage
                else {
                    continue;
                };
                parts.push(PartUsage {
                    part: run.part,
                    wall_us,
                    cpu_us,
                    peak_memory_bytes,
                });
            }
        }

        parts.sort_by_key(|usage| usage.part);
        parts
    }

    async fn usage_on(&self, host: NodeId, runs: &[RunId]) -> Vec<Option<RunUsage>> {
        let context = &self.0.context;
        if host == context.services.me() {
            return runs
                .iter()
                .map(|run| context.executor.usage_of((host, *run)))
                .collect();
        }
        // Ignore an error. The parts on a host that does not answer are shown as unreachable, which
        // tells the user more.
        context
            .call(host, RunUsageRequest(runs.to_vec()))
            .await
            .inspect_err(|error| tracing::debug!(%host, %error, "cannot get the usage of runs"))
            .unwrap_or_default()
    }

    fn row(&self, record: &TaskRecord, live: &LiveRuns, part: u32) -> Option<PartRow> {
        let submission = self.0.task.submission();
        let spec = submission.spec.parts.get(part as usize)?;
        let state = record.parts().get(part as usize)?;
        let status = record.part_status(part, live)?;

        let cause = match (state.result(), state.failure()) {
            (Some(result), _) => (result.exit.code() != 0).then(|| result.exit.to_string()),
            (None, Some(failure)) => Some(format!("has no result: {failure}")),
            (None, None) if status.is_waiting() => {
                record.doubted_result(part).and_then(cause_of_retry)
            }
            (None, None) => None,
        };

        // A part that waits for a second attempt will not return to its last host.
        let last_host = self
            .0
            .task
            .host_of(record, part)
            .filter(|_| record.doubted_result(part).is_none());

        Some(PartRow {
            part,
            name: spec.name.clone(),
            values: spec.values.clone(),
            args: spec.args.clone(),
            revision: record.revision_of(part),
            status,
            cause,
            time: record.part_time(part, live, now()),
            result: state.result().cloned(),
            failure: state.failure().cloned(),
            host: record.live_host(part, live).or(last_host),
            start: record.start_of(part),
            archive: None,
        })
    }
}

fn cause_of_retry(doubted: &PartResult) -> Option<String> {
    Some(format!(
        "needs an attempt on another host, because the one on node {} {}",
        doubted.run?.host, doubted.exit
    ))
}

fn inline_archives(rows: Vec<PartRow>, read: impl Fn(&BlobRef) -> Option<Vec<u8>>) -> Vec<PartRow> {
    // Parts that print nothing all have the same archive.
    let mut archives = BTreeMap::new();
    let mut page = Vec::new();
    let mut page_bytes = 0;
    for mut row in rows {
        let output = row.result.as_ref().map(|result| result.output);
        if let Some(output) = output.filter(|output| output.size <= INLINE_ARCHIVE_BYTES_MAX) {
            page_bytes += output.size;
            if page_bytes > INLINE_PAGE_BYTES_MAX {
                break;
            }
            row.archive.clone_from(
                archives
                    .entry(output)
                    .or_insert_with(|| read(&output).map(Content::new)),
            );
        }
        page.push(row);
    }
    page
}

/// Returns `None` if the archive cannot be read. The client then requests it separately, and learns
/// the reason.
fn read_archive(blobs: &Blobs, me: NodeId, output: &BlobRef) -> Option<Vec<u8>> {
    std::fs::read(blobs.get(me, output)?.path()).ok()
}

#[cfg(test)]
mod tests {
    use mesh30k_types::output::Exit;

    use super::*;

    fn row(size: u64) -> PartRow {
        let result = PartResult {
            output: BlobRef {
                size,
                ..BlobRef::of(b"")
            },
            exit: Exit::Code(0),
            run: None,
        };
        PartRow {
            status: PartStatus::Done,
            result: Some(result),
            ..PartRow::queued(0)
        }
    }

    #[test]
    fn page_has_only_small_archives_and_ends_when_it_is_full() {
        let mut rows = vec![row(INLINE_ARCHIVE_BYTES_MAX + 1)];
        rows.resize(100, row(INLINE_ARCHIVE_BYTES_MAX));
        let page = inline_archives(rows, |_| Some(b"archive".to_vec()));
        assert_eq!(
            page.len() as u64,
            1 + INLINE_PAGE_BYTES_MAX / INLINE_ARCHIVE_BYTES_MAX
        );
        assert!(page[0].archive.is_none() && page[1..].iter().all(|row| row.archive.is_some()));
    }
}
