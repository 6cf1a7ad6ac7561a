//! Scheduling of agent checkpoint replication, verification and restore. Times are from a monotonic
//! clock.

use mesh30k_ledger::types::TimeMs;

use super::placement::COPIES;

/// Replication interval for changed checkpoints. If the host's disk fails, only the changes made
/// within the last interval are lost.
const COPY_EVERY_MS: u64 = 30_000;
/// Interval at which unchanged checkpoints are verified, locally and on their holders.
const VERIFY_EVERY_MS: u64 = 600_000;
/// Retry interval for restoring a lost checkpoint.
const RESTORE_RETRY_MS: u64 = 3_000;
const HOLDER_TIMEOUT_MS: u64 = 30_000;

/// Specifies how many replica holders must respond before a lost checkpoint is restored.
///
/// A restore cannot be undone. If a newer replica is found later, the restored checkpoint still
/// supersedes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitFor {
    All,
    /// Fewer than `COPIES` holders may be unreachable. This guarantees that at least one holder of
    /// the newest replica has responded.
    Quorum,
    /// Restore from the newest available replica, regardless of how many holders are unreachable.
    /// Only an operator can request this.
    AnyReplica,
}

/// Where the newest decryptable replica was found.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplicaSource {
    AtHolder,
    InBackup,
    Nowhere,
}

impl WaitFor {
    /// Returns whether the restore may proceed, given that `silent` holders have not responded.
    pub(crate) fn is_over(self, silent: usize, found: ReplicaSource) -> bool {
        match self {
            _ if silent == 0 => true,
            Self::All => false,
            Self::Quorum => silent < COPIES && found == ReplicaSource::AtHolder,
            Self::AnyReplica => found != ReplicaSource::Nowhere,
        }
    }
}

/// The maintenance schedule of one agent checkpoint.
pub(crate) struct Schedule {
    tried: TimeMs,
    /// The time at which this node started waiting for unresponsive holders. It is unset while the
    /// node is catching up with the ledger.
    waiting_since: Option<TimeMs>,
    is_paused: bool,
    /// The problem most recently written to the event log.
    pub(crate) last_reported: Option<String>,
}

impl Schedule {
    pub(crate) const fn new(now: TimeMs) -> Self {
        Self {
            tried: now,
            waiting_since: None,
            is_paused: false,
            last_reported: None,
        }
    }

    /// Records whether a freeze or an emergency is in effect. Returns `true` if this has changed
    /// since the last call.
    pub(crate) const fn set_paused(&mut self, is_paused: bool) -> bool {
        std::mem::replace(&mut self.is_paused, is_paused) != is_paused
    }

    pub(crate) fn is_due(
        &self,
        now: TimeMs,
        is_lost: bool,
        is_settled: impl FnOnce() -> bool,
    ) -> bool {
        match now.since_ms(self.tried) {
            VERIFY_EVERY_MS.. => true,
            COPY_EVERY_MS.. => !is_settled(),
            RESTORE_RETRY_MS.. => is_lost,
            _ => false,
        }
    }

    pub(crate) fn wait_for(&self, now: TimeMs) -> WaitFor {
        let is_patient = self
            .waiting_since
            .is_none_or(|since| now.since_ms(since) < HOLDER_TIMEOUT_MS);
        if is_patient {
            WaitFor::All
        } else {
            WaitFor::Quorum
        }
    }

    pub(crate) fn on_tried(&mut self, now: TimeMs, is_waiting: bool) {
        self.tried = now;
        self.waiting_since = is_waiting.then(|| self.waiting_since.unwrap_or(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_operator_may_restore_possibly_stale_replica() {
        let most_silent = |wait: WaitFor| {
            [
                ReplicaSource::AtHolder,
                ReplicaSource::InBackup,
                ReplicaSource::Nowhere,
            ]
            .map(|found| {
                (0..=5)
                    .rfind(|silent| wait.is_over(*silent, found))
                    .unwrap()
            })
        };
        assert_eq!(
            [WaitFor::All, WaitFor::Quorum, WaitFor::AnyReplica].map(most_silent),
            [[0, 0, 0], [1, 0, 0], [5, 5, 0]]
        );
    }

    #[test]
    fn holder_timeout_starts_at_first_request() {
        let mut schedule = Schedule::new(TimeMs(0));
        let waits =
            [(3, false), (90, true), (119, true), (120, true)].map(|(seconds, is_waiting)| {
                schedule.on_tried(TimeMs(seconds * 1_000), is_waiting);
                schedule.wait_for(TimeMs(seconds * 1_000))
            });
        assert_eq!(
            waits,
            [WaitFor::All, WaitFor::All, WaitFor::All, WaitFor::Quorum]
        );
    }
}
