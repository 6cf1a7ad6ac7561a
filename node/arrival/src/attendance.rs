//! How this host's own agents did in the last events, whoever started them. Pure.

use std::collections::VecDeque;

use mesh30k_core::event::{EventId, Strategy};
use mesh30k_core::hosted::HarnessRecord;
use mesh30k_core::time::TimeUs;

/// Events remembered, the oldest forgotten first.
const EVENTS_MAX: usize = 64;
const WINDOW_US: u64 = 10_000;

/// A host's part in one event with a common instant, by its own mesh time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attendance {
    pub event: EventId,
    pub target: TimeUs,
    /// When the host first heard of it.
    pub heard: TimeUs,
    pub thrown: bool,
    /// Agents that acted within 10 ms of T.
    pub on_time: u64,
    /// Those that did not, and were ready only after T.
    pub unprepared: u64,
    /// Those that did not, though they were ready.
    pub beside: u64,
}

#[derive(Debug, Default)]
pub(super) struct Attendances(VecDeque<Attendance>);

impl Attendances {
    /// Each lead of its agents tells a host; the first counts.
    pub(super) fn on_heard(&mut self, event: EventId, target: TimeUs, strategy: Strategy, now: TimeUs) {
        if strategy == Strategy::AtOnce || self.0.iter().any(|known| known.event == event) {
            return;
        }
        self.0.truncate(EVENTS_MAX - 1);
        let thrown = strategy == Strategy::Throw;
        self.0.push_front(Attendance { event, target, heard: now, thrown, on_time: 0, unprepared: 0, beside: 0 });
    }

    /// `target_wall_us` is T by the machine's clock, which the record goes by.
    pub(super) fn on_record(&mut self, record: &HarnessRecord, target_wall_us: i64) {
        let Some(known) = self.0.iter_mut().find(|known| known.event == record.event) else { return };
        let Some(released_us) = record.released_us else { return };
        let count = if released_us.abs_diff(target_wall_us) <= WINDOW_US {
            &mut known.on_time
        } else if record.armed_us.is_none_or(|armed_us| armed_us > target_wall_us) {
            &mut known.unprepared
        } else {
            &mut known.beside
        };
        *count = count.saturating_add(1);
    }

    /// It was called off.
    pub(super) fn forget(&mut self, event: EventId) {
        self.0.retain(|known| known.event != event);
    }

    /// The last one heard of first.
    pub(super) fn list(&self) -> Vec<Attendance> {
        self.0.iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::{AgentClass, AgentId};

    use super::*;

    #[test]
    fn releases_are_judged_by_mesh_time_and_old_events_are_forgotten() {
        let (mut all, id) = (Attendances::default(), |n| EventId::new(TimeUs(n * 1_000), &[0; 32]));
        let (target, ahead_us) = (TimeUs(1_000_000), 5_000_000);
        (0..200).for_each(|n| all.on_heard(id(n / 2), target, Strategy::Hold, TimeUs(n)));
        for (armed_us, released_us) in [(-9, 10_000), (5, 5), (20_000, 20_000), (-9, 10_001), (-20_000, -10_001)] {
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
        let (list, last) = (all.list(), all.list()[0]);
        assert_eq!((list.len(), last.heard), (EVENTS_MAX, TimeUs(198)));
        assert_eq!((last.on_time, last.unprepared, last.beside), (2, 1, 2));
    }
}
