//! Models: entries that hold memory but no cores, and that give way when something waits for that
//! memory.

use super::{Claim, Entry, Kind, Queue, Room, Ticket};

impl Queue {
    /// Adds a waiting model, whose claim has no cores. It is never evicted, so the caller limits
    /// the number of models.
    pub fn enter_model(&mut self, claim: Claim, now_ms: u64) -> Ticket {
        self.insert(Entry {
            kind: Kind::Model,
            ..Entry::new(claim, now_ms)
        })
    }

    /// Returns whether a model should be unloaded, because a waiter in the line needs host memory
    /// or GPU memory that the model holds. Among GPUs, a waiter claims only the cards on which the
    /// least memory must be freed.
    pub fn is_awaited(&self, ticket: Ticket) -> bool {
        let Some(model) = self.entries.get(&ticket) else {
            return false;
        };

        let free = self.room_beside(|_, _| true);
        let spare = self.room_without_models();
        let lacks_memory = |waiter: &Entry| {
            let shares_offer = waiter.claim.is_foreign && model.claim.is_foreign;
            let bytes = waiter.missing().memory_bytes;
            model.held().memory_bytes > 0
                && (bytes > free.machine.memory_bytes
                    || (shares_offer && bytes > free.offered.memory_bytes))
        };

        let held_gpus = self.gpus_of(ticket);
        let lacks_gpu = |waiter: &Entry| {
            let need = waiter.missing_gpus();
            let mut wanted = free.choose_gpus(need, &spare).into_iter();
            wanted.any(|index| {
                held_gpus.contains(&index)
                    && free.gpus.get(index).is_some_and(|gpu| !gpu.fits(need))
            })
        };

        let mut waiters = self
            .line
            .iter()
            .filter_map(|waiter| self.entries.get(waiter));
        waiters.any(|waiter| lacks_memory(waiter) || lacks_gpu(waiter))
    }

    /// Returns what would be free if all models left.
    pub(super) fn room_without_models(&self) -> Room {
        self.room_beside(|_, entry| entry.kind != Kind::Model)
    }
}
