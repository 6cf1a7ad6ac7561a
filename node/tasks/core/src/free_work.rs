//! The outbox of a private mesh's free work: finished parts, summed into batches that wait for the
//! ledger.
//!
//! Batches leave one at a time. The first is *sealed* with a number before it is sent, and never
//! changes afterwards. The ledger accepts each number once, so a sealed batch can be sent again
//! after a timeout or a crash.

use std::collections::VecDeque;

use mesh30k_ledger::operation::RecordFreeWork;
use serde::{Deserialize, Serialize};

/// The number of a batch that still takes parts.
pub const UNSEALED: u64 = 0;
/// From this many batches on, a new reading of a grid's intensity no longer starts a new batch.
const EXACT_BATCHES_MAX: usize = 1_024;
/// Maximum number of batches. Parts that would need another are not recorded.
const BATCHES_MAX: usize = 4_096;

/// A change of an [`Outbox`], as its journal stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    Added(RecordFreeWork),
    /// The first batch got this number.
    Sealed(u64),
    /// The ledger has recorded the first batch, or never will.
    Removed,
}

/// The batches that are not on the ledger yet, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outbox(VecDeque<RecordFreeWork>);

impl Outbox {
    pub const fn batches(&self) -> &VecDeque<RecordFreeWork> {
        &self.0
    }

    /// Applies a change. Returns `false` if it has no effect, because the outbox is full or empty.
    pub fn apply(&mut self, change: Change) -> bool {
        match change {
            Change::Added(work) => self.add(bounded(work)),
            Change::Sealed(number) => self
                .0
                .front_mut()
                .map(|first| first.batch = number)
                .is_some(),
            Change::Removed => self.0.pop_front().is_some(),
        }
    }

    fn add(&mut self, work: RecordFreeWork) -> bool {
        // Work of different grid intensities shares a batch only when the outbox is crowded.
        let is_crowded = self.0.len() >= EXACT_BATCHES_MAX;
        let fitting = self.0.iter_mut().rfind(|batch| {
            can_merge(batch, &work)
                && (is_crowded || batch.intensity_mg_per_kwh == work.intensity_mg_per_kwh)
        });
        if let Some(batch) = fitting {
            batch.parts = batch.parts.saturating_add(work.parts);
            batch.fuel = batch.fuel.saturating_add(work.fuel);
            batch.tokens = batch.tokens.saturating_add(work.tokens);
            batch.cpu_us = batch.cpu_us.saturating_add(work.cpu_us);
            batch.wall_us = batch.wall_us.saturating_add(work.wall_us);
            batch.energy_mj = batch.energy_mj.saturating_add(work.energy_mj);
            batch.extra_ug = batch.extra_ug.saturating_add(work.extra_ug);
            return true;
        }

        let has_room = self.0.len() < BATCHES_MAX;
        if has_room {
            self.0.push_back(work);
        }
        has_room
    }
}

/// Keeps a host's figures within the ledger's bounds, so that one absurd report cannot void a
/// batch.
fn bounded(work: RecordFreeWork) -> RecordFreeWork {
    RecordFreeWork {
        cpu_us: work
            .cpu_us
            .min(work.parts.saturating_mul(RecordFreeWork::PART_CPU_US_MAX)),
        intensity_mg_per_kwh: work
            .intensity_mg_per_kwh
            .filter(|reading| *reading <= RecordFreeWork::MG_PER_KWH_MAX),
        ..work
    }
}

/// Returns whether `work` may be added to `batch`.
fn can_merge(batch: &RecordFreeWork, work: &RecordFreeWork) -> bool {
    batch.batch == UNSEALED
        && batch_key(batch) == batch_key(work)
        && batch.parts.saturating_add(work.parts) <= RecordFreeWork::PARTS_MAX
}

/// Returns what all work in a batch has in common.
fn batch_key(work: &RecordFreeWork) -> impl PartialEq + use<> {
    // The ledger counts a job's reported energy only if its batch has CPU time, and neither fuel
    // nor tokens.
    let is_metered = work.fuel > 0 || work.tokens > 0;
    (
        work.submitter,
        work.host,
        work.agent,
        work.purpose,
        work.method,
        work.model,
        is_metered,
        work.cpu_us > 0,
    )
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::features::carbon::counted_energy_mj;
    use mesh30k_ledger::features::escrow::EnergyMethod;
    use mesh30k_ledger::types::{AgentId, NodeId, Purpose};
    use proptest::prelude::*;

    use super::*;

    fn part(host: u64, tokens: u64) -> RecordFreeWork {
        RecordFreeWork {
            batch: UNSEALED,
            host: NodeId(host),
            agent: AgentId(0),
            purpose: Purpose::default(),
            method: EnergyMethod::ClassDefault,
            parts: 1,
            fuel: 0,
            tokens,
            cpu_us: 1_000,
            wall_us: 1_000,
            energy_mj: 10,
            intensity_mg_per_kwh: None,
            model: None,
            extra_ug: 3,
            submitter: None,
        }
    }

    fn totals(works: &[RecordFreeWork]) -> (u64, u64, u64) {
        let counted = |it: &RecordFreeWork| {
            counted_energy_mj(it.fuel, it.tokens, it.cpu_us, (it.energy_mj, it.method))
        };
        let energy_mj = works.iter().map(counted).sum();
        (
            works.iter().map(|it| it.parts).sum(),
            energy_mj,
            works.iter().map(|it| it.extra_ug).sum(),
        )
    }

    #[test]
    fn long_outage_with_changing_readings_loses_no_part() {
        let mut outbox = Outbox::default();
        for reading in 0..5_000 {
            assert!(outbox.apply(Change::Added(RecordFreeWork {
                intensity_mg_per_kwh: Some(reading),
                ..part(1, 0)
            })));
        }
        assert_eq!(outbox.0.len(), EXACT_BATCHES_MAX);
        assert_eq!(totals(outbox.0.make_contiguous()), (5_000, 50_000, 15_000));
    }

    proptest! {
        #[test]
        fn each_part_is_in_exactly_one_batch(steps in prop::collection::vec((0..4_u8, 0..3_u64, 0..2_u64), 0..100)) {
            let mut outbox = Outbox::default();
            let mut added = Vec::new();
            let mut sent = Vec::new();
            for (number, (action, host, tokens)) in (1..).zip(steps) {
                match (action, outbox.0.front().copied()) {
                    (0, Some(first)) if first.batch == UNSEALED => {
                        outbox.apply(Change::Sealed(number));
                        sent.push(first);
                    }
                    (0, _) => _ = outbox.apply(Change::Removed),
                    (1, _) => {
                        // A compacted journal has one change for each batch.
                        let before = std::mem::take(&mut outbox);
                        before.0.iter().for_each(|batch| _ = outbox.apply(Change::Added(*batch)));
                        prop_assert_eq!(&outbox, &before);
                    }
                    _ => {
                        outbox.apply(Change::Added(part(host, tokens)));
                        added.push(part(host, tokens));
                    }
                }
            }
            sent.extend(outbox.0.iter().filter(|batch| batch.batch == UNSEALED));
            prop_assert_eq!(totals(&sent), totals(&added));
        }
    }
}
