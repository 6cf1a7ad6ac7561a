//! Participation records: how punctual this host's agents were in recent actions. The records
//! include those started by other nodes. Sans-IO.

use std::collections::VecDeque;

use mesh30k_arrival_core::event::{EventId, MissReason};
use mesh30k_arrival_core::hosted::HarnessRecord;
use mesh30k_types::time::TimeUs;

/// Maximum number of events kept. The oldest is evicted first.
const EVENTS_MAX: usize = 64;
const WINDOW_US: u64 = 10_000;

/// A host's participation in one synchronised event, measured in the host's own mesh time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParticipationRecord {
    pub event: EventId,
    pub target: TimeUs,
    /// Time at which the host first learned of the event.
    pub heard: TimeUs,
    /// Number of agents that released within 10 ms of the target time.
    pub on_time: u64,
    /// Number of agents that missed the window and were not ready by the target time.
    pub unprepared: u64,
    /// Number of agents that missed the window although they were ready by the target time.
    pub off_target: u64,
    /// Number of agents that failed, did not report, or did not act for another reason. An action
    /// that fails after its start is also counted by its start time.
    pub missed: u64,
}

#[derive(Debug, Default)]
pub(super) struct ParticipationLog(VecDeque<ParticipationRecord>);

impl ParticipationLog {
    /// Starts a record for an event. Several cluster leads may announce the same event; only the
    /// first announcement counts.
    pub(super) fn on_announced(&mut self, event: EventId, target: TimeUs, now: TimeUs) {
        if self.0.iter().any(|entry| entry.event == event) {
            return;
        }
        self.0.truncate(EVENTS_MAX - 1);
        self.0.push_front(ParticipationRecord {
            event,
            target,
            heard: now,
            on_time: 0,
            unprepared: 0,
            off_target: 0,
            missed: 0,
        });
    }

    /// Counts an emulated agent's release. `target_wall_us` and the times in `record` are
    /// wall-clock times.
    pub(super) fn on_record(&mut self, record: &HarnessRecord, target_wall_us: i64) {
        let Some(entry) = self.0.iter_mut().find(|entry| entry.event == record.event) else {
            return;
        };
        let Some(released_us) = record.released_us else {
            return;
        };
        let count = if released_us.abs_diff(target_wall_us) <= WINDOW_US {
            &mut entry.on_time
        } else if record
            .armed_us
            .is_none_or(|armed_us| armed_us > target_wall_us)
        {
            &mut entry.unprepared
        } else {
            &mut entry.off_target
        };
        *count = count.saturating_add(1);
    }

    /// Counts the start that a program reported.
    pub(super) fn on_started(&mut self, event: EventId, error_us: i64) {
        let Some(entry) = self.0.iter_mut().find(|entry| entry.event == event) else {
            return;
        };
        let count = if error_us.unsigned_abs() <= WINDOW_US {
            &mut entry.on_time
        } else {
            &mut entry.off_target
        };
        *count = count.saturating_add(1);
    }

    /// Counts an attached agent's miss.
    pub(super) fn on_missed(&mut self, event: EventId, reason: MissReason) {
        let Some(entry) = self.0.iter_mut().find(|entry| entry.event == event) else {
            return;
        };
        let count = if reason == MissReason::NotReady {
            &mut entry.unprepared
        } else {
            &mut entry.missed
        };
        *count = count.saturating_add(1);
    }

    /// Removes the record of a cancelled event.
    pub(super) fn forget(&mut self, event: EventId) {
        self.0.retain(|entry| entry.event != event);
    }

    /// Returns the records, most recently announced event first.
    pub(super) fn list(&self) -> Vec<ParticipationRecord> {
        self.0.iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_arrival_core::event::Strategy;
    use mesh30k_ledger::types::{AgentClass, AgentId};

    use super::*;

    #[test]
    fn classifies_releases_and_evicts_old_events() {
        let mut all = ParticipationLog::default();
        let id = |n| EventId::new(TimeUs(n * 1_000), &[0; 32]);
        let target = TimeUs(1_000_000);
        let ahead_us = 5_000_000;
        for n in 0..200 {
            all.on_announced(id(n / 2), target, TimeUs(n));
        }
        for (armed_us, released_us) in [
            (-9, 10_000),
            (5, 5),
            (20_000, 20_000),
            (-9, 10_001),
            (-20_000, -10_001),
        ] {
            let by_machine = |us: i64| Some(target.0 + ahead_us + us);
            let record = HarnessRecord {
                agent: AgentId(1),
                slot: AgentId(1),
                class: AgentClass::A,
                event: id(99),
                strategy: Strategy::Hold,
                target,
                received_us: 0,
                armed_us: by_machine(armed_us),
                released_us: by_machine(released_us),
                turnaround_us: None,
            };
            all.on_record(&record, target.0 + ahead_us);
        }
        let list = all.list();
        let last = all.list()[0];
        assert_eq!((list.len(), last.heard), (EVENTS_MAX, TimeUs(198)));
        assert_eq!((last.on_time, last.unprepared, last.off_target), (2, 1, 2));
    }
}
