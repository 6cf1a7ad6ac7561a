//! A queue's load, as its host reports it to the registry.

pub use mesh30k_membership_core::impedance::QueueLoad;

use super::{Kind, Queue, Stage};

impl Queue {
    /// Returns the load that a new job finds. It is all zeros while the queue has no work.
    ///
    /// A reservation counts as one queued job, however many tasks wait behind it on its requester.
    pub fn load(&self, is_foreign: bool, now_ms: u64) -> QueueLoad {
        let mut load = QueueLoad::default();
        let mut first_arrival_ms = now_ms;
        let mut last_start_ms = None;
        for entry in self.entries.values().filter(|it| it.kind != Kind::Model) {
            if entry.wants_to_run() {
                load.queued = load.queued.saturating_add(1);
            } else if entry.stage == Stage::Running && entry.kind == Kind::Job {
                load.running = load.running.saturating_add(1);
            }
            match entry.stage {
                Stage::Waiting => first_arrival_ms = first_arrival_ms.min(entry.arrived_ms),
                Stage::Running | Stage::Suspended => {
                    last_start_ms = last_start_ms.max(Some(entry.started_ms));
                }
                Stage::Parked | Stage::Deferred => {}
            }
        }

        // Run times are unknown. A host that has had no free core for an hour is expected to have
        // none for as long again, even if nobody waits.
        let free = self.room_beside(|_, _| true);
        let is_full = free.machine.cpus == 0 || is_foreign && free.offered.cpus == 0;
        let full_since_ms = match last_start_ms {
            Some(started_ms) if is_full => started_ms,
            _ => now_ms,
        };
        let wait_ms = now_ms.saturating_sub(first_arrival_ms.min(full_since_ms));
        load.wait_ms = u32::try_from(wait_ms).unwrap_or(u32::MAX);
        load
    }
}
