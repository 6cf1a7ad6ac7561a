//! Counts a sector's jobs and model calls.
//!
//! Work never passes through a coordinator. Each host counts it, and sends running totals in its
//! heartbeats. The coordinator records their increase, as Prometheus does with a counter.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{AgentId, Skill};
use mesh30k_types::time::MeshTimeUs;

use super::Counts;
use crate::registry::Record;
use crate::work::WorkTotals;

/// Maximum age of new totals that are counted in full when first seen. Older totals may already
/// have been counted in another sector.
const FRESH_US: i64 = 60_000_000;

/// Converts the totals in the registry into counts, during one coordinator term.
#[derive(Debug)]
pub struct WorkMeter {
    /// An earlier coordinator may have counted totals that began before this time.
    term_start: MeshTimeUs,
    seen: BTreeMap<AgentId, WorkTotals>,
}

impl WorkMeter {
    /// Creates a meter for a term that began at about `term_start`.
    pub const fn new(term_start: MeshTimeUs) -> Self {
        Self {
            term_start,
            seen: BTreeMap::new(),
        }
    }

    /// Returns the work since the previous sample of a sector's records. It leaves out work that
    /// another coordinator may have counted.
    pub fn count<'a>(
        &mut self,
        now: MeshTimeUs,
        records: impl Iterator<Item = &'a Record>,
    ) -> Counts {
        let fresh_from = self.term_start.max(now.minus_us(FRESH_US));
        let previous = std::mem::take(&mut self.seen);
        let mut counts = Counts::default();
        for record in records {
            let Some(totals) = record.work else { continue };
            self.seen.insert(record.agent, totals);

            let increase = match previous.get(&record.agent) {
                Some(before) if before.since == totals.since => {
                    totals.counts.increase_since(before.counts)
                }
                _ if totals.since >= fresh_from => totals.counts,
                _ => continue,
            };
            if record.capabilities.contains(Skill::Infer.capabilities()) {
                counts.model_calls.merge(increase);
            } else {
                counts.jobs.merge(increase);
            }
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::AgentClass;
    use mesh30k_types::wire::Hlc;

    use super::*;
    use crate::test_support::{registration, report};
    use crate::work::WorkCounts;

    fn second(number: i64) -> MeshTimeUs {
        MeshTimeUs(number * 1_000_000)
    }

    fn record(agent: u64, since_s: i64, started: u64) -> Record {
        let mut report = report(agent, 0);
        report.work = Some(WorkTotals {
            since: second(since_s),
            counts: WorkCounts {
                started,
                ..WorkCounts::default()
            },
        });
        let registration = registration(agent, 1, AgentClass::C);
        Record::new(&registration, &report, Hlc::default(), 1)
    }

    #[test]
    fn work_is_counted_once_across_failovers_restarts_and_moves() {
        let mut meter = WorkMeter::new(second(100));
        let mut jobs =
            |at_s, records: &[Record]| meter.count(second(at_s), records.iter()).jobs.started;

        assert_eq!(jobs(100, &[record(1, 90, 7)]), 0, "before the failover");
        assert_eq!(jobs(105, &[record(1, 90, 9), record(2, 103, 1)]), 3);
        assert_eq!(jobs(110, &[record(1, 90, 9), record(2, 103, 1)]), 0);
        assert_eq!(jobs(200, &[record(1, 195, 20)]), 20, "after a restart");
        assert_eq!(jobs(900, &[record(3, 150, 50)]), 0, "from another sector");
    }

    #[test]
    fn model_calls_are_not_jobs() {
        let mut model = record(1, 1, 20);
        model.capabilities = Skill::Infer.capabilities();
        let counts = WorkMeter::new(second(0)).count(second(5), [model].iter());
        assert_eq!((counts.jobs.started, counts.model_calls.started), (0, 20));
    }
}
