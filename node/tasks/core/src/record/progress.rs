//! The progress of a task: the status of each part, and an estimate of the remaining time.
//!
//! The record knows which parts have ended. Only the task's driver knows which of the others run,
//! and it supplies that as [`LiveRuns`].

use std::collections::BTreeMap;

use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_types::output::Exit;

use super::{PartState, TaskRecord};
use crate::status::{PartStatus, PartTime, TaskProgress};

/// Idle time between results counts towards the pace only up to this length. A longer gap is a
/// freeze, a wait in the queue or an outage, which says nothing about the remaining parts.
const IDLE_MAX_MS: u64 = 10_000;
/// The longest plausible setup time. If the time from a run's start to its delivery exceeds its run
/// time by more, the delivery was late.
const SETUP_MAX_MS: u64 = 10_000;
/// The last parts have no estimate once one of them has exceeded the longest finished part by this
/// much.
const OVERDUE_MS: u64 = 1_000;

/// The most advanced run of each part that is on a host.
#[derive(Clone, Debug, Default)]
pub struct LiveRuns(BTreeMap<u32, LiveRun>);

#[derive(Clone, Copy, Debug)]
struct LiveRun {
    host: NodeId,
    status: PartStatus,
    running_ms: u64,
}

/// How fast a task's parts have finished so far.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    results: u64,
    /// The time that the task has worked on them.
    busy_ms: u64,
    last_result_at: Option<TimeMs>,
    /// The run times of the results with exit code 0. A program often fails in a fraction of its
    /// usual time.
    successes: u64,
    success_total_ms: u64,
    success_longest_ms: u64,
}

impl LiveRuns {
    /// Adds a run, unless its part has a more advanced one.
    pub fn add(&mut self, part: u32, host: NodeId, status: PartStatus, running_ms: u64) {
        let run = LiveRun {
            host,
            status,
            running_ms,
        };
        if self
            .0
            .get(&part)
            .is_none_or(|other| other.rank() < run.rank())
        {
            self.0.insert(part, run);
        }
    }
}

impl LiveRun {
    const fn rank(self) -> (u8, u64) {
        let stage = match self.status {
            PartStatus::Finishing => 3,
            PartStatus::Running => 2,
            PartStatus::Unreachable => 1,
            _ => 0,
        };
        (stage, self.running_ms)
    }
}

impl Pace {
    /// Counts a run that has ended at `at` after `wall_ms`.
    pub(super) fn add(&mut self, at: TimeMs, wall_ms: u64, exit: &Exit) {
        if *exit == Exit::Stopped {
            return;
        }
        self.busy_ms = self.busy_ms_until(at, wall_ms);
        self.last_result_at = Some(at);
        self.results = self.results.saturating_add(1);
        if exit.code() == 0 {
            self.successes = self.successes.saturating_add(1);
            self.success_total_ms = self.success_total_ms.saturating_add(wall_ms);
            self.success_longest_ms = self.success_longest_ms.max(wall_ms);
        }
    }

    /// Leaves out the time since the last result, because the task has not worked in it.
    pub(super) fn resume(&mut self, at: TimeMs) {
        self.last_result_at = self.last_result_at.map(|_| at);
    }

    /// Returns the working time until `now`, given that a run has been in progress for the last
    /// `running_ms`.
    fn busy_ms_until(&self, now: TimeMs, running_ms: u64) -> u64 {
        let Some(last_result_at) = self.last_result_at else {
            return running_ms;
        };
        self.busy_ms.saturating_add(
            now.since_ms(last_result_at)
                .min(running_ms.saturating_add(IDLE_MAX_MS)),
        )
    }

    /// Estimates the time for `queued` parts, and for the rest of those that have run for
    /// `running_ms`.
    ///
    /// It extrapolates the throughput, and not the run time, so that it includes the overhead of
    /// short parts.
    fn remaining_ms(&self, now: TimeMs, queued: u64, running_ms: &[u64]) -> Option<u64> {
        let mean_ms = self.success_total_ms.checked_div(self.successes)?.max(1);
        let oldest_ms = running_ms.iter().copied().max().unwrap_or(0);
        if queued == 0 {
            let youngest_ms = running_ms.iter().copied().min()?;
            let is_overdue = oldest_ms > self.success_longest_ms.saturating_add(OVERDUE_MS);
            return (!is_overdue).then(|| mean_ms.saturating_sub(youngest_ms));
        }

        // Work is measured in milliseconds of a mean part. A running part counts for the share that
        // it has done.
        let work_of = |parts: u64| u128::from(parts).saturating_mul(mean_ms.into());
        let in_progress: u128 = running_ms
            .iter()
            .map(|ms| u128::from(mean_ms.min(*ms)))
            .sum();
        let done = work_of(self.results).saturating_add(in_progress);
        let left =
            work_of(queued.saturating_add(running_ms.len() as u64)).saturating_sub(in_progress);

        let estimate_ms = left
            .saturating_mul(self.busy_ms_until(now, oldest_ms).into())
            .checked_div(done)?;
        Some(u64::try_from(estimate_ms).ok()?.max(mean_ms))
    }
}

impl TaskRecord {
    /// Returns the status of a part, or `None` if it does not exist.
    pub fn part_status(&self, part: u32, live: &LiveRuns) -> Option<PartStatus> {
        let state = self.parts.get(part as usize)?;
        Some(match self.live_run(part, live) {
            Some(run) if run.status == PartStatus::Running && self.is_frozen() => {
                PartStatus::Paused
            }
            Some(run) => run.status,
            None => self.shown(state.status()),
        })
    }

    /// Returns when a part's program has run, or `None` if it is not known to have started.
    pub fn part_time(&self, part: u32, live: &LiveRuns, now: TimeMs) -> Option<PartTime> {
        if let Some(run) = self
            .live_run(part, live)
            .filter(|run| run.status != PartStatus::Queued)
        {
            let seen = self
                .runs_of(part)
                .iter()
                .find(|placed| placed.on.host == run.host)
                .and_then(|it| it.started);
            let is_known = seen.is_some() || run.status == PartStatus::Running;
            let started = seen.unwrap_or(TimeMs(now.0.saturating_sub(run.running_ms)));
            let frozen_ms = self.frozen_since.map_or(0, |since| now.since_ms(since));
            return is_known.then_some(PartTime {
                started,
                ran_ms: run.running_ms.saturating_sub(frozen_ms),
            });
        }

        let ran_ms = self.parts.get(part as usize)?.result()?.run?.wall_us / 1_000;
        let delivered = self.histories.get(part as usize)?.delivered?;
        // The program started after its host had set up the sandbox, and ended before its delivery.
        let latest = TimeMs(delivered.0.saturating_sub(ran_ms));
        let earliest = self.latest_run(part).and_then(|run| run.started);
        let started = earliest
            .filter(|earliest| latest.since_ms(*earliest) > SETUP_MAX_MS)
            .unwrap_or(latest);
        Some(PartTime { started, ran_ms })
    }

    /// Returns the host of a part's most advanced run, if it has one.
    pub fn live_host(&self, part: u32, live: &LiveRuns) -> Option<NodeId> {
        self.live_run(part, live).map(|run| run.host)
    }

    /// Counts the parts by status, and estimates the remaining time. Its cost depends only on the
    /// size of `live`.
    pub fn progress(&self, live: &LiveRuns, now: TimeMs) -> TaskProgress {
        let mut parts: BTreeMap<PartStatus, u32> = BTreeMap::new();
        let mut add = |status, count: u32| {
            let total = parts.entry(status).or_default();
            *total = total.saturating_add(count);
        };

        let mut running_ms = Vec::new();
        let mut on_hosts: u32 = 0;
        for (&part, run) in live
            .0
            .iter()
            .filter(|(part, _)| self.live_run(**part, live).is_some())
        {
            let Some(status) = self.part_status(part, live) else {
                continue;
            };
            add(status, 1);
            on_hosts = on_hosts.saturating_add(1);
            if status == PartStatus::Running {
                running_ms.push(run.running_ms);
            }
        }

        // The record counts a part as queued until it ends, so leave out those on hosts.
        for (&status, &count) in &self.counts {
            add(
                self.shown(status),
                if status == PartStatus::Queued {
                    count.saturating_sub(on_hosts)
                } else {
                    count
                },
            );
        }
        parts.retain(|_, count| *count > 0);

        let is_held_up = self.ended.is_some()
            || self.is_cancelling()
            || self.is_frozen()
            || running_ms.is_empty() && self.reason.is_some()
            || parts.contains_key(&PartStatus::Unreachable);
        let queued = parts.get(&PartStatus::Queued).copied().unwrap_or(0);
        let remaining_ms = if is_held_up {
            None
        } else {
            self.pace.remaining_ms(now, queued.into(), &running_ms)
        };
        TaskProgress {
            parts,
            failed_once: u32::try_from(self.doubted.len()).unwrap_or(u32::MAX),
            remaining_ms,
        }
    }

    /// Returns a part's live run, unless the part or the task has ended. The driver may still have
    /// a run then.
    fn live_run(&self, part: u32, live: &LiveRuns) -> Option<LiveRun> {
        if self.ended.is_some() || !self.waiting.contains(&part) {
            return None;
        }
        live.0.get(&part).copied()
    }

    /// Returns the status to display. Once the task has ended, a queued part is shown as
    /// unfinished.
    const fn shown(&self, status: PartStatus) -> PartStatus {
        match status {
            PartStatus::Queued if self.ended.is_some() => PartStatus::Unfinished,
            other => other,
        }
    }
}

impl PartState {
    /// Returns the status of a part that has no run in progress, in a task that has not ended.
    pub(super) fn status(&self) -> PartStatus {
        match self {
            Self::Waiting { .. } => PartStatus::Queued,
            Self::Done(result) if result.exit == Exit::Stopped => PartStatus::Stopped,
            Self::Done(result) if result.exit.code() == 0 => PartStatus::Done,
            Self::Done(_) | Self::Failed(_) => PartStatus::Failed,
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::Hash;
    use proptest::prelude::*;

    use super::*;
    use crate::record::Event;
    use crate::record::tests::{HOST, ran, submission};
    use crate::schedule::CandidateId;
    use crate::status::TaskState;

    fn record(parts: usize) -> TaskRecord {
        let mut submission = submission();
        submission.spec.parts = vec![submission.spec.parts[0].clone(); parts];
        TaskRecord::new(&submission)
    }

    fn live(runs: impl IntoIterator<Item = (u32, PartStatus, u64)>) -> LiveRuns {
        let mut live = LiveRuns::default();
        for (part, status, running_ms) in runs {
            live.add(part, HOST, status, running_ms);
        }
        live
    }

    proptest! {
        /// The oracle is the schedule itself: equal parts in waves, after a wait in the queue.
        #[test]
        fn estimate_of_equal_parts_is_exact(
            slots in 1_u32..8, waves in 2_u32..20, part_ms in 1_000_u64..4_000_000, queued_ms in 0_u64..86_400_000,
            moment in 0.0..1.0,
        ) {
            let mut record = record((slots * waves) as usize);
            let total_ms = u64::from(waves) * part_ms;
            let elapsed_ms = part_ms + ((total_ms - part_ms - 1) as f64 * moment) as u64;
            let finished = (elapsed_ms / part_ms) as u32 * slots;
            for part in 0..finished {
                let at = TimeMs(queued_ms + u64::from(part / slots + 1) * part_ms);
                record.apply(at, ran(part, Exit::Code(0), part_ms));
            }
            let live = live((finished..finished + slots).map(|part| (part, PartStatus::Running, elapsed_ms % part_ms)));
            let estimate_ms = record.progress(&live, TimeMs(queued_ms + elapsed_ms)).remaining_ms.unwrap();
            prop_assert!(estimate_ms.abs_diff(total_ms - elapsed_ms) <= 1, "{estimate_ms}");
        }

        #[test]
        fn counts_agree_with_the_parts(
            exits in prop::collection::vec((0_u32..12, 0_usize..3), 0..12),
            runs in prop::collection::vec((0_u32..12, 0_usize..4), 0..12),
            has_ended in any::<bool>(),
        ) {
            let mut record = record(12);
            for (part, exit) in exits {
                record.apply(TimeMs(5), ran(part, [Exit::Code(0), Exit::Code(1), Exit::Stopped][exit].clone(), 1));
            }
            if has_ended {
                record.apply(TimeMs(6), Event::Ended { state: TaskState::Cancelled, failure: None });
            }
            let statuses = [PartStatus::Queued, PartStatus::Running, PartStatus::Unreachable, PartStatus::Finishing];
            let live = live(runs.into_iter().map(|(part, status)| (part, statuses[status], 1)));
            let mut expected = BTreeMap::new();
            for part in 0..12 {
                *expected.entry(record.part_status(part, &live).unwrap()).or_default() += 1;
            }
            prop_assert_eq!(record.progress(&live, TimeMs(7)).parts, expected);
        }
    }

    #[test]
    fn estimate_includes_overhead_but_not_an_outage() {
        let mut record = record(1_000);
        for part in 0..500 {
            let outage_ms = if part < 250 { 0 } else { 86_400_000 };
            record.apply(
                TimeMs(u64::from(part) * 1_000 + outage_ms),
                ran(part, Exit::Code(0), 1),
            );
        }
        let estimate_ms = record
            .progress(&LiveRuns::default(), TimeMs(86_900_000))
            .remaining_ms
            .unwrap();
        assert!((500_000..520_000).contains(&estimate_ms), "{estimate_ms}");
    }

    #[test]
    fn there_is_no_estimate_without_evidence() {
        let mut record = record(3);
        let estimate = |record: &TaskRecord, status, running_ms| {
            record
                .progress(&live([(2, status, running_ms)]), TimeMs(running_ms))
                .remaining_ms
        };
        record.apply(TimeMs(10), ran(0, Exit::Code(1), 10));
        assert_eq!(
            estimate(&record, PartStatus::Running, 20),
            None,
            "a quick failure was taken for the usual time"
        );
        record.apply(TimeMs(5_000), ran(1, Exit::Code(0), 5_000));
        assert_eq!(estimate(&record, PartStatus::Running, 2_000), Some(3_000));
        assert_eq!(
            estimate(&record, PartStatus::Running, 60_000),
            None,
            "the last part is overdue"
        );
        assert_eq!(estimate(&record, PartStatus::Unreachable, 2_000), None);
    }

    #[test]
    fn late_delivery_does_not_move_a_run_that_was_seen_to_start() {
        let mut record = record(1);
        let on = CandidateId {
            host: HOST,
            agent: None,
        };
        let placed = Event::Placed {
            part: 0,
            on,
            work: Hash::ZERO,
            attempt: 0,
            free: None,
            detail: String::new(),
            choice: None,
        };
        record.apply(TimeMs(1_000), placed);
        record.apply(
            TimeMs(5_000),
            Event::Running {
                part: 0,
                on,
                running_ms: 2_000,
            },
        );
        record.apply(TimeMs(900_000), ran(0, Exit::Code(0), 60_000));
        let time = record.part_time(0, &LiveRuns::default(), TimeMs(999_000));
        assert_eq!(
            time,
            Some(PartTime {
                started: TimeMs(3_000),
                ran_ms: 60_000
            })
        );
    }

    #[test]
    fn stopped_part_is_neither_done_nor_local() {
        let mut submission = submission();
        submission.requester = HOST;
        let mut record = TaskRecord::new(&submission);
        record.apply(TimeMs(5), ran(0, Exit::Stopped, 1));
        assert_eq!((record.parts_left(), record.bill().local_parts), (3, 0));
    }
}
