//! The node's event log. Each state change is logged, counted in metrics and kept in memory for
//! queries and followers.
//!
//! Each kind has its own ring buffer, so that a flood of one kind cannot evict the others.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::event_log::{Change, ChangeKind, Cursor, EventLogPage, keep_newest};
use mesh30k_ledger::types::{ProposalId, TimeMs, plain_line};
use mesh30k_runtime::clock;
use mesh30k_runtime::telemetry::Metrics;
use tokio::sync::watch;

/// Number of entries kept per kind.
const KEPT_PER_KIND: usize = 128;
/// Replaces [`KEPT_PER_KIND`] for proposals and votes, of which one block can have many.
const KEPT_PER_BURSTY_KIND: usize = 4_096;
/// Maximum number of characters per text field. The text may come from another node.
const TEXT_CHARS_MAX: usize = 300;

/// The most recent state changes that this node observed. Clones share the same state.
#[derive(Clone)]
pub struct EventLog {
    /// The value of [`Cursor::run`] in this process.
    run: u64,
    kept: Arc<watch::Sender<Kept>>,
    metrics: Metrics,
}

/// A state change that has no place in the log yet. The fields are those of [`Change`].
pub(crate) struct Entry {
    pub(crate) kind: ChangeKind,
    pub(crate) subject: String,
    pub(crate) state: String,
    pub(crate) reason: String,
    pub(crate) is_warning: bool,
    pub(crate) proposal: Option<ProposalId>,
}

#[derive(Default)]
struct Kept {
    last_sequence: u64,
    rings: BTreeMap<ChangeKind, Ring>,
}

#[derive(Default)]
struct Ring {
    /// Oldest first.
    changes: VecDeque<Change>,
    /// The sequence number of the last entry that was evicted, or 0.
    last_evicted: u64,
}

impl EventLog {
    /// Creates an empty event log that counts its entries in `metrics`.
    pub fn new(metrics: Metrics) -> Self {
        Self {
            run: clock::wall_us().unsigned_abs(),
            kept: Arc::new(watch::Sender::new(Kept::default())),
            metrics,
        }
    }

    /// Records a state change at warning level.
    pub fn warn(
        &self,
        kind: ChangeKind,
        subject: impl Display,
        state: impl Display,
        reason: impl Display,
    ) {
        let entry = Entry::new(kind, subject, state, reason).into_warning();
        self.record(TimeMs(clock::wall_ms()), &entry);
    }

    /// Records a state change at info level.
    pub fn info(
        &self,
        kind: ChangeKind,
        subject: impl Display,
        state: impl Display,
        reason: impl Display,
    ) {
        let entry = Entry::new(kind, subject, state, reason);
        self.record(TimeMs(clock::wall_ms()), &entry);
    }

    /// Returns up to `limit` entries, newest first, as [`keep_newest`] selects them.
    pub fn newest(&self, limit: usize) -> Vec<Change> {
        let mut changes = Vec::new();
        for ring in self.kept.borrow().rings.values() {
            let newest = ring.changes.iter().rev().take(limit.min(KEPT_PER_KIND));
            changes.extend(newest.cloned());
        }
        keep_newest(&mut changes, limit);
        changes
    }

    /// Returns the entries after `cursor`. Waits for up to `wait` if there are none yet.
    ///
    /// A cursor from another run of the node gets all entries at once.
    pub async fn next_page(&self, cursor: Cursor, wait: Duration) -> EventLogPage {
        if cursor.run != self.run {
            return self.page_after(0);
        }

        let mut updates = self.kept.subscribe();
        let has_news = async {
            let news = updates.wait_for(|kept| kept.last_sequence > cursor.after);
            news.await.is_ok()
        };
        // After a timeout, the page is empty.
        let _ = tokio::time::timeout(wait, has_news).await;
        self.page_after(cursor.after)
    }

    fn page_after(&self, after: u64) -> EventLogPage {
        let kept = self.kept.borrow();
        let mut page = EventLogPage {
            changes: Vec::new(),
            missed: Vec::new(),
            next: Cursor {
                run: self.run,
                after: kept.last_sequence,
            },
        };
        for (kind, ring) in &kept.rings {
            let start = ring.changes.partition_point(|it| it.sequence <= after);
            page.changes.extend(ring.changes.range(start..).cloned());
            if ring.last_evicted > after {
                page.missed.push(*kind);
            }
        }
        drop(kept);

        page.changes.sort_by_key(|change| change.sequence);
        page
    }

    /// Records a state change that happened at `at`.
    pub(crate) fn record(&self, at: TimeMs, entry: &Entry) {
        let kind = entry.kind;
        let subject = printable(&entry.subject);
        let state = printable(&entry.state);
        let reason = printable(&entry.reason);
        if entry.is_warning {
            tracing::warn!(kind = kind.name(), subject, state, reason, "state changed");
        } else if kind == ChangeKind::Vote {
            // Anyone can vote many times, which must not fill the log file.
            tracing::debug!(kind = kind.name(), subject, state, reason, "state changed");
        } else {
            tracing::info!(kind = kind.name(), subject, state, reason, "state changed");
        }
        self.metrics.health.count_change(kind.name());

        self.kept.send_modify(|kept| {
            kept.last_sequence += 1;
            let change = Change {
                sequence: kept.last_sequence,
                at,
                kind,
                subject,
                state,
                reason,
                is_warning: entry.is_warning,
                proposal: entry.proposal,
            };
            kept.rings.entry(kind).or_default().push(change);
        });
    }
}

impl Entry {
    /// Returns an entry at info level.
    pub(crate) fn new(
        kind: ChangeKind,
        subject: impl Display,
        state: impl Display,
        reason: impl Display,
    ) -> Self {
        Self {
            kind,
            subject: subject.to_string(),
            state: state.to_string(),
            reason: reason.to_string(),
            is_warning: false,
            proposal: None,
        }
    }

    /// Returns an entry whose subject is a proposal.
    pub(crate) fn about(
        proposal: ProposalId,
        kind: ChangeKind,
        state: &str,
        reason: impl Display,
    ) -> Self {
        Self {
            proposal: Some(proposal),
            ..Self::new(kind, format!("proposal:{proposal}"), state, reason)
        }
    }

    pub(crate) fn into_warning(mut self) -> Self {
        self.is_warning = true;
        self
    }
}

impl Ring {
    fn push(&mut self, change: Change) {
        let capacity = match change.kind {
            ChangeKind::Proposal | ChangeKind::Vote => KEPT_PER_BURSTY_KIND,
            _ => KEPT_PER_KIND,
        };
        if self.changes.len() >= capacity
            && let Some(evicted) = self.changes.pop_front()
        {
            self.last_evicted = evicted.sequence;
        }
        self.changes.push_back(change);
    }
}

fn printable(text: &str) -> String {
    plain_line(text).chars().take(TEXT_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    fn states(page: &EventLogPage) -> Vec<&str> {
        page.changes.iter().map(|it| it.state.as_str()).collect()
    }

    #[test]
    fn flood_of_one_kind_evicts_no_other() {
        let journal = EventLog::new(Metrics::new().unwrap());
        journal.warn(ChangeKind::Breaker, "sector:1", "open", "a\u{1b}drill");
        for number in 0..1_000 {
            journal.info(ChangeKind::Conflict, number, "resolved", "by majority");
        }
        let kept = journal.newest(usize::MAX);
        assert_eq!((kept.len(), kept[0].sequence), (KEPT_PER_KIND + 1, 1_001));
        assert_eq!(kept[KEPT_PER_KIND].reason, "a drill");
    }

    #[tokio::test]
    async fn follower_gets_each_entry_once_and_in_order() {
        let log = EventLog::new(Metrics::new().unwrap());
        log.info(ChangeKind::Vote, "proposal:1", "voted", "");
        log.info(ChangeKind::Proposal, "proposal:1", "passed", "");
        let first = log.next_page(Cursor::default(), LONG).await;
        assert_eq!(states(&first), ["voted", "passed"]);

        let empty = log.next_page(first.next, Duration::ZERO).await;
        assert!(empty.changes.is_empty() && empty.next == first.next);

        let freeze = async {
            tokio::task::yield_now().await;
            log.warn(ChangeKind::Freeze, "global", "frozen", "");
        };
        let (woken, ()) = tokio::join!(log.next_page(first.next, LONG), freeze);
        assert_eq!(states(&woken), ["frozen"]);
    }

    #[tokio::test]
    async fn flood_of_votes_is_one_gap_and_hides_no_freeze() {
        let log = EventLog::new(Metrics::new().unwrap());
        let start = log.next_page(Cursor::default(), LONG).await.next;
        log.warn(ChangeKind::Freeze, "global", "frozen", "");
        for _ in 0..=KEPT_PER_BURSTY_KIND {
            log.info(ChangeKind::Vote, "proposal:1", "voted", "");
        }

        let page = log.next_page(start, LONG).await;
        assert_eq!(page.missed, [ChangeKind::Vote]);
        assert_eq!(page.changes[0].state, "frozen");
        let next = log.next_page(page.next, Duration::ZERO).await;
        assert!(next.missed.is_empty());

        let shown = log.newest(8);
        assert_eq!((shown.len(), shown[7].kind), (8, ChangeKind::Freeze));
    }

    #[tokio::test]
    async fn cursor_from_before_a_restart_reads_from_the_start() {
        let log = EventLog::new(Metrics::new().unwrap());
        log.info(ChangeKind::Proposal, "proposal:1", "open", "");
        let old = Cursor { run: 1, after: 9 };
        let page = log.next_page(old, LONG).await;
        assert_eq!(states(&page), ["open"]);
        assert_ne!(page.next.run, old.run);
    }
}
