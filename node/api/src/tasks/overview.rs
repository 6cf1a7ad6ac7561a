//! A summary of a task's parts, whose size does not grow with their number.

use mesh30k_ledger::types::{NodeId, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{PartRow, PartStatus};

/// Maximum number of rows in [`PartsOverview::notable`].
const NOTABLE_PARTS_MAX: usize = 20;
/// Maximum number of [`PartsOverview::spans`], unless the task has more hosts and statuses than
/// that.
const SPANS_MAX: usize = 1_000;
/// A longer command is cut.
const COMMAND_BYTES_MAX: usize = 1_024;

/// Response to `GET /v1/tasks/{id}/overview`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct PartsOverview {
    /// The program and the arguments of the first part. If they exceed 1 KiB, the last word ends
    /// with `…`.
    pub command: Vec<String>,
    /// The nodes that have started a part, by id.
    pub hosts: Vec<HostParts>,
    /// The CPU time of all results, in microseconds, as the hosts reported it.
    pub cpu_us: u64,
    /// The highest peak memory among the results, as the hosts reported it.
    pub peak_memory_bytes: u64,
    /// Up to 20 parts: first the failed ones, then those in progress, then the queued ones, then
    /// the others.
    pub notable: Vec<PartRow>,
    /// The time from which the spans count: the task's submission.
    pub origin: TimeMs,
    /// When the parts ran, for a chart. Parts share a span if they have the same host and status,
    /// and their starts and their ends differ by less than `resolution_ms`.
    pub spans: Vec<PartSpan>,
    /// It is 1 for up to 1,000 parts, which then share no span. It grows as needed to keep the
    /// spans to that number.
    pub resolution_ms: u64,
}

/// What one node has done for a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostParts {
    pub node: NodeId,
    /// Number of parts for which it has delivered a result.
    pub results: u32,
}

/// The time in which one or more parts ran on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PartSpan {
    pub host: NodeId,
    pub status: PartStatus,
    /// In milliseconds since the origin.
    pub start_ms: u64,
    pub end_ms: u64,
    /// The lowest index among its parts.
    pub first_part: u32,
    pub parts: u32,
}

impl PartsOverview {
    /// Returns the overview of a task before any part is counted.
    pub fn new<'a>(origin: TimeMs, words: impl Iterator<Item = &'a str>) -> Self {
        let mut command = Vec::new();
        let mut bytes_left = COMMAND_BYTES_MAX;
        for word in words {
            let Some(left) = bytes_left.checked_sub(word.len() + 1) else {
                command.push(format!(
                    "{}…",
                    &word[..word.floor_char_boundary(bytes_left)]
                ));
                break;
            };
            command.push(word.to_owned());
            bytes_left = left;
        }
        Self {
            command,
            origin,
            resolution_ms: 1,
            ..Self::default()
        }
    }

    /// Counts a part.
    pub fn add(&mut self, row: PartRow) {
        if let Some(run) = row.run() {
            self.cpu_us = self.cpu_us.saturating_add(run.cpu_us);
            self.peak_memory_bytes = self.peak_memory_bytes.max(run.peak_memory_bytes);
        }

        if let Some((host, time)) = row.host.zip(row.time) {
            self.add_host(host, row.run().is_some());
            let start_ms = time.started.since_ms(self.origin);
            let end_ms = start_ms.saturating_add(time.ran_ms);
            self.add_span(PartSpan {
                host,
                status: row.status,
                start_ms,
                end_ms,
                first_part: row.part,
                parts: 1,
            });
            self.limit_spans();
        }

        let place = self
            .notable
            .partition_point(|other| rank(other) < rank(&row));
        if place < NOTABLE_PARTS_MAX {
            self.notable.insert(place, row);
            self.notable.truncate(NOTABLE_PARTS_MAX);
        }
    }

    fn add_host(&mut self, node: NodeId, has_result: bool) {
        let results = u32::from(has_result);
        match self.hosts.binary_search_by_key(&node, |host| host.node) {
            Ok(place) => self.hosts[place].results += results,
            Err(place) => self.hosts.insert(place, HostParts { node, results }),
        }
    }

    fn add_span(&mut self, span: PartSpan) {
        let resolution_ms = self.resolution_ms.max(1);
        let key = |span: &PartSpan| {
            // Parts of one batch often start in the same millisecond. They keep their own spans
            // while there is room.
            let part = (resolution_ms == 1).then_some(span.first_part);
            (
                span.host,
                span.status,
                span.start_ms / resolution_ms,
                span.end_ms / resolution_ms,
                part,
            )
        };

        match self.spans.binary_search_by_key(&key(&span), key) {
            Ok(place) => {
                let shared = &mut self.spans[place];
                shared.start_ms = shared.start_ms.min(span.start_ms);
                shared.end_ms = shared.end_ms.max(span.end_ms);
                shared.first_part = shared.first_part.min(span.first_part);
                shared.parts += span.parts;
            }
            Err(place) => self.spans.insert(place, span),
        }
    }

    /// Doubles the resolution until the spans fit, or until no more can merge.
    fn limit_spans(&mut self) {
        while self.spans.len() > SPANS_MAX && self.resolution_ms < u64::MAX {
            self.resolution_ms = self.resolution_ms.max(1).saturating_mul(2);
            for span in std::mem::take(&mut self.spans) {
                self.add_span(span);
            }
        }
    }
}

fn rank(row: &PartRow) -> (u8, u32) {
    let urgency = match row.status {
        PartStatus::Failed => 0,
        _ if row.awaits_retry() => 1,
        PartStatus::Unreachable | PartStatus::Stopped => 1,
        PartStatus::Running | PartStatus::Paused | PartStatus::Finishing => 2,
        PartStatus::Queued | PartStatus::Unfinished => 3,
        PartStatus::Done => 4,
    };
    (urgency, row.part)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::PartTime;

    #[test]
    fn spans_are_bounded_and_cover_every_part() {
        let mut overview = PartsOverview::new(TimeMs(50), std::iter::empty());
        let row = |part: u32| PartRow {
            status: if part == 77_777 {
                PartStatus::Failed
            } else {
                PartStatus::Done
            },
            host: Some(NodeId((part % 5).into())),
            time: Some(PartTime {
                started: TimeMs(50 + u64::from(part) * 7),
                ran_ms: u64::from(part % 13) * 40,
            }),
            ..PartRow::queued(part)
        };
        for part in 0..100_000 {
            overview.add(row(part));
        }
        assert!(
            (SPANS_MAX / 4..=SPANS_MAX).contains(&overview.spans.len()),
            "{}",
            overview.spans.len()
        );
        assert_eq!(
            overview.spans.iter().map(|span| span.parts).sum::<u32>(),
            100_000
        );
        let failed: Vec<_> = overview
            .spans
            .iter()
            .filter(|span| span.status == PartStatus::Failed)
            .collect();
        assert_eq!(
            (failed.len(), failed[0].first_part, failed[0].start_ms),
            (1, 77_777, 77_777 * 7)
        );
        assert_eq!(overview.notable[0].part, 77_777);
    }

    #[test]
    fn simultaneous_parts_of_a_small_task_have_their_own_spans() {
        let mut overview = PartsOverview::new(TimeMs(0), std::iter::empty());
        let time = Some(PartTime {
            started: TimeMs(5),
            ran_ms: 9,
        });
        for part in 0..3 {
            overview.add(PartRow {
                status: PartStatus::Running,
                host: Some(NodeId(1)),
                time,
                ..PartRow::queued(part)
            });
        }
        assert_eq!(overview.spans.len(), 3);
    }

    #[test]
    fn long_command_is_cut_between_characters() {
        let script = "é".repeat(COMMAND_BYTES_MAX);
        let command =
            PartsOverview::new(TimeMs(0), ["sh", script.as_str(), "more"].into_iter()).command;
        assert_eq!(command.len(), 2);
        assert!(command[1].ends_with("é…") && command[1].len() <= COMMAND_BYTES_MAX + "…".len());
    }
}
