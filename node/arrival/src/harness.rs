//! Test harness for local test networks: records ground truth about releases and pauses, and
//! injects faults into agents.
//!
//! The mesh protocol never reads the ground truth.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use hashlink::LinkedHashMap;
use mesh30k_api::harness::{Fault, PauseRow, ReleaseRow};
use mesh30k_arrival_core::event::EventId;
use mesh30k_arrival_core::hosted::HarnessRecord;
use mesh30k_ledger::types::{AgentId, Hash};
use parking_lot::{Mutex, MutexGuard};

/// Maximum number of events kept.
const EVENTS_MAX: usize = 32;
/// Maximum number of release records kept per event. A real host has far fewer.
const AGENTS_MAX: usize = 8_192;
/// Maximum number of freezes and thaws kept.
const PAUSES_MAX: usize = 64;

#[derive(Debug, Default)]
struct Records {
    events: LinkedHashMap<EventId, BTreeMap<SlotAgent, GroundTruth>>,
    pauses: VecDeque<PauseRow>,
    faults: BTreeMap<AgentId, Fault>,
}

/// A pair of agent ids: the primary, and the agent that actually did the work. Both are needed
/// because a primary and its standby may share a host but have separate clocks.
type SlotAgent = (AgentId, AgentId);

#[derive(Clone, Copy, Debug, Default)]
struct GroundTruth {
    record: Option<HarnessRecord>,
    clock_error_us: Option<i64>,
}

/// Records the true timings of hosted agents. Clones share their records; a disabled harness
/// records nothing.
#[derive(Clone, Debug, Default)]
pub struct Harness(Option<Arc<Mutex<Records>>>);

impl Harness {
    /// Creates a harness that keeps records.
    pub fn enabled() -> Self {
        Self(Some(Arc::default()))
    }

    /// Creates a harness that keeps no records.
    pub const fn disabled() -> Self {
        Self(None)
    }

    /// Returns whether the harness keeps records.
    pub const fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Records the error in the target time sent to `agent`. `clock_error_us` is positive if that
    /// time was late. `slot` is the id of the primary.
    pub fn note_target(&self, event: EventId, slot: AgentId, agent: AgentId, clock_error_us: i64) {
        if let Some(mut records) = self.lock()
            && let Some(truth) = records.truth(event, (slot, agent))
        {
            truth.clock_error_us = Some(clock_error_us);
        }
    }

    /// Records that an agent finished its work in an event. If the agent releases twice, only the
    /// first release counts.
    pub fn note_record(&self, record: HarnessRecord) {
        if let Some(mut records) = self.lock()
            && let Some(truth) = records.truth(record.event, (record.slot, record.agent))
            && truth
                .record
                .is_none_or(|earlier| earlier.released_us.is_none())
        {
            truth.record = Some(record);
        }
    }

    /// Records that a freeze or thaw reached this host's agents.
    pub fn note_pause(&self, row: PauseRow) {
        let Some(mut records) = self.lock() else {
            return;
        };
        // One freeze or thaw command may be applied in several steps. Keep only the record of the
        // last step.
        records
            .pauses
            .retain(|earlier| earlier.freeze != row.freeze);
        if records.pauses.len() >= PAUSES_MAX {
            records.pauses.pop_front();
        }
        records.pauses.push_back(row);
    }

    /// Returns the true release times of this node's agents, or `None` if the harness is disabled.
    ///
    /// Agents that never released are omitted. An agent appears twice if both it and its standby
    /// released a result.
    pub fn releases(&self, event: EventId) -> Option<Vec<ReleaseRow>> {
        let records = self.lock()?;
        let truths = records.events.get(&event);
        Some(
            truths
                .into_iter()
                .flatten()
                .filter_map(|(_, truth)| truth.row())
                .collect(),
        )
    }

    /// Returns the recorded freezes and thaws, newest first, or `None` if the harness is disabled.
    pub fn pauses(&self) -> Option<Vec<PauseRow>> {
        Some(self.lock()?.pauses.iter().rev().cloned().collect())
    }

    /// Injects a fault into an agent, or clears it if `fault` is `None`.
    pub fn set_fault(&self, agent: AgentId, fault: Option<Fault>) {
        let Some(mut records) = self.lock() else {
            return;
        };
        records.faults.remove(&agent);
        if let Some(fault) = fault
            && records.faults.len() < AGENTS_MAX
        {
            records.faults.insert(agent, fault);
        }
    }

    /// Returns whether this fault is injected into the agent.
    pub fn has(&self, agent: AgentId, fault: Fault) -> bool {
        self.lock()
            .is_some_and(|records| records.faults.get(&agent) == Some(&fault))
    }

    /// Returns whether this fault is injected into any agent.
    pub fn has_any(&self, fault: Fault) -> bool {
        self.lock()
            .is_some_and(|records| records.faults.values().any(|planted| *planted == fault))
    }

    /// Returns `truth`, or a wrong hash if the agent has this fault. All faulty agents return the
    /// same wrong hash, as if colluding.
    pub fn distort(&self, agent: AgentId, fault: Fault, truth: Hash) -> Hash {
        if self.has(agent, fault) {
            Hash::of(truth.as_bytes())
        } else {
            truth
        }
    }

    fn lock(&self) -> Option<MutexGuard<'_, Records>> {
        Some(self.0.as_ref()?.lock())
    }
}

impl Records {
    /// Returns the record for one agent's work in an event, or `None` if a new record would exceed
    /// [`AGENTS_MAX`].
    fn truth(&mut self, event: EventId, key: SlotAgent) -> Option<&mut GroundTruth> {
        if !self.events.contains_key(&event) {
            if self.events.len() >= EVENTS_MAX {
                self.events.pop_front();
            }
            self.events.insert(event, BTreeMap::new());
        }
        let truths = self.events.get_mut(&event)?;
        if truths.len() >= AGENTS_MAX && !truths.contains_key(&key) {
            return None;
        }
        Some(truths.entry(key).or_default())
    }
}

impl GroundTruth {
    fn row(&self) -> Option<ReleaseRow> {
        let record = self.record?;
        Some(ReleaseRow {
            agent: record.slot,
            class: record.class,
            error_us: record.release_error_us()?,
            armed_us: record.armed_error_us(),
            clock_error_us: self.clock_error_us,
            turnaround_us: record.turnaround_us,
        })
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_arrival_core::event::Strategy;
    use mesh30k_ledger::types::{AgentClass, Hash};
    use mesh30k_types::time::TimeUs;

    use super::*;

    fn event(n: u8) -> EventId {
        EventId::new(TimeUs(1_000 * i64::from(n)), &[n; 32])
    }

    fn record(event: EventId, released_us: Option<i64>) -> HarnessRecord {
        HarnessRecord {
            agent: AgentId(7),
            slot: AgentId(7),
            class: AgentClass::B,
            event,
            strategy: Strategy::Hold,
            target: TimeUs(10_000),
            received_us: 4_000,
            armed_us: Some(9_000),
            released_us,
            turnaround_us: None,
        }
    }

    #[test]
    fn release_row_has_release_and_clock_errors() {
        let harness = Harness::enabled();
        harness.note_target(event(1), AgentId(7), AgentId(7), -40);
        assert_eq!(
            harness.releases(event(1)).unwrap().len(),
            0,
            "a target is not a release"
        );
        harness.note_record(record(event(1), Some(10_250)));
        let rows = harness.releases(event(1)).unwrap();
        assert_eq!(
            (rows[0].error_us, rows[0].armed_us, rows[0].clock_error_us),
            (250, Some(-1_000), Some(-40))
        );
        harness.note_record(record(event(2), None));
        assert!(
            harness.releases(event(2)).unwrap().is_empty(),
            "a conflict is not a release"
        );
    }

    #[test]
    fn primary_and_standby_have_separate_records() {
        let harness = Harness::enabled();
        let standby = HarnessRecord {
            agent: AgentId(8),
            ..record(event(1), Some(10_090))
        };
        harness.note_target(event(1), AgentId(7), AgentId(7), -40);
        harness.note_target(event(1), AgentId(7), AgentId(8), 60);
        for record in [record(event(1), Some(10_250)), standby] {
            harness.note_record(record);
        }
        let rows = harness.releases(event(1)).unwrap();
        let truths: Vec<_> = rows
            .iter()
            .map(|row| (row.agent.0, row.error_us, row.clock_error_us))
            .collect();
        assert_eq!(truths, [(7, 250, Some(-40)), (7, 90, Some(60))]);
    }

    #[test]
    fn keeps_recent_events_only_when_enabled() {
        let harness = Harness::enabled();
        for n in 0..=32 {
            harness.note_record(record(event(n), Some(10_000)));
        }
        assert!(harness.releases(event(0)).unwrap().is_empty());
        assert_eq!(harness.releases(event(32)).unwrap().len(), 1);
        let off = Harness::disabled();
        off.note_record(record(event(1), Some(1)));
        assert!(off.releases(event(1)).is_none() && off.pauses().is_none());
    }

    #[test]
    fn last_step_of_freeze_command_counts() {
        let harness = Harness::enabled();
        for (order, paused) in [(1, 3), (2, 5), (1, 4)] {
            let order = Hash([order; 32]);
            harness.note_pause(PauseRow {
                freeze: order,
                in_scope: 5,
                paused,
                paused_at_us: 9,
            });
        }
        let paused: Vec<u64> = harness
            .pauses()
            .unwrap()
            .iter()
            .map(|row| row.paused)
            .collect();
        assert_eq!(paused, vec![4, 5]);
    }
}
