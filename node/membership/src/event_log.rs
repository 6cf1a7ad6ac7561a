//! The node's event log. Each state change is logged, counted in metrics and kept in memory for
//! queries.

use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::Arc;

use mesh30k_api::event_log::{Change, ChangeKind};
use mesh30k_ledger::types::{TimeMs, plain_line};
use mesh30k_runtime::clock;
use mesh30k_runtime::telemetry::Metrics;
use parking_lot::Mutex;

/// Number of entries kept per kind, so that a flood of one kind cannot evict the others.
const KEPT_PER_KIND: usize = 128;
/// Maximum number of characters per text field. The text may come from another node.
const TEXT_CHARS_MAX: usize = 300;

/// The most recent state changes that this node observed. Clones share the same state.
#[derive(Clone)]
pub struct EventLog {
    changes: Arc<Mutex<VecDeque<Change>>>,
    metrics: Metrics,
}

impl EventLog {
    /// Creates an empty event log that counts its entries in `metrics`.
    pub fn new(metrics: Metrics) -> Self {
        Self {
            changes: Arc::default(),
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
        self.note(kind, true, [&subject, &state, &reason]);
    }

    /// Records a state change at info level.
    pub fn info(
        &self,
        kind: ChangeKind,
        subject: impl Display,
        state: impl Display,
        reason: impl Display,
    ) {
        self.note(kind, false, [&subject, &state, &reason]);
    }

    /// Returns up to `limit` entries, newest first.
    pub fn newest(&self, limit: usize) -> Vec<Change> {
        self.changes.lock().iter().take(limit).cloned().collect()
    }

    fn note(&self, kind: ChangeKind, is_warning: bool, texts: [&dyn Display; 3]) {
        let [subject, state, reason] = texts.map(printable);
        if is_warning {
            tracing::warn!(kind = kind.name(), subject, state, reason, "state changed");
        } else {
            tracing::info!(kind = kind.name(), subject, state, reason, "state changed");
        }
        self.metrics.health.count_change(kind.name());

        let mut changes = self.changes.lock();
        let sequence = changes.front().map_or(1, |newest| newest.sequence + 1);
        changes.push_front(Change {
            sequence,
            at: TimeMs(clock::wall_ms()),
            kind,
            subject,
            state,
            reason,
            is_warning,
        });

        // Limit each kind separately, so that a frequent kind cannot push out the others.
        let mut of_kind = 0;
        changes.retain(|change| {
            of_kind += usize::from(change.kind == kind);
            change.kind != kind || of_kind <= KEPT_PER_KIND
        });
    }
}

fn printable(text: &dyn Display) -> String {
    plain_line(&text.to_string())
        .chars()
        .take(TEXT_CHARS_MAX)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
