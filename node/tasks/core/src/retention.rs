//! The retention policy of a requester: which tasks it forgets, and when it refuses new ones.
//!
//! A task is *needed* while it is unsettled, and for a week after its end while it has unread
//! outputs. A needed task is never forgotten; the node refuses new tasks instead. The other tasks
//! are history, of which the newest are kept. The failures of the last week have a larger history
//! of their own, so that users can still find and retry them.
//!
//! A sweep visits every task, so it runs only once in many submissions.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;

use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_types::caller::Payer;

use crate::backlog::Weight;
use crate::record::{Revision, Submission, TaskRecord};
use crate::spec::TaskSpec;
use crate::status::TaskState;

/// The most history that a sweep keeps.
const HISTORY_MAX: Size = Size {
    tasks: 1_000,
    parts: 120_000,
    bytes: 256 << 20,
};
/// Maximum size of the recent failures that a sweep keeps in addition to the history. Users cannot
/// dismiss a failure, so this limit never causes a new task to be refused.
const FAILURES_MAX: Size = Size {
    tasks: 25_000,
    parts: 250_000,
    bytes: 256 << 20,
};
/// The most needed tasks that a node accepts.
const NEEDED_MAX: Size = Size {
    tasks: 100_000,
    parts: 1_000_000,
    bytes: 2 << 30,
};
/// One token may use a quarter of [`NEEDED_MAX`].
const TOKEN_NEEDED_MAX: Size = Size {
    tasks: NEEDED_MAX.tasks / 4,
    parts: NEEDED_MAX.parts / 4,
    bytes: NEEDED_MAX.bytes / 4,
};
/// All tokens together leave a quarter to the owner.
const ALL_TOKENS_NEEDED_MAX: Size = TOKEN_NEEDED_MAX
    .plus(TOKEN_NEEDED_MAX)
    .plus(TOKEN_NEEDED_MAX);
/// A sweep is due after this much was submitted, or after this time.
const SWEEP_AFTER: Size = Size {
    tasks: 256,
    parts: 10_000,
    bytes: 64 << 20,
};
const SWEEP_AFTER_MS: u64 = 60_000;
/// A full node sweeps at most this often, however many submissions it refuses.
const FULL_SWEEP_AFTER_MS: u64 = 1_000;
/// Unread outputs and failures are protected for this long after their task has ended.
pub const RECENT_MS: u64 = 7 * 24 * 3_600 * 1_000;

/// The size of one or more tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    tasks: usize,
    parts: usize,
    /// Estimated memory.
    bytes: u64,
}

/// What a sweep knows about a task.
#[derive(Clone, Copy, Debug)]
pub struct Retained {
    pub id: Hash,
    pub payer: Payer,
    pub size: Size,
    pub ended: Option<TimeMs>,
    pub is_needed: bool,
    is_recent_failure: bool,
}

/// The node or a token has too many needed tasks to accept another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this {holder} would hold {needed} that are unfinished or unread, but the limit is {limit}; \
     read finished tasks with `mesh30k task result`, or cancel queued ones"
)]
pub struct RetentionFull {
    holder: &'static str,
    needed: Size,
    limit: Size,
}

/// Counts the submissions between two sweeps.
#[derive(Debug, Default)]
pub struct Retention {
    swept_at: Option<TimeMs>,
    /// The needed tasks of the last sweep, and all that were admitted since.
    needed: Size,
    needed_by_token: BTreeMap<Hash, Size>,
    admitted: Size,
}

/// Protects tasks from expiring early after a clock correction.
///
/// A task that ends while the clock is behind seems old once the clock is corrected. But a task
/// cannot be older than one that was submitted before it, so the sequence numbers reveal this.
#[derive(Clone, Copy, Debug)]
pub struct ExpiryClock {
    now: TimeMs,
    /// The lowest sequence number among the submissions of the last week.
    first_recent: Option<u64>,
}

impl ExpiryClock {
    /// Takes the submissions of all tasks. `now` is the wall-clock time.
    pub fn new(submissions: impl Iterator<Item: Deref<Target = Submission>>, now: TimeMs) -> Self {
        // Ignore times in the future. A clock that was ahead would otherwise protect all later
        // tasks until that time.
        let recent = submissions
            .filter(|submission| submission.at <= now && now.since_ms(submission.at) <= RECENT_MS);
        Self {
            now,
            first_recent: recent.map(|submission| submission.sequence).min(),
        }
    }

    /// Returns the current time, or one at which nothing is old if the task is known to be recent.
    pub fn time_for(&self, submission: &Submission) -> TimeMs {
        if self
            .first_recent
            .is_some_and(|first| first <= submission.sequence)
        {
            TimeMs(0)
        } else {
            self.now
        }
    }
}

/// Returns whether a task must be kept. `now` is the wall-clock time.
pub fn is_needed(record: &TaskRecord, now: TimeMs) -> bool {
    let has_files = || record.has_unread_outputs() || record.checkpoints().next().is_some();
    !record.is_settled() || is_recent(record, now) && has_files()
}

/// Returns whether a task has failed so recently that its user may retry it. Differing outputs
/// count as a failure, because an operator may have to choose one. `now` is the wall-clock time.
pub fn is_recent_failure(record: &TaskRecord, now: TimeMs) -> bool {
    let has_failed =
        record.state() == TaskState::Failed || record.parts_failed() > 0 || record.is_blocked();
    (has_failed || record.has_disagreement() || record.checkpoints().next().is_some())
        && is_recent(record, now)
}

fn is_recent(record: &TaskRecord, now: TimeMs) -> bool {
    record
        .ended()
        .is_none_or(|ended| now.since_ms(ended) <= RECENT_MS)
}

impl Retained {
    /// Describes a task. `now` is the wall-clock time.
    pub fn of(submission: &Submission, size: Size, record: &TaskRecord, now: TimeMs) -> Self {
        // New code may have changed the size of the submission too.
        let size = match record.revisions() {
            [] | [_] => size,
            revisions => {
                let bytes = revisions.iter().map(Revision::memory_bytes);
                let history = Size::of_bytes(bytes.fold(0, usize::saturating_add));
                Size::of(&submission.spec).plus(history)
            }
        };
        Self {
            id: submission.spec.id,
            payer: submission.submitter.payer(),
            size,
            ended: record.ended(),
            is_needed: is_needed(record, now),
            is_recent_failure: is_recent_failure(record, now),
        }
    }
}

impl Size {
    /// Returns the size of one task.
    pub fn of(spec: &TaskSpec) -> Self {
        Self {
            tasks: 1,
            parts: spec.parts.len(),
            bytes: Weight::memory_bytes(spec),
        }
    }

    /// Returns at least what a task grows by if it is revised to `spec`.
    pub fn of_revision(spec: &TaskSpec) -> Self {
        Self {
            bytes: Weight::memory_bytes(spec),
            ..Self::default()
        }
    }

    fn of_bytes(bytes: usize) -> Self {
        Self {
            bytes: bytes as u64,
            ..Self::default()
        }
    }

    const fn plus(self, other: Self) -> Self {
        Self {
            tasks: self.tasks.saturating_add(other.tasks),
            parts: self.parts.saturating_add(other.parts),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    const fn exceeds(self, limit: Self) -> bool {
        self.tasks > limit.tasks || self.parts > limit.parts || self.bytes > limit.bytes
    }
}

impl fmt::Display for Size {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} tasks ({} parts, {} MiB)",
            self.tasks,
            self.parts,
            self.bytes.div_ceil(1 << 20)
        )
    }
}

impl Retention {
    /// Returns whether to sweep before a `new` task is admitted. `now` is monotonic.
    pub fn is_sweep_due(&self, payer: Payer, new: Size, now: TimeMs) -> bool {
        let is_older_than = |age_ms| self.swept_at.is_none_or(|at| now.since_ms(at) >= age_ms);
        if self.check(payer, new).is_err() {
            return self.admitted.tasks > 0 || is_older_than(FULL_SWEEP_AFTER_MS);
        }
        self.admitted.plus(new).exceeds(SWEEP_AFTER) || is_older_than(SWEEP_AFTER_MS)
    }

    /// Returns the tasks to forget. The history leaves room for the parts of the `new` task.
    pub fn sweep(&mut self, mut tasks: Vec<Retained>, new: Size, now: TimeMs) -> Vec<Hash> {
        *self = Self {
            swept_at: Some(now),
            ..Self::default()
        };

        // Sort by end time, so that a task that waited long in the queue counts as recent.
        tasks.sort_by_key(|task| Reverse(task.ended));

        // One oversized submission must not erase everyone's history.
        let mut history = Size { bytes: 0, ..new };
        let mut failures = Size::default();
        let mut forgotten = Vec::new();
        for task in tasks {
            if task.is_needed {
                self.count(task.payer, task.size);
            } else if task.is_recent_failure && !failures.plus(task.size).exceeds(FAILURES_MAX) {
                failures = failures.plus(task.size);
            } else if history.plus(task.size).exceeds(HISTORY_MAX) {
                forgotten.push(task.id);
            } else {
                history = history.plus(task.size);
            }
        }
        forgotten
    }

    /// Counts a new task.
    ///
    /// # Errors
    /// Fails if the needed tasks of the node or of the token would exceed their limit.
    pub fn admit(&mut self, payer: Payer, new: Size) -> Result<(), RetentionFull> {
        self.check(payer, new)?;
        self.count(payer, new);
        self.admitted = self.admitted.plus(new);
        Ok(())
    }

    fn check(&self, payer: Payer, new: Size) -> Result<(), RetentionFull> {
        if let Payer::Token(token) = payer {
            let of_token = self
                .needed_by_token
                .get(&token)
                .copied()
                .unwrap_or_default();
            check_fits("token", of_token.plus(new), TOKEN_NEEDED_MAX)?;

            let of_tokens = self
                .needed_by_token
                .values()
                .copied()
                .fold(Size::default(), Size::plus);
            check_fits("node's tokens", of_tokens.plus(new), ALL_TOKENS_NEEDED_MAX)?;
        }
        check_fits("node", self.needed.plus(new), NEEDED_MAX)
    }

    fn count(&mut self, payer: Payer, size: Size) {
        self.needed = self.needed.plus(size);
        if let Payer::Token(token) = payer {
            let held = self.needed_by_token.entry(token).or_default();
            *held = held.plus(size);
        }
    }
}

fn check_fits(holder: &'static str, needed: Size, limit: Size) -> Result<(), RetentionFull> {
    if needed.exceeds(limit) {
        return Err(RetentionFull {
            holder,
            needed,
            limit,
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Event;
    use crate::record::tests::submission;

    const ONE: Size = Size {
        tasks: 1,
        parts: 1,
        bytes: 1,
    };

    fn task(ended_ms: u64, is_needed: bool) -> Retained {
        let id = Hash::of(&ended_ms.to_le_bytes());
        Retained {
            id,
            payer: Payer::NodeAccount,
            size: ONE,
            ended: Some(TimeMs(ended_ms)),
            is_needed,
            is_recent_failure: false,
        }
    }

    #[test]
    fn failure_outlasts_newer_history_for_a_week() {
        let mut record = TaskRecord::new(&submission());
        record.apply(
            TimeMs(0),
            Event::Ended {
                state: TaskState::Failed,
                failure: None,
            },
        );
        record.apply(TimeMs(0), Event::Settled);
        for (now_ms, is_forgotten) in [(RECENT_MS, false), (RECENT_MS + 1, true)] {
            let failed = Retained::of(&submission(), ONE, &record, TimeMs(now_ms));
            let tasks = (1..10_000)
                .map(|ended_ms| task(ended_ms, false))
                .chain([failed])
                .collect();
            assert_eq!(
                Retention::default()
                    .sweep(tasks, ONE, TimeMs(0))
                    .contains(&failed.id),
                is_forgotten
            );
        }
    }

    #[test]
    fn task_from_a_slow_clock_is_as_recent_as_its_predecessor() {
        let submitted_ms = 10 * RECENT_MS;
        let earlier = Submission {
            sequence: 1,
            at: TimeMs(submitted_ms),
            ..submission()
        };
        let slow = Submission {
            sequence: 2,
            at: TimeMs(1),
            ..submission()
        };
        let old = Submission {
            sequence: 0,
            at: TimeMs(1),
            ..submission()
        };
        let mut record = TaskRecord::new(&slow);
        record.apply(
            TimeMs(2),
            Event::Ended {
                state: TaskState::Failed,
                failure: None,
            },
        );
        let last_ms = submitted_ms + RECENT_MS;
        for (now_ms, is_protected) in [
            (submitted_ms - 1, false),
            (last_ms, true),
            (last_ms + 1, false),
        ] {
            let clock = ExpiryClock::new([&old, &earlier, &slow].into_iter(), TimeMs(now_ms));
            assert_eq!(
                is_recent_failure(&record, clock.time_for(&slow)),
                is_protected
            );
            assert!(!is_recent_failure(&record, clock.time_for(&old)));
        }
    }

    #[test]
    fn failures_are_bounded() {
        let tasks = (0..26_000)
            .map(|ended_ms| Retained {
                is_recent_failure: true,
                ..task(ended_ms, false)
            })
            .collect();
        assert_eq!(
            Retention::default().sweep(tasks, ONE, TimeMs(0)),
            [task(0, false).id]
        );
    }

    #[test]
    fn only_oldest_history_is_forgotten() {
        let tasks = (0..11_000)
            .map(|ended_ms| task(ended_ms, ended_ms < 10_000))
            .collect();
        assert_eq!(
            Retention::default().sweep(tasks, ONE, TimeMs(0)),
            [task(10_000, false).id]
        );
    }

    #[test]
    fn history_is_bounded_in_memory() {
        let large = |ended_ms| Retained {
            size: Size {
                bytes: 150 << 20,
                ..ONE
            },
            ..task(ended_ms, false)
        };
        assert_eq!(
            Retention::default().sweep(vec![large(1), large(2)], ONE, TimeMs(0)),
            [large(1).id]
        );
    }

    #[test]
    fn full_token_leaves_room_for_other_people() {
        let payer = Payer::Token(Hash::ZERO);
        let mut retention = Retention::default();
        retention.sweep(
            vec![Retained {
                payer,
                size: TOKEN_NEEDED_MAX,
                ..task(0, true)
            }],
            ONE,
            TimeMs(0),
        );
        assert_eq!(retention.admit(payer, ONE).unwrap_err().holder, "token");
        retention
            .admit(Payer::Token(Hash::of(b"other")), ONE)
            .unwrap();
        retention.admit(Payer::NodeAccount, ONE).unwrap();
    }

    #[test]
    fn many_submissions_share_one_sweep() {
        let mut retention = Retention::default();
        retention.sweep(Vec::new(), ONE, TimeMs(0));
        for _ in 0..SWEEP_AFTER.tasks {
            assert!(!retention.is_sweep_due(Payer::NodeAccount, ONE, TimeMs(0)));
            retention.admit(Payer::NodeAccount, ONE).unwrap();
        }
        assert!(retention.is_sweep_due(Payer::NodeAccount, ONE, TimeMs(0)));
    }

    #[test]
    fn full_node_refuses_until_a_task_is_read() {
        let mut retention = Retention::default();
        let large = Retained {
            size: Size {
                parts: NEEDED_MAX.parts,
                ..ONE
            },
            ..task(0, true)
        };
        assert_eq!(retention.sweep(vec![large], ONE, TimeMs(0)), []);
        retention.admit(Payer::NodeAccount, ONE).unwrap_err();
        assert!(!retention.is_sweep_due(Payer::NodeAccount, ONE, TimeMs(1)));
        let later = TimeMs(FULL_SWEEP_AFTER_MS);
        assert!(retention.is_sweep_due(Payer::NodeAccount, ONE, later));
        retention.sweep(
            vec![Retained {
                is_needed: false,
                ..large
            }],
            ONE,
            later,
        );
        retention.admit(Payer::NodeAccount, ONE).unwrap();
    }

    #[test]
    fn many_tokens_leave_room_for_the_owner() {
        let mut retention = Retention::default();
        let admitted = [1, 2, 3, 4].map(|token| {
            retention
                .admit(Payer::Token(Hash([token; 32])), TOKEN_NEEDED_MAX)
                .is_ok()
        });
        assert_eq!(admitted, [true, true, true, false]);
        retention
            .admit(Payer::NodeAccount, TOKEN_NEEDED_MAX)
            .unwrap();
    }
}
